"""Which stack owns a volume, and the records that remember it after its services are gone (pure).

A volume belongs to the stack of the first service that mounts it for writing. The leader records that
(leader/volume_owners.py). docs/contributing/decisions/ownership-and-dependents.md gives the reasons for the rules.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_folders import project_stack
from pyswarm.manager.core.ownership.volume_names import VolumeUse, volumes_used
from pyswarm.manager.core.volumes.cluster_users import is_created
from pyswarm.manager.core.volumes.locations import locations_of_volume
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation, StorageKind
from pyswarm.proto.model.objects import STACK_LABEL, Revision, Service
from pyswarm.proto.model.volumes import ManagedVolume, VolumeOwner

GUESTS_MAX: Final = 32

UNUSED_RECORDS_MAX: Final = 5_000
"""How many records of unmounted volumes to keep."""


class _ServiceMount(NamedTuple):
    service: Service
    use: VolumeUse

    @property
    def has_full_access(self) -> bool:
        return not (self.use.read_only or self.use.subpath)


# -- reading


def recorded_owners(snapshot: Snapshot, name: str) -> list[VolumeOwner]:
    """Return the record of exactly this name, or else those whose placeholders can expand to it."""
    if (exact := snapshot.find(VolumeOwner, name)) is not None:
        return [exact]
    volume = _volume_use(name)
    prefixes = (volume.prefix[:length] for length in range(1, len(volume.prefix) + 1))
    records = (owner for prefix in prefixes for owner in snapshot.found_by(VolumeOwner, "base", prefix))
    return [owner for owner in records if _volume_use(owner.id).may_be(volume)]


def owning_stacks(snapshot: Snapshot, name: str) -> set[str]:
    """Return the stacks that a volume is known to belong to, "" for no stack; usually one or none."""
    if records := recorded_owners(snapshot, name):
        return {record.stack for record in records}
    clusters = (volume.cluster for volume in snapshot.found_by(ManagedVolume, "volume", name))
    return {cluster.labels[STACK_LABEL] for cluster in clusters if cluster and STACK_LABEL in cluster.labels}


def possible_stacks(snapshot: Snapshot, name: str) -> set[str]:
    """Return the stacks that may have created a volume whose owner is not recorded; none if it has no known data.

    `a_b_data` can be from stack `a` or `a_b`. The name of the service that mounted it narrows that down, and a service
    called `a_b` may have been outside any stack.
    """
    stacks = {name[:at] for at, character in enumerate(_volume_use(name).prefix) if character == "_"}
    copies = (copy for copy in locations_of_volume(snapshot, name) if copy.storage.kind is StorageKind.VOLUME)
    if service_names := {use.service_name for copy in copies for use in copy.slots if use.service_name}:
        possible: set[str] = set()
        for service_name in service_names:
            matching = {stack for stack in stacks if service_name.startswith(f"{stack}_")}
            possible |= matching if matching and service_name not in stacks else {*matching, ""}
        return possible
    records = snapshot.found_by(ManagedVolume, "volume", name)
    return stacks if any(record.cluster is None or is_created(record) for record in records) else set()


def known_names(snapshot: Snapshot) -> set[str]:
    """Return the names of all volumes that have an owner or data. Some have placeholders."""
    names = {obj.id for obj in snapshot.all(VolumeOwner)} | {obj.name for obj in snapshot.all(ManagedVolume)}
    storage = (location.storage for location in snapshot.all(DataLocation))
    return names | {each.name for each in storage if each.kind is StorageKind.VOLUME}


def is_named_after(name: str, stack: str) -> bool:
    return bool(stack) and name.startswith(f"{stack}_")


def _volume_use(name: str) -> VolumeUse:
    return VolumeUse(name, "", read_only=False)


# -- recording


def record_owners(snapshot: Snapshot, services: Iterable[Service]) -> Plan:
    """Update the records of the volumes that these services mount, or mounted before they changed."""
    touched: defaultdict[str, set[str]] = defaultdict(set)
    for service in services:
        for use in volumes_used(service.spec):
            # Scoped users can use only volume names that contain an underscore, so others need no record.
            if "_" in use.prefix and not _is_already_owned(snapshot, snapshot.find(VolumeOwner, use.name), service):
                touched[use.name].add(service.id)
    mounts = _MountIndex(snapshot)
    changes: list[Change] = []
    for name, service_ids in sorted(touched.items()):
        old = snapshot.find(VolumeOwner, name)
        new = _updated_owner(name, old, mounts.of(name, {*service_ids, old.service_id if old else ""}))
        if new is not None and new != old:
            changes.append(Create(new) if old is None else Update(new))
    count, created = snapshot.count("owner"), sum(isinstance(change, Create) for change in changes)
    if count // UNUSED_RECORDS_MAX != (count + created) // UNUSED_RECORDS_MAX:
        changes += (delete for delete in _prune_unused(snapshot) if delete.id not in touched)
    return Plan(tuple(changes), why="the owners of volumes were recorded" if changes else "")


def _is_already_owned(snapshot: Snapshot, record: VolumeOwner | None, service: Service) -> bool:
    """Whether the service is just one more user from the owning stack. Hundreds of services may share a volume."""
    if record is None or record.service_id == service.id or record.stack != service.stack:
        return False
    return snapshot.service(record.service_id) is not None


class _MountIndex:
    """Reads each service's mounts once."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._by_service: dict[str, dict[str, list[_ServiceMount]]] = {}

    def of(self, name: str, service_ids: set[str]) -> list[_ServiceMount]:
        """Return the current mounts of a volume, oldest service first. The index lacks names that are Go templates."""
        ids = service_ids | {obj.service_id for obj in self._snapshot.found_by(Revision, "volume", name)}
        services = sorted(filter(None, map(self._snapshot.service, ids)), key=lambda obj: (obj.created_at, obj.id))
        return [mount for service in services for mount in self._of_service(service).get(name, ())]

    def _of_service(self, service: Service) -> dict[str, list[_ServiceMount]]:
        if service.id not in self._by_service:
            by_name = self._by_service[service.id] = {}
            for use in volumes_used(service.spec):
                by_name.setdefault(use.name, []).append(_ServiceMount(service, use))
        return self._by_service[service.id]


def _updated_owner(name: str, record: VolumeOwner | None, mounts: Sequence[_ServiceMount]) -> VolumeOwner | None:
    writers = [m for m in mounts if not m.use.read_only]
    if record is None:
        if not writers:
            return None
        record = VolumeOwner(name, stack=writers[0].service.stack)
    is_abandoned = not any(m.service.stack == record.stack for m in writers)
    if is_abandoned and (successors := [m.service for m in writers if _inherits(m, record)]):
        record = replace(record, stack=successors[0].stack, guests=())
    owner_mounts = [m for m in writers if m.service.stack == record.stack]
    others = {m.service.spec.name for m in mounts if m.service.stack != record.stack}
    guests = others if any(m.has_full_access for m in owner_mounts) else others.intersection(record.guests)
    return replace(
        record, service_id=owner_mounts[0].service.id if owner_mounts else "", guests=tuple(sorted(guests)[:GUESTS_MAX])
    )


def _inherits(mount: _ServiceMount, record: VolumeOwner) -> bool:
    """A volume follows its service to another stack, or is handed to the stack that it is named after.

    A project does not take one that is named after its owner too, because its `down --volumes` would delete the data.
    """
    service = mount.service
    is_collision = bool(project_stack(service.spec)) and is_named_after(record.id, record.stack)
    is_handed_over = is_named_after(record.id, service.stack) and mount.has_full_access and not is_collision
    return service.id == record.service_id or is_handed_over


def _prune_unused(snapshot: Snapshot) -> Iterator[Delete]:
    """First drop records whose owner follows from the name. Pruning only well above the limit keeps scans rare."""
    unused = [
        record
        for record in snapshot.all(VolumeOwner)
        if snapshot.service(record.service_id) is None and not snapshot.ids_by(ManagedVolume, "volume", record.id)
    ]
    if len(unused) > UNUSED_RECORDS_MAX * 3 // 2:
        unused.sort(key=lambda r: (not r.id.startswith(f"{r.stack}_"), "_" in r.stack, r.updated_at))
        yield from (Delete("owner", record.id, record.version) for record in unused[:-UNUSED_RECORDS_MAX])
