"""Decide whether a deploy is that of a copy, and which record it needs (pure)."""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.manager.core.copies.volume_names import pair_volumes
from pyswarm.manager.core.releases.awaited_copies import awaited_copy
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume
from pyswarm.manager.core.volumes.locations import VolumeLocations, locations_of_volume
from pyswarm.manager.core.volumes.relocation import relocate_volume
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.copies import Allow, CopyRequest, FillState, StackCopy
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.spec import ServiceSpec


def check_copy_request(stack: str, request: CopyRequest) -> None:
    """Raise InvalidArgument for a request that is invalid in any state of the cluster."""
    source = request.source
    if unknown := sorted(set(request.allowed).difference(Allow)):
        raise InvalidArgument(f"a copy cannot be allowed {unknown[0][:80]!r}", remedy=f"Use {', '.join(Allow)}.")
    if {Allow.SHARED_STORAGE, Allow.EMPTY_STORAGE} <= set(request.allowed):
        raise InvalidArgument("a copy cannot both share storage and replace it", remedy="Allow only one of them.")
    if not source:
        raise InvalidArgument("the copy has no source", remedy="Name a stack with --data-from.")
    if f"{stack}_".startswith(f"{source}_") or source.startswith(f"{stack}_"):
        raise InvalidArgument(
            f"a copy of stack {source} cannot be named {stack}: the names of their volumes would overlap",
            remedy=f"Give it a name of its own, such as `--name {source}-copy`.",
        )


def copy_for_deploy(snapshot: Snapshot, stack: str, request: CopyRequest | None, *, now: float) -> StackCopy | None:
    """Return the record that the stack has after the deploy, if any. Raises SwarmError.

    The data is copied once. A later deploy keeps it, and is isolated even if it does not ask for that.
    """
    stored = snapshot.find(StackCopy, stack)
    if stored is not None and stored.is_rehearsal:
        raise FailedPrecondition(
            f"stack {stack} is a rehearsal of stack {stored.source}, and is removed when that has ended",
            remedy=f"Try again then, or end it now with `pyswarm stack rm {stack}`.",
        )
    if request is None:
        return None if stored is None or is_abandoned(snapshot, stored) else stored

    allowed = tuple(sorted(set(request.allowed)))
    if stored is None or stored.state == FillState.FAILED or is_abandoned(snapshot, stored):
        _check_may_begin(snapshot, stack, request)
        return StackCopy(stack, stored.version if stored else 0, now, source=request.source, allowed=allowed)

    if stored.source != request.source:
        raise AlreadyExists(
            f"stack {stack} has a copy of the data of stack {stored.source}",
            remedy=f"Choose another name, or delete it first: `pyswarm down --name {stack} --volumes`.",
        )
    if allowed != stored.allowed and snapshot.services_of_stack(stack):
        raise FailedPrecondition(
            f"the copy {stack} runs with other exceptions to its isolation: {', '.join(stored.allowed) or 'none'}",
            remedy=f"Give the same values of --allow, or first run `pyswarm down --name {stack}`. Its data stays.",
        )
    return replace(stored, allowed=allowed)


def with_volumes(snapshot: Snapshot, copy: StackCopy, specs: Sequence[ServiceSpec]) -> StackCopy:
    """Say which volumes a new copy gets. `specs` are isolated. Raises AlreadyExists rather than replace any data."""
    names = (location.name_on_node for location in snapshot.all(DataLocation))
    if existing := sorted({name for name in names if name.startswith(f"{copy.id}_")}):
        raise AlreadyExists(
            f"stack {copy.id} has volumes already: {', '.join(existing[:5])}",
            remedy=f"Choose another name, or delete it first: `pyswarm down --name {copy.id} --volumes`.",
        )
    return replace(copy, volumes=pair_volumes(snapshot, copy, specs))


def is_new(snapshot: Snapshot, copy: StackCopy) -> bool:
    """Whether the deploy that has this record asks for the data to be copied."""
    stored = snapshot.find(StackCopy, copy.id)
    return copy.state == FillState.FILLING and (stored is None or stored.state != FillState.FILLING)


def as_if_filled(snapshot: Snapshot, copy: StackCopy) -> Snapshot:
    """Return the snapshot to plan the copy's release on. That of a failed copy stays, so that it is refused."""
    if copy.state == FillState.FAILED:
        return snapshot
    changes = write_copy(snapshot, replace(copy, state=FillState.READY.value))
    return snapshot.with_changes(changes, version=snapshot.version + 1) if changes else snapshot


def with_copied_volumes(snapshot: Snapshot, plan: Plan, copy_changes: Sequence[Change]) -> Plan:
    """For a forecast: put the volumes of a new copy where the nodes are going to make them."""
    copy = awaited_copy(snapshot, "", copy_changes)
    if copy is None or not is_new(snapshot, copy):
        return plan

    locations, changes = VolumeLocations(snapshot), list[Change]()
    for source, name in copy.volumes.items():
        record, location = find_cluster_volume(snapshot, source), locations.of(source)
        node_ids = [record.node_id] if record is not None else location.node_names if location is not None else ()
        for node_id in filter(None, node_ids):
            changes += relocate_volume(snapshot, name, source_id="", destination_id=node_id)
    return replace(plan, changes=(*changes, *plan.changes))


def write_copy(snapshot: Snapshot, copy: StackCopy) -> list[Change]:
    stored = snapshot.find(StackCopy, copy.id)
    if stored is None:
        return [Create(copy)]
    return [] if stored == copy else [Update(copy)]


def is_deployed(snapshot: Snapshot, stack: str) -> bool:
    return snapshot.stack(stack) is not None or bool(snapshot.services_of_stack(stack))


def is_abandoned(snapshot: Snapshot, copy: StackCopy) -> bool:
    """Whether nothing is left of a copy but its record."""
    has_data = any(locations_of_volume(snapshot, name) for name in copy.volumes.values())
    return not has_data and copy.state != FillState.FILLING and not is_deployed(snapshot, copy.id)


def _check_may_begin(snapshot: Snapshot, stack: str, request: CopyRequest) -> None:
    """A stack's first release can be rehearsed too, so that a CI job needs no exception for it."""
    source = request.source
    if not request.is_rehearsal and not snapshot.services_of_stack(source):
        raise NotFound(f"there is no stack {source} to copy the data of", remedy="`pyswarm stack ls` lists them.")
    if snapshot.services_of_stack(stack):
        raise AlreadyExists(
            f"stack {stack} exists, and is no copy of stack {source}",
            remedy=f"Choose another name, or remove it with its data: `pyswarm down --name {stack} --volumes`.",
        )
