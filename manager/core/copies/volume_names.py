"""Name the volumes of a copy, and pair them with those of its source (pure)."""

import hashlib
import posixpath
from collections.abc import Iterator, Sequence

from pyswarm.common.specs.storage.volume_options import CLUSTER, LOCAL, is_named_volume
from pyswarm.manager.core.ownership.volume_owners import owning_stacks
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.core.tasks.task_data import name_in_slot, name_on_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.model.objects import Node, Service
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec, named_containers
from pyswarm.proto.model.states import MountType

_Place = tuple[str, str, str]
"""A service's key in its stack, the name of a container, and a path in it."""


def is_copyable(mount: Mount) -> bool:
    """Whether a mount has a named volume whose data the cluster keeps itself."""
    volume = mount.volume or VolumeSpec()
    return is_named_volume(mount) and (volume.driver == CLUSTER or _is_directory(volume))


def is_temporary(mount: Mount) -> bool:
    """Whether a mount has a volume whose data goes with its container."""
    volume = mount.volume or VolumeSpec()
    is_anonymous = not mount.source and _is_directory(volume)
    is_in_memory = volume.driver in ("", LOCAL) and volume.options.get("type") == "tmpfs"
    return mount.type is MountType.VOLUME and (is_anonymous or is_in_memory)


def is_own_volume(snapshot: Snapshot, stack: str, spec: ServiceSpec, mount: Mount) -> bool:
    name = name_in_slot(mount.source, spec.name, 1) if mount.source.startswith("{{") else mount.source
    return name.startswith(f"{stack}_") and owning_stacks(snapshot, name) <= {stack}


def own_volume_name(copy: StackCopy, name: str) -> str:
    """Return the copy's name for a volume of its source, or for an external one."""
    prefix = f"{copy.source}_"
    return f"{copy.id}_{name.removeprefix(prefix)}" if name.startswith(prefix) else f"{copy.id}_external-{name}"


def stand_in_volume_name(stack: str, storage: str) -> str:
    return f"{stack}_empty-{hashlib.sha256(storage.encode()).hexdigest()[:8]}"


def pair_volumes(snapshot: Snapshot, copy: StackCopy, specs: Sequence[ServiceSpec]) -> dict[str, str]:
    """Return the copy's name for each volume that the source's services mount. `specs` are the copy's, isolated.

    Names decide. A volume that the copy does not have under the matching name, as with `name:` in a Compose file, goes
    to the one that the same service mounts at the same path. One without either is copied for a later deploy.
    """
    mounts = {place: (spec, mount) for spec in specs for place, mount in _copyable_mounts(copy.id, spec)}
    by_name: dict[str, str] = {}
    by_place: dict[str, str] = {}
    mounted: set[str] = set()

    for service in snapshot.services_of_stack(copy.source):
        for slot, node in _slots(snapshot, service):
            mounted.update(_name(spec, mount, slot, node) for spec, mount in mounts.values())
            for place, mount in _copyable_mounts(copy.source, service.spec):
                name = _name(service.spec, mount, slot, node)
                by_name[name] = own_volume_name(copy, name)
                if place in mounts:
                    by_place.setdefault(name, _name(*mounts[place], slot, node))

    pairs, taken = {}, set(by_name.values())
    for name, own_name in sorted(by_name.items()):
        at_same_place = by_place.get(name, own_name)
        pairs[name] = own_name if own_name in mounted or at_same_place in taken else at_same_place
        taken.add(pairs[name])
    return pairs


def _is_directory(volume: VolumeSpec) -> bool:
    return volume.driver in ("", LOCAL) and not volume.options


def _copyable_mounts(stack: str, spec: ServiceSpec) -> Iterator[tuple[_Place, Mount]]:
    for name, container in named_containers(spec.task_template).items():
        for mount in filter(is_copyable, container.mounts):
            yield (spec.name.removeprefix(f"{stack}_"), name, posixpath.normpath(mount.target)), mount


def _slots(snapshot: Snapshot, service: Service) -> list[tuple[int, Node | None]]:
    """Return the slots that may have volumes, each with a node that its names may refer to."""
    placed = {(task.slot, task.node_id) for task in snapshot.tasks_of_service(service.id) if task.node_id}
    replicas = desired_replicas(snapshot, service) if service.spec.mode.replicated is not None else 0
    unplaced = set(range(1, max(replicas, 1) + 1)) - {slot for slot, _ in placed}
    if placed and service.spec.mode.is_per_node:
        unplaced = set()
    return [(slot, snapshot.node(id)) for slot, id in sorted(placed | {(slot, "") for slot in unplaced})]


def _name(spec: ServiceSpec, mount: Mount, slot: int, node: Node | None) -> str:
    return name_on_node(name_in_slot(mount.source, spec.name, slot), node)
