"""Translate store events into the user-facing events of `pyswarm events`: type, action and changed attributes (pure).

Types, actions and attributes are Docker's where Docker has them (`state.old`, `availability.new`, `replicas.new`).
Store events that change nothing visible to users are left out.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.releases import describe_phase
from pyswarm.common.specs.autoscale import format_autoscale
from pyswarm.common.values.human import iso_time
from pyswarm.manager.api.explain.conditions import condition_changes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.networks import OVERLAY
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Attachment, Config, Network, Node, Revision, Scale, Secret, Service, Task
from pyswarm.proto.model.reboots import RebootOperation, RebootPhase, Reboots, RebootState
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.volumes import Backup, ManagedVolume

BACKUPS_MAX: Final = 500
"""The maximum number of backups that a volume's record lists. The repository may have more."""


KINDS = ("node", "service", "task", "secret", "config", "stack", "network", "volume")

_ACTIONS = {"create": "create", "update": "update", "delete": "remove"}

Attributes = dict[str, str]


class UserEvent(Struct, frozen=True):
    type: str
    action: str
    id: str
    attributes: Mapping[str, str]


def user_events(events: Sequence[Event], snapshot: Snapshot) -> list[UserEvent]:
    """Return the user-facing events of one commit; `snapshot` is the state after it."""
    # A task that is deleted in the same commit as its service must still be reported by name.
    service_names = {e.object.service_id: e.object.service_name for e in events if isinstance(e.object, Revision)}
    result: list[UserEvent] = []
    for event in events:
        if isinstance(event.object, ManagedVolume):
            result += _volume_events(event, event.object)
        elif isinstance(event.object, Reboots):
            result += (UserEvent("node", "update", *change) for change in reboot_events(event.old, event.object))
        elif (user_event := _user_event(event, snapshot, service_names)) is not None:
            result.append(user_event)
        if isinstance(event.object, Node) and isinstance(event.old, Node) and event.action == "update":
            result += _condition_events(event.old, event.object)
    return result


def reboot_events(old: object, new: Reboots) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield a node's id and the attributes of its event, whenever its turn advances."""
    if (after := new.operation) is None:
        return
    before = old.operation if isinstance(old, Reboots) else None
    if before is None or before.id != after.id:
        before = RebootOperation()
    for result in after.results[len(before.results) :]:
        outcome = {"reboot": "skipped", "message": result.skip_reason} if result.skip_reason else {"reboot": "done"}
        yield result.node_id, {"name": result.hostname, **outcome}
    if (step := after.step) is None:
        return
    earlier_phase = RebootPhase.UNSET if before.step is None else before.step.phase
    if after.state is not RebootState.RUNNING and after.state is not before.state:
        message = {"message": after.message} if after.message else {}
        yield step.node_id, {"name": step.hostname, "reboot": after.state.name.lower(), **message}
    elif after.state is not before.state or step.phase is not earlier_phase:
        yield step.node_id, {"name": step.hostname, "reboot": step.phase.name.lower()}


def backup_events(old: ManagedVolume, new: ManagedVolume) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the events, except for backups to the policy's target: those are derived from the volume's status."""
    if old.backups == new.backups:
        return
    before, after = ({(b.target, b.id): b for b in volume.backups} for volume in (old, new))
    for latest in new.backups[-1:]:
        if new.policy.target not in ("", latest.target) and (latest.target, latest.id) not in before:
            yield "backup", _attributes(latest)
    for key, backup in before.items():
        if key in after and after[key].is_protected != backup.is_protected:
            yield "backup-protected" if after[key].is_protected else "backup-unprotected", _attributes(backup)
        elif key not in after and len(after) < BACKUPS_MAX:  # a full list may merely have dropped it
            yield "backup-expired", _attributes(backup)


def _attributes(backup: Backup) -> dict[str, str]:
    return {"backup": backup.id, "target": backup.target, "created": iso_time(backup.created_at)}


def _condition_events(old: Node, new: Node) -> Iterator[UserEvent]:
    """Yield a `node update` for each condition that was raised or cleared."""
    name = new.description.hostname or new.id
    raised, cleared = condition_changes(old, new)
    for cond in raised:
        attributes = {"name": name, "condition.raised": cond.type, "message": cond.message, "remedy": cond.remedy}
        yield UserEvent("node", "update", new.id, attributes)
    for cond in cleared:
        yield UserEvent("node", "update", new.id, {"name": name, "condition.cleared": cond.type})


def _volume_events(event: Event, new: ManagedVolume) -> Iterator[UserEvent]:
    """Yield the results of operations. A `local` volume is not created and removed with its record."""

    def make_event(action: str, **attributes: str) -> UserEvent:
        return UserEvent("volume", action, new.name, {"name": new.name, "node": new.node_name, **attributes})

    yield from (make_event(action, **attributes) for action, attributes in cluster_events(event))
    old = event.old
    if event.action != "update" or not isinstance(old, ManagedVolume):
        return
    if new.status.attempted_at != old.status.attempted_at:
        error = new.status.error
        yield make_event("backup-failed", error=error) if error else make_event("backup")
    yield from (make_event(action, **attributes) for action, attributes in backup_events(old, new))
    if new.verified_at != old.verified_at:
        yield make_event("verify-failed", error=new.verify_error) if new.verify_error else make_event("verify")
    if new.relocated_at != old.relocated_at and old.node_id:
        yield make_event("replace", **({"node.old": old.node_name} if old.node_id != new.node_id else {}))


def _user_event(event: Event, snapshot: Snapshot, service_names: Mapping[str, str]) -> UserEvent | None:
    """Translate one event; None for kinds that are not reported and for changes of no interest."""
    if isinstance(event.object, Network):
        return _network_event(event, event.object)
    if isinstance(event.object, Attachment):
        return _attachment_event(event, event.object, snapshot)
    if isinstance(event.object, Scale):
        return _scale_event(event, event.object, snapshot)
    if event.kind not in KINDS:
        return None
    changed = dict(_changes(event.object, event.old))
    if event.action == "update" and not changed and not _has_new_spec(event):
        return None
    return UserEvent(
        event.kind,
        _ACTIONS[event.action],
        event.object.id,
        {**_identifying_attributes(event.object, snapshot, service_names), **changed},
    )


def _has_new_spec(event: Event) -> bool:
    """Docker reports every change of a spec, also one that no attribute describes, such as a service's labels."""
    new, old = event.object, event.old
    if isinstance(new, Service) and isinstance(old, Service) and new.is_update_repeated:
        repeated = replace(old, version=new.version, updated_at=new.updated_at, is_update_repeated=True)
        return new == repeated or new.spec != old.spec
    return isinstance(new, Service | Node) and isinstance(old, Service | Node) and new.spec != old.spec


def _network_event(event: Event, network: Network) -> UserEvent | None:
    """To users, a network is removed when its removal begins, and created again when the removal is undone."""
    existed = isinstance(event.old, Network) and not event.old.is_going
    exists = event.action != "delete" and not network.is_going
    if existed == exists:
        return None
    attributes = {"name": network.spec.name, "type": network.spec.driver or OVERLAY}
    return UserEvent("network", "create" if exists else "remove", network.id, attributes)


def _attachment_event(event: Event, attachment: Attachment, snapshot: Snapshot) -> UserEvent:
    network = snapshot.find(Network, attachment.network_id)
    name = network.spec.name if network is not None else attachment.network_id
    attributes = {"name": name, "container": attachment.container_id, "address": attachment.address}
    action = "disconnect" if event.action == "delete" else "connect"
    return UserEvent("network", action, attachment.network_id, attributes)


def _scale_event(event: Event, scale: Scale, snapshot: Snapshot) -> UserEvent | None:
    """To users, a new count is an update of the service, like scaling it by hand."""
    service = snapshot.service(scale.id)
    if service is None or event.action == "delete" or not scale.reason:
        return None
    attributes = {"replicas.old": str(scale.previous_replicas), "replicas.new": str(scale.replicas)}
    return UserEvent("service", "update", service.id, {"name": service.spec.name, **attributes, "why": scale.reason})


def _identifying_attributes(subject: Object, snapshot: Snapshot, service_names: Mapping[str, str]) -> Attributes:
    if isinstance(subject, Task):
        revision, node = snapshot.revision_of(subject), snapshot.node(subject.node_id)
        service_name = revision.service_name if revision is not None else service_names.get(subject.service_id)
        name = service_name or subject.service_id
        node_attribute = {"node": node.description.hostname or node.id} if node is not None else {}
        return {"name": f"{name}.{subject.slot or subject.node_id}", "service": name, **node_attribute}
    if isinstance(subject, Node):
        return {"name": subject.description.hostname or subject.id}
    if isinstance(subject, Service | Secret | Config):
        return {"name": subject.spec.name}
    return {"name": subject.id}


def _changes(new: Object, old: Object | None) -> Iterator[tuple[str, str]]:
    """Yield the old and new value of each attribute that changed."""
    before, after = _tracked_attributes(old), _tracked_attributes(new)
    for key, value in after.items():
        if old is not None and before.get(key) != value and (value or before.get(key)):
            if before.get(key):
                yield f"{key}.old", before[key]
            yield f"{key}.new", value
        elif old is None and value and isinstance(new, Task):
            yield key, value


def _tracked_attributes(subject: Object | None) -> Attributes:
    if isinstance(subject, Task):
        return {
            "state": _enum_text(subject.state),
            "desired": _enum_text(subject.desired_state),
            "error": subject.status.err,
            "why": subject.stop_why or subject.why,
        }
    if isinstance(subject, Node):
        return {
            "state": _enum_text(subject.status.state),
            "availability": _enum_text(subject.spec.availability),
            "role": _enum_text(subject.role),
            "labels": ",".join(f"{key}={value}" for key, value in sorted(subject.spec.labels.items())),
        }
    if isinstance(subject, Service):
        replicated, autoscale = subject.spec.mode.replicated, subject.spec.autoscale
        return {
            "image": subject.spec.task_template.container_spec.image,
            **({"replicas": str(replicated.replicas)} if replicated is not None and autoscale is None else {}),
            "autoscale": "" if autoscale is None else format_autoscale(autoscale),
            "version": str(subject.spec_version),
            "updatestate": _enum_text(subject.update_status.state),
            "run": str(subject.job_status.iteration or ""),
            "runstate": _enum_text(subject.job_status.state),
        }
    if isinstance(subject, Stack):
        # A release that waits is the newest, but the one under way goes on changing.
        status = subject.status_of(subject.rollout.number) if subject.rollout else next(reversed(subject.history), None)
        return {
            **({"release": str(status.number), "phase": describe_phase(status), "user": status.user} if status else {}),
            "waiting": str(subject.waiting.number) if subject.waiting else "",
            "lock": subject.lock.reason if subject.lock else "",
            "maintenance": "on" if subject.maintenance else "off",
        }
    if isinstance(subject, Secret | Config):
        return {"labels": ",".join(f"{key}={value}" for key, value in sorted(subject.spec.labels.items()))}
    return {}


def _enum_text(value: object) -> str:
    word = str(getattr(value, "name", "")).lower().replace("_", "-")
    return "" if word == "unset" else word


def cluster_events(event: Event) -> Iterator[tuple[str, dict[str, str]]]:
    """Translate a change of a cluster volume's record into the actions and attributes of user events."""
    if not isinstance(event.object, ManagedVolume) or (new := event.object.cluster) is None:
        return
    if event.action != "update":
        yield "create" if event.action == "create" else "destroy", {"driver": "cluster"}
        return
    if not isinstance(event.old, ManagedVolume) or (old := event.old.cluster) is None:
        return
    if new.options != old.options:
        yield "update", {}
    if new.standby_node_id != old.standby_node_id:
        yield "update", {"standby.old": old.standby_node_id, "standby.new": new.standby_node_id}
    for copy in event.object.copies:
        if copy.id == old.copy_id:
            yield "retain", {"copy": copy.id, "reason": copy.reason}
    for snapshot in new.snapshots:
        if snapshot not in old.snapshots:
            yield "snapshot", {"snapshot": snapshot.id, "label": snapshot.label}
    remaining_ids = {snapshot.id for snapshot in new.snapshots} | {copy.id for copy in event.object.copies}
    for snapshot in old.snapshots:
        if snapshot.id not in remaining_ids:
            yield "discard", {"snapshot": snapshot.id, "label": snapshot.label}
    for kind in sorted(set(old.alerts) ^ set(new.alerts)):
        yield "update", {"problem.raised" if kind in new.alerts else "problem.cleared": kind}
