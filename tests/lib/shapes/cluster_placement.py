"""Shapes for services with cluster volumes: their placement, moves and explanations."""

from functools import partial

from lib.shapes.parts import NOW, Work, nodes, reconciled, replicas, shape, snapshot_of
from lib.specs.builders import a_revision, a_service
from lib.worlds.cluster_volume_world import PER_SLOT, cluster, with_pool
from msgspec.structs import replace

from pyswarm.manager.api.explain.loss_files import with_lost_files
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.core.orchestrator.moves.volume_moves import eviction_deadline
from pyswarm.manager.core.scheduler.mounts.cluster_placement import place_on_cluster_volumes
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.features.volumes.cluster.explanation import explain_cluster_volumes, simulated_operations
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.service_writes import cluster_volume_steps
from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.objects import ClusterImage, Node, Service
from pyswarm.proto.model.spec import ContainerSpec, Mount, VolumeSpec
from pyswarm.proto.model.states import Availability, MountType
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume


def _database(size: int) -> tuple[Service, int, list[Node]]:
    """Return a service, its replica count, which is within the limit for cluster volumes, and its nodes."""
    count = size // 5
    service = a_service("db", replicas=count, container=ContainerSpec("db:1", mounts=(cluster(PER_SLOT),)))
    return service, count, list(map(with_pool, nodes(max(1, count // 10))))


def _volumes(count: int, node_id: str) -> list[ManagedVolume]:
    volume = ManagedVolume("", version=1, node_id=node_id, cluster=ClusterVolume(epoch=int(bool(node_id))))
    return [replace(volume, id=f"v{slot}", name=f"pg-{slot}") for slot in range(1, count + 1)]


@shape(cluster_volume_steps, "every replica gets a volume")
def _(size: int) -> Work:
    service, _, places = _database(size)
    return partial(cluster_volume_steps, snapshot_of(places), [Create(service)])


@shape(simulated_operations, "every replica waits for a new volume")
def _(size: int) -> Work:
    service, count, places = _database(size)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, count), _volumes(count, ""))
    return partial(simulated_operations, snapshot, list(snapshot.services()), NOW, lambda: "id")


@shape(place_on_cluster_volumes, "all volumes are on one node")
def _(size: int) -> Work:
    service, count, places = _database(size)
    tasks = replicas(service, count)
    snapshot = snapshot_of([service, a_revision(service)], places, tasks, _volumes(count, places[0].id))
    return partial(schedule, snapshot, tasks, now=NOW)


@shape(explain_cluster_volumes, "every replica waits for a new volume")
def _(size: int) -> Work:
    service, count, places = _database(size)
    tasks, revision = replicas(service, count), a_revision(service)
    snapshot = snapshot_of([service, revision], places, tasks, _volumes(count, ""))
    return partial(explain_cluster_volumes, snapshot, revision, tasks, PoolReports())


@shape(with_lost_files, "every replica uses a host path, an image and a file server of the lost node")
def _(size: int) -> Work:
    places = nodes(size)
    export = VolumeSpec("local", options={"device": f"{places[0].description.hostname}:/files"})
    mounts = (Mount(source="/srv", target="/srv"), Mount(MountType.VOLUME, "files", "/files", volume=export))
    service = a_service("db", replicas=size, container=ContainerSpec("db:1", mounts=mounts))
    image = ClusterImage("db:1", version=1, name="db:1", holders=(places[0].id,))
    snapshot = snapshot_of([service, a_revision(service), image], places, replicas(service, size, places))
    return partial(predict_loss, snapshot, [places[0].id], now=NOW, explainers=[with_lost_files])


@shape(eviction_deadline, "the node of all replicas is drained during an update")
def _(size: int) -> Work:
    service, count, (node, *_) = _database(size)
    node = replace(node, spec=replace(node.spec, availability=Availability.DRAIN), availability_since=NOW)
    tasks, updated = replicas(service, count, [node]), replace(service, spec_version=service.spec_version + 1)
    return reconciled(updated, [node, a_revision(service)], tasks, _volumes(count, node.id))
