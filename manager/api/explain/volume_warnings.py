"""Warn if the tasks of a new or updated service could write a volume concurrently or start without its data (pure).

`service create`, `service update`, `stack deploy`, `stack plan` and Docker's API all get these texts through
`ListUnmetNeeds`. data_warnings.py has those about where the data of `local` volumes is.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice

from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES
from pyswarm.common.rules.node_support.rootless import is_rootless_cluster
from pyswarm.common.rules.storage.anonymous_volumes import volumes_to_name
from pyswarm.common.rules.storage.mount_claims import (
    Claim,
    Scope,
    claims_of,
    cluster_claim,
    has_exclusive_mount,
    slot_values,
)
from pyswarm.common.rules.storage.persistence import PERSISTENT_LABEL, keeps_anonymous_volumes, requested_persistence
from pyswarm.common.specs.storage.cluster_volumes import INSTALL_REMEDY, cluster_mounts
from pyswarm.common.template.placeholders import SLOT_PLACEHOLDERS, fields_used
from pyswarm.manager.api.explain.data_warnings import data_warnings
from pyswarm.manager.core.operations.shared_volumes import with_shared_volumes
from pyswarm.manager.core.orchestrator.named_volumes import with_named_volumes
from pyswarm.manager.core.scheduler.mounts.single_node import VolumeGroups
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.task_data import local_volumes
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.locations import VolumeLocations, name_list
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec, container_names, mounts_of
from pyswarm.proto.model.states import Concurrency, UpdateOrder

_RISK = "which corrupts data that is made for one writer, such as a database's"
_ADD_EXCLUSIVE = "add `exclusive` to the mount (`x-exclusive: true` in a stack file)"

_WRITERS_MAX = 50
"""The most services compared for one volume, which bounds the cost if thousands share it."""


def volume_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> list[str]:
    """Return the warnings for valid specs that are about to be written together."""
    try:
        specs = with_shared_volumes(snapshot, specs)
    except InvalidArgument:
        return []  # the write will be refused with this error
    with_mounts = [spec for spec in specs if mounts_of(spec.task_template) and _concurrent_tasks(spec)]
    writers = _Writers(snapshot, specs)
    locations = VolumeLocations(snapshot)
    locations.groups = VolumeGroups(locations, specs)

    warnings: list[str] = []
    for spec in with_mounts:
        # A volume has up to two claims, and the claim on its backing storage comes first.
        by_label = {claim.label: claim for claim in reversed(_claims(spec))}
        for claim in reversed(by_label.values()):
            if claim.is_exclusive or claim.label not in _shared_on_purpose(spec):
                warnings += _overlap_warnings(spec, claim)
            else:
                warnings += _start_first_warnings(spec, claim)
        warnings += writers.warnings(spec)
        warnings += data_warnings(locations, spec)
        warnings += _cluster_warnings(locations, spec)
        warnings += _anonymous_volume_warnings(snapshot, spec)
    return list(dict.fromkeys(warnings))


def _anonymous_volume_warnings(snapshot: Snapshot, spec: ServiceSpec) -> Iterator[str]:
    """Warn that anonymous volumes start empty in each task, while under Compose they outlive a restart.

    That leaves several interchangeable replicas. Jobs do not expect the data of their last run.
    """
    if spec.mode.is_job or requested_persistence(spec) or keeps_anonymous_volumes(spec):
        return
    targets = _anonymous_targets(with_named_volumes(snapshot, spec))
    if not targets:
        return
    subject = "the anonymous volumes at {} are" if targets[1:] else "the anonymous volume at {} is"
    yield (
        f"service {spec.name}: {subject.format(', '.join(targets))} deleted with the task, because its replicas are "
        f"interchangeable. To keep the data, set `deploy.persistent: true` or the label {PERSISTENT_LABEL}=true. "
        "For temporary files, use the mount type task."
    )


def _anonymous_targets(spec: ServiceSpec) -> list[str]:
    template = spec.task_template
    names = container_names(template)
    volumes = (volume for name in names for volume in volumes_to_name(template, name, (), service_name="", slot=1))
    return list(dict.fromkeys(volume.target for volume in volumes))


def _overlap_warnings(spec: ServiceSpec, claim: Claim) -> Iterator[str]:
    """Yield a warning for each way in which tasks of one service could write the storage concurrently."""
    placeholders = fields_used(claim.key)
    if placeholders & {".Task.ID", ".Task.Name"}:
        return

    service = f"service {spec.name}"
    is_shared = claim.scope is Scope.CLUSTER
    is_one_per_node = spec.mode.is_per_node or spec.task_template.placement.max_replicas == 1
    has_several = _concurrent_tasks(spec) > 1 and placeholders.isdisjoint(SLOT_PLACEHOLDERS)
    tasks_share_storage = has_several and (is_shared or not is_one_per_node)

    if claim.is_exclusive:
        if tasks_share_storage and not spec.mode.is_job:
            limit = "in the whole cluster" if is_shared else "on each node"
            yield (
                f"{service}: {claim.label} is exclusive, so only one task runs {limit} and the others wait. "
                "To give each replica its own, put {{.Task.Slot}} into the source."
            )
        return

    yield from _start_first_warnings(spec, claim)
    if spec.schedule is not None and spec.schedule.concurrency is Concurrency.ALLOW:
        yield (
            f"{service}: runs that overlap both write {claim.label}, {_RISK}. "
            f"Set the schedule's concurrency to forbid, or {_ADD_EXCLUSIVE}."
        )
    if tasks_share_storage:
        yield (
            f"{service}: its tasks {'on all nodes' if is_shared else 'that share a node'} write {claim.label} at the "
            f"same time, {_RISK}. Mount it read-only, put {{{{.Task.Slot}}}} into the source, or {_ADD_EXCLUSIVE}."
        )


def _start_first_warnings(spec: ServiceSpec, claim: Claim) -> Iterator[str]:
    if changes := _start_first_changes(spec):
        yield (
            f"service {spec.name}: during a start-first {' or '.join(changes)} the old and the new task both write "
            f"{claim.label}, {_RISK}. Use the order stop-first, or {_ADD_EXCLUSIVE}."
        )


def _shared_on_purpose(spec: ServiceSpec) -> set[str]:
    """Return the labels of the single-node volumes, whose purpose is that several tasks use one directory."""
    return {claim.label for claim in claims_of([m for m in mounts_of(spec.task_template) if m.single_node], {})}


def _start_first_changes(spec: ServiceSpec) -> list[str]:
    if spec.mode.is_job or has_exclusive_mount(spec.task_template):
        return []
    orders = {
        "update": spec.update_config.order,
        "rollback": spec.rollback_config.order,
        "move": spec.move_config.order,
    }
    return [change for change, order in orders.items() if order is UpdateOrder.START_FIRST]


class _Writers:
    """The services that will write each storage once `specs` are written."""

    def __init__(self, snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> None:
        self._snapshot = snapshot
        self._names = {spec.name for spec in specs}
        self._planned: defaultdict[str, list[ServiceSpec]] = defaultdict(list)
        for spec in specs:
            for key in dict.fromkeys(claim.key for claim in _claims(spec)):
                self._planned[key].append(spec)
        self._cache: dict[str, list[tuple[str, Claim]]] = {}
        self._reported: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        """By storage and consequence, the services that a warning has covered."""

    def warnings(self, spec: ServiceSpec) -> Iterator[str]:
        """Services that write the same storage with the same consequence get one warning, for the first of them."""
        warned: set[str] = set()
        for claim in _claims(spec):
            is_private = {".Task.ID", ".Task.Name", ".Service.ID"} & fields_used(claim.key)
            if claim.label in warned or is_private:
                continue
            others = [
                (name, other)
                for name, other in self._writers_of(claim.key)
                if name != spec.name and claim.overlaps(other)
            ]
            if not others:
                continue
            warned.add(claim.label)

            consequence = _sharing_consequence(spec, claim, [other for _, other in others])
            if not consequence:
                continue

            names = {name for name, _ in others}
            reported = self._reported[claim.key, consequence]
            if reported.isdisjoint((spec.name, *names)):
                yield f"service {spec.name}: {claim.label} is also written by service {name_list(names)}{consequence}"
            reported.update((spec.name, *names))

    def _writers_of(self, key: str) -> list[tuple[str, Claim]]:
        if key not in self._cache:
            stored = (service.spec for service in self._snapshot.found_by(Service, "volume", key))
            specs = (*self._planned[key], *(spec for spec in stored if spec.name not in self._names))
            active = islice(filter(_concurrent_tasks, specs), _WRITERS_MAX)
            self._cache[key] = [(spec.name, claim) for spec in active for claim in _claims(spec) if claim.key == key]
        return self._cache[key]


def _sharing_consequence(spec: ServiceSpec, claim: Claim, others: Sequence[Claim]) -> str:
    """Return how the warning about storage that other services also write goes on; "" if that needs no warning."""
    is_cluster_volume = claim == cluster_claim(claim.key.removeprefix("volume "))
    if is_cluster_volume:
        return ". One task at a time uses it, so a job waits for as long as the other task runs."

    where = "" if claim.scope is Scope.CLUSTER else " on one node"
    if claim.is_exclusive or any(other.is_exclusive for other in others):
        return (
            f", and is exclusive: a task waits for as long as another one writes it{where}. "
            "Mount it read-only in the service that only reads it."
        )
    if claim.label in _shared_on_purpose(spec):
        return ""
    return (
        f". Their tasks{where} write it at the same time, {_RISK}. "
        f"Mount it read-only in the service that only reads it, or {_ADD_EXCLUSIVE}."
    )


def _cluster_warnings(locations: VolumeLocations, spec: ServiceSpec) -> Iterator[str]:
    snapshot, template, service = locations.snapshot, spec.task_template, f"service {spec.name}"
    volumes = cluster_mounts(template, spec.name, 1)
    if not volumes or is_rootless_cluster(snapshot.nodes()):  # which refuses the service
        return
    for name in volumes:
        location = None if find_cluster_volume(snapshot, name) else locations.of(name)
        if location is not None and len(location.node_names) == 1:
            yield (
                f"{service}: volume {name} is converted on node {name_list(location.node_names.values())}. The task is "
                "stopped while the data is copied. The old directory is kept, but a rollback cannot return to it."
            )
    nodes = [node for node in snapshot.nodes() if satisfies(node, template.placement.constraints)]
    if nodes and not any(CLUSTER_VOLUMES in node.description.features for node in nodes):
        yield f"{service}: its tasks will wait, because none of its nodes can have cluster volumes. {INSTALL_REMEDY}"
    if local := local_volumes(template, spec.name, 1):
        yield (
            f"{service}: the `local` volume {name_list(local)} ties its task to one node, so a drain or a failover "
            "cannot start it elsewhere. Give all its volumes the driver `cluster`."
        )
    if UpdateOrder.START_FIRST in (spec.update_config.order, spec.rollback_config.order, spec.move_config.order):
        yield f"{service}: the order start-first has no effect, because one task at a time uses a cluster volume."
    if spec.move_config.rebalances:
        yield f"{service}: cluster volumes are not rebalanced automatically. Run `pyswarm service rebalance`."


def _claims(spec: ServiceSpec) -> tuple[Claim, ...]:
    return claims_of(mounts_of(spec.task_template), slot_values(spec.name))


def _concurrent_tasks(spec: ServiceSpec) -> int:
    """Return how many tasks may run at once. A global service counts as 2, meaning more than one."""
    if spec.replicas_max is not None:
        return spec.replicas_max
    job = spec.mode.replicated_job
    return 2 if job is None else min(job.max_concurrent or job.total_completions, job.total_completions)
