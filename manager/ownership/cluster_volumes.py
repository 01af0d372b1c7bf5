"""Find who needs one cluster volume now (pure). Unlike `Dependents.of_volume`, this knows the slots and the node."""

from pyswarm.manager.ownership.dependents import Dependents
from pyswarm.manager.ownership.references import Need
from pyswarm.manager.ownership.volume_names import VolumeUse
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.tasks.placement import is_lost
from pyswarm.manager.volumes.sets import services_using, tasks_using
from pyswarm.proto.model.objects import Object, Service
from pyswarm.proto.model.volumes import ManagedVolume


def users_of_cluster_volume(snapshot: Snapshot, volume: ManagedVolume) -> list[Object]:
    """Return the services with a slot that mounts it, then its tasks unless its node is lost, then all others."""
    names, node_id = [volume.name], volume.node_id
    tasks = () if is_lost(snapshot.node(node_id)) else tasks_using(snapshot, names, node_id)
    dependents = Dependents(snapshot).of_volume(VolumeUse(volume.name, "", read_only=False))
    others = (each.holder for each, _ in dependents if each.need is Need.NOW and not isinstance(each.holder, Service))
    return [*services_using(snapshot, names, node_id), *tasks, *others]
