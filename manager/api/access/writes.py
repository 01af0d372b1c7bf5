"""Authorize a user's write by its plan (pure).

`Writer` runs these checks on every write, so the rules hold for single calls, streams, stacks and rollbacks
alike. A change is refused unless a rule below allows its kind of object and its kind of change.
"""

from collections.abc import Iterator, Sequence
from functools import cache, cached_property, partial
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.refusals import Refusal
from pyswarm.manager.api.access import images
from pyswarm.manager.api.access.networks import network_refusals
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Labelled, is_reserved_stack, stack_of
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.core.allocator.port_access import differ_only_in_privacy
from pyswarm.manager.core.orchestrator.updates.rolling_update import revision_for
from pyswarm.manager.core.ownership.volume_names import VolumeUse
from pyswarm.manager.core.references.payloads import Payload
from pyswarm.manager.core.releases.restore_points import stacks_of_volume
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.core.volumes.cluster_users import is_created, named_mounts
from pyswarm.manager.core.volumes.copies import blank_record, only_copies, revertible_ids, was_set_aside
from pyswarm.manager.core.volumes.records import with_current_node
from pyswarm.manager.store.changes import Change, Create, Delete, Expect, Update
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.model.data_locations import DataLocation, StorageKind
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    VERSION_OF_LABEL,
    Attachment,
    ClusterImage,
    Config,
    Network,
    Node,
    Revision,
    Scale,
    Secret,
    Service,
    Task,
)
from pyswarm.proto.model.releases import Release, Stack, name_of_stack
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, OperationVolume, VolumeOperation, VolumeOwner

_ASK_ADMIN: Final = "Ask an admin. `pyswarm whoami` shows your role and scope."


class PlanCheck:
    """The rules for the changes of one plan, for a user who is not an admin."""

    def __init__(self, rights: Rights, snapshot: Snapshot, changes: Sequence[Change]) -> None:
        self._rights = rights
        self._snapshot = snapshot
        self._changes = changes
        created = (change.object for change in changes if isinstance(change, Create))
        created_ids = {obj.id for obj in created if isinstance(obj, Secret | Config | Network)}
        self._services = ServiceRules(rights, snapshot, created_ids)
        self._owned_versions: dict[tuple[str, str], bool] = {}
        self._is_reserved_stack = cache(partial(is_reserved_stack, snapshot))

    def refusals(self, change: Change) -> Iterator[Refusal]:
        if isinstance(change, Expect):
            return
        if isinstance(change, Delete):
            new, kind, id = None, change.kind, change.id
        else:
            new, kind, id = change.object, KIND_OF[type(change.object)].name, change.object.id
        old = self._snapshot.get(kind, id)
        if self._rights.role < UserRole.OPERATOR:
            yield Refusal("", "", "", "a viewer may not change anything", _ASK_ADMIN)
        elif old is None and not isinstance(change, Create):
            return  # it was removed meanwhile, so the store rejects an update, and a delete does nothing
        elif _is_route_side_effect(old, new):
            return
        elif isinstance(old, Labelled) and self._rights.scope is not None and not self._rights.scope.owns(old):
            yield Refusal("", "", "", f"this would change a {kind} outside your stacks", _ASK_ADMIN)
        else:
            yield from self._refusals_by_kind(kind, old, new)

    def _refusals_by_kind(self, kind: str, old: Object | None, new: Object | None) -> Iterator[Refusal]:
        match old, new:
            case (Service() | None) as before, Service() as after:
                yield from self.membership_refusals(before, after)
                yield from self._services.write_refusals(before, after)
            case Service() as before, None:
                yield from self._services.change_refusals(before)
            case None, Revision() as after if self._is_revision_of_written_service(after):
                pass
            case Revision() as before, Revision() as after if replace(after, removal=before.removal) == before and (
                ("service", before.service_id) in self._deleted
            ):
                pass
            case Revision() as before, Revision() as after if self._only_changes_privacy(before, after):
                pass
            case ((Scale() | None), Scale() as after) if self._is_scale_of_written_service(after):
                pass
            case Scale() as before, None if self._is_scale_of_written_service(before):
                pass
            case Task() as before, Task() as after if replace(after, move=before.move) == before:
                yield from self._move_refusals(after)
            case (Secret() | Config() | None) as before, (Secret() | Config()) as after:
                yield from self.membership_refusals(before, after)
                yield from self._payload_refusals(before, after)
            case (Secret() | Config()) as before, None:
                yield from self._payload_refusals(before)
            case None, Network() as after:
                yield from self.membership_refusals(None, after)
                yield from network_refusals(self._rights, self._snapshot, after.spec)
            case Network() as before, Network() as after if replace(after, is_going=before.is_going) == before:
                pass
            case Network(), None:
                pass
            case Attachment() as before, None if ("network", before.network_id) in self._deleted:
                pass
            case _, StackCopy() as copy if self._rights.has_stack(copy.id) and self._rights.has_stack(copy.source):
                pass
            case None, Release() as after if self._rights.has_stack(after.stack):
                yield from self._release_network_refusals(after)
            case (_, (Stack() | Release()) as record) | ((Stack() | Release()) as record, None) if (
                self._rights.has_stack(name_of_stack(record))
            ):
                pass
            case (_, ManagedVolume() as volume) | (ManagedVolume() as volume, None) if self._is_from_mounts(
                volume.id, new
            ):
                pass
            case _, VolumeOperation(kind=OperationKind.BACKUP) as after if old is None or self._gives_way(after):
                for part in after.volumes:
                    yield from self.backup_refusals(part.name)
            case (ManagedVolume() | None) as before, ManagedVolume() as after if self._is_backed_up(before, after):
                pass
            case ManagedVolume() as before, _ if self._forgets_own_volume(before, new):
                pass
            case DataLocation() as before, None if self._owns_copy(before):
                pass
            case (ManagedVolume() | None) as before, ManagedVolume() as after if self._edits_copies(before, after):
                pass
            case ManagedVolume() as before, ManagedVolume() as after if self._handles_set_aside_data(before, after):
                pass
            case None, VolumeOperation() as after if self._restores_own_copies(after):
                pass
            case VolumeOwner() as before, VolumeOwner() as after if self._records_last_images(before, after):
                pass
            case ((ClusterImage() | None), ClusterImage() as image) | (ClusterImage() as image, None):
                yield from self._image_refusals(image, is_removed=new is None)
            case Node() as before, Node() as after:
                yield from self._node_refusals(before, after)
            case _:
                yield Refusal("", "", "", f"this change to a {kind} needs an admin", _ASK_ADMIN)

    def membership_refusals(self, old: Labelled | None, new: Labelled) -> Iterator[Refusal]:
        """Yield the refusals for an object's name and stack label."""
        scope, stack, kind, name = self._rights.scope, stack_of(new), KIND_OF[type(new)].name, new.spec.name
        base = new.spec.labels.get(VERSION_OF_LABEL, "") if isinstance(new, Secret | Config) else ""
        if scope is not None and base and not self._owns_versions(kind, base):
            message = f"{kind} {base} was not found in your stacks"
            yield Refusal(kind, name, "labels", message, f"Remove the label {VERSION_OF_LABEL}.")
        if old is not None and stack_of(old) == stack:
            return
        if scope is not None and not scope.has_stack(stack):
            problem = f"stack {stack} is not one of yours" if stack else "it belongs to no stack"
            remedy = f"Deploy it in one of your stacks ({', '.join(scope.stacks)}), or label it {STACK_LABEL}=STACK."
            yield Refusal(kind, name, "labels", problem, remedy)
        elif scope is not None and not name.startswith((f"{stack}_", *([f"{base}."] if base else []))):
            yield Refusal(kind, name, "name", f"it must start with {stack}_", "Rename it, or leave `name:` out.")
        elif stack and self._snapshot.stack(stack) is None and self._is_reserved_stack(stack):
            message = f"the names of stack {stack} would overlap those of a user's scope"
            yield Refusal(kind, name, "labels", message, "Choose a stack name without an underscore.")

    def backup_refusals(self, name: str) -> Iterator[Refusal]:
        """A backup pauses the volume's tasks, so it needs the right to mount the volume."""
        if not self._owns_volume(name):
            yield Refusal("volume", name, "", "it does not belong to your stacks", _ASK_ADMIN)
        elif self._services.volumes.mount_refusal(VolumeUse(name, "", read_only=True)):
            message = "only an admin may back it up, because you may not mount it"
            yield Refusal("volume", name, "", message, _ASK_ADMIN)

    def may_revert_volume(self, name: str) -> bool:
        """Whether the volume is one stack's alone, and the caller may roll that stack back with its data."""
        stacks = stacks_of_volume(self._snapshot, name)
        if len(stacks) != 1 or not (stack := stacks.pop()):
            return False
        if not (self._rights.has_stack(stack) and self._owns_volume(name)):
            return False
        removals = (Delete("service", service.id) for service in self._snapshot.services_of_stack(stack))
        return all(next(self.refusals(removal), None) is None for removal in removals)

    def _owns_versions(self, kind: str, base: str) -> bool:
        """Whether the caller owns all versions of a secret or config. A new version replaces them everywhere."""
        assert self._rights.scope is not None
        if (is_owned := self._owned_versions.get((kind, base))) is None:
            versions = self._snapshot.secrets_named(base) if kind == "secret" else self._snapshot.configs_named(base)
            is_owned = all(map(self._rights.scope.owns, versions)) if versions else self._rights.scope.has_name(base)
            self._owned_versions[kind, base] = is_owned
        return is_owned

    def _payload_refusals(self, *payloads: Payload | None) -> Iterator[Refusal]:
        for payload in payloads:
            if payload is not None:
                yield from self._services.payload_refusals(payload)

    def _release_network_refusals(self, new: Release) -> Iterator[Refusal]:
        """Check a release's specs for existing networks, which a deploy does not apply.

        Such a spec would still take effect if the network were removed and an admin rolled the stack back.
        """
        recorded = [spec for old in self._snapshot.found_by(Release, "stack", new.stack) for spec in old.networks]
        for spec in new.networks:
            existing = self._snapshot.named(Network, spec.name)
            if existing is not None and spec not in recorded:
                granted = set(network_refusals(self._rights, self._snapshot, existing.spec))
                yield from (r for r in network_refusals(self._rights, self._snapshot, spec) if r not in granted)

    def _image_refusals(self, image: ClusterImage, *, is_removed: bool) -> Iterator[Refusal]:
        if not is_removed and not image.former_since:
            yield from images.write_refusals(
                self._rights, self._snapshot, self._services, name=image.name, stack=image.stack
            )
        elif not (image.stack and self._rights.has_stack(image.stack)):
            yield Refusal("image", image.name, "", "an admin or another stack has stored this image", _ASK_ADMIN)

    def _move_refusals(self, task: Task) -> Iterator[Refusal]:
        service = self._snapshot.service(task.service_id)
        if service is None or not self._rights.can_see(service):
            yield Refusal("", "", "", "this would move a task outside your stacks", _ASK_ADMIN)
        else:
            yield from self._services.change_refusals(service)

    def _node_refusals(self, old: Node, new: Node) -> Iterator[Refusal]:
        name = old.description.hostname or old.id
        spec = replace(
            new.spec, availability=old.spec.availability, drain_timeout_seconds=old.spec.drain_timeout_seconds
        )
        if self._rights.scope is not None:
            yield Refusal("node", name, "", "a user who is limited to stacks may not change nodes", _ASK_ADMIN)
        elif replace(new, spec=spec, availability_since=old.availability_since) != old:
            message = "an operator may change its availability; its role, name and labels need an admin"
            yield Refusal("node", name, "", message, _ASK_ADMIN)

    def _only_changes_privacy(self, old: Revision, new: Revision) -> bool:
        """Whether a revision follows its service, whose own change is checked, between public and private ports."""
        is_rest_equal = replace(new, ports=old.ports) == old and differ_only_in_privacy(old.ports, new.ports)
        return is_rest_equal and old.service_id in self._written_services

    def _is_revision_of_written_service(self, revision: Revision) -> bool:
        service = self._written_services.get(revision.service_id)
        written = replace(revision, created_at=0.0, updated_at=0.0)
        return service is not None and written == revision_for(self._snapshot, service)

    def _is_scale_of_written_service(self, scale: Scale) -> bool:
        """Whoever may write a service may scale it, and that write is checked by its own rule."""
        return scale.id in self._written_services or ("service", scale.id) in self._deleted

    def _is_from_mounts(self, volume_id: str, new: Object | None) -> bool:
        """Whether a volume's change follows from the mounts of a service in this plan, which is checked separately."""
        if not isinstance(new, ManagedVolume):
            old = self._snapshot.find(ManagedVolume, volume_id)
            return old is not None and not is_created(old) and old.name in self._mounted_volumes
        return new.name in self._mounted_volumes

    @cached_property
    def _mounted_volumes(self) -> set[str]:
        return {name for s in self._written_services.values() for name, _ in named_mounts(self._snapshot, s)}

    def _forgets_own_volume(self, old: ManagedVolume, new: Object | None) -> bool:
        """Whether a change only drops the record of a removed `local` volume that the caller's stacks own."""
        is_forgotten = new == only_copies(old) if old.copies else new is None
        return old.cluster is None and is_forgotten and self._owns_volume(old.name)

    def _owns_copy(self, location: DataLocation) -> bool:
        is_volume = location.storage.kind in (StorageKind.VOLUME, StorageKind.SHARED_VOLUME)
        return is_volume and self._owns_volume(location.storage.name)

    def _owns_volume(self, name: str) -> bool:
        return self._rights.scope is None or self._rights.scope.has_volume(self._snapshot, name)

    def _edits_copies(self, old: ManagedVolume | None, new: ManagedVolume) -> bool:
        """Whether a change concerns only the retained copies of one of the caller's project folders."""
        before = blank_record(new) if old is None else with_current_node(self._snapshot, old)
        is_own = new.cluster is None and self._rights.has_folder_volume(self._snapshot, new.name)
        return is_own and replace(before, copies=new.copies) == new

    def _is_backed_up(self, old: ManagedVolume | None, new: ManagedVolume) -> bool:
        """Whether a record is written unchanged, for a backup in this plan, which is checked separately."""
        is_unchanged = (
            new == (blank_record(new) if old is None else with_current_node(self._snapshot, old)) or new == old
        )
        return is_unchanged and new.id in self._backed_up_ids

    def _gives_way(self, backup: VolumeOperation) -> bool:
        """Whether a backup ends for a new one in this plan (features/volumes/preemption.py)."""
        return backup.is_finished and any(part.volume_id in self._backed_up_ids for part in backup.volumes)

    @cached_property
    def _backed_up_ids(self) -> set[str]:
        created = (change.object for change in self._changes if isinstance(change, Create))
        backups = (obj for obj in created if isinstance(obj, VolumeOperation) and obj.kind is OperationKind.BACKUP)
        return {part.volume_id for backup in backups for part in backup.volumes}

    def _restores_own_copies(self, operation: VolumeOperation) -> bool:
        """Whether it restores retained copies in place. The writes of its volumes' records are checked separately."""
        written = (change.object for change in self._changes if isinstance(change, Create | Update))
        records = {(obj.id, obj.name) for obj in written if isinstance(obj, ManagedVolume)}
        return (
            operation.kind is OperationKind.RESTORE
            and not operation.target
            and operation.source_node_id == operation.destination_node_id
            and all((part.volume_id, part.name) in records for part in operation.volumes)
            and all(map(self._may_restore, operation.volumes))
        )

    def _may_restore(self, part: OperationVolume) -> bool:
        if self._rights.has_folder_volume(self._snapshot, part.name):
            return True
        record = self._snapshot.find(ManagedVolume, part.volume_id)
        return record is not None and part.backup_id in revertible_ids(record) and self.may_revert_volume(part.name)

    def _handles_set_aside_data(self, old: ManagedVolume, new: ManagedVolume) -> bool:
        """Whether a change only discards what a restore has replaced, or goes with a restore, which is checked too."""
        if new not in (replace(each, copies=new.copies) for each in (old, with_current_node(self._snapshot, old))):
            return False
        changed = [copy for copy in old.copies if copy not in new.copies]
        is_discard = bool(changed) and all(map(was_set_aside, changed)) and len(old.copies) == len(new.copies)

        created = (change.object for change in self._changes if isinstance(change, Create))
        restores = (obj for obj in created if isinstance(obj, VolumeOperation) and obj.kind is OperationKind.RESTORE)
        is_restore = new.copies == old.copies and any(p.volume_id == new.id for op in restores for p in op.volumes)
        return (is_discard or is_restore) and self.may_revert_volume(new.name)

    def _records_last_images(self, old: VolumeOwner, new: VolumeOwner) -> bool:
        return replace(old, last_images=new.last_images) == new and self._rights.has_stack(old.stack)

    @cached_property
    def _written_services(self) -> dict[str, Service]:
        written = (change.object for change in self._changes if isinstance(change, Create | Update))
        return {obj.id: obj for obj in written if isinstance(obj, Service)}

    @cached_property
    def _deleted(self) -> set[tuple[str, str]]:
        return {(change.kind, change.id) for change in self._changes if isinstance(change, Delete)}


def _is_route_side_effect(old: Object | None, new: Object | None) -> bool:
    """Whether a change is a side effect of routes: creating the proxy's network, or removing the proxy."""
    if isinstance(new, Network):
        return new.id == PROXY_NETWORK_ID and not new.is_going
    return new is None and isinstance(old, Service) and is_managed(old.spec)
