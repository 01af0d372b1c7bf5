"""Shapes for moves and restores of volumes: the holds on tasks, the phases, and the nodes' jobs."""

from functools import partial

from lib.managers.migration import with_locations
from lib.shapes.parts import NOW, Work, nodes, nodes_for, reconciled, replicas, shape, snapshot_of
from lib.specs.builders import a_revision, a_service
from lib.worlds.cluster_volume_world import PER_SLOT, cluster, with_pool
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.api.explain.volume_waits import single_node_remedies, unreported_node_remedies
from pyswarm.manager.core.dispatcher.required_volumes import nodes_with_changed_requirements, required_volumes_on
from pyswarm.manager.core.dispatcher.volume_jobs import nodes_with_changed_jobs
from pyswarm.manager.core.orchestrator.volume_records import record_data_locations
from pyswarm.manager.core.scheduler.mounts.holds import stopping_hold
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.features.volumes.api.volumes import list_volumes
from pyswarm.manager.features.volumes.cluster.jobs import standby_jobs
from pyswarm.manager.features.volumes.cluster.pools import PoolReports, PoolState
from pyswarm.manager.features.volumes.cluster.reconcile import apply_report
from pyswarm.manager.features.volumes.cluster.snapshots import plan_snapshots
from pyswarm.manager.features.volumes.cluster.space import limit_warnings
from pyswarm.manager.features.volumes.cluster.standbys import plan_standbys
from pyswarm.manager.features.volumes.cluster.status import cluster_status
from pyswarm.manager.features.volumes.jobs import encoded_jobs_on
from pyswarm.manager.features.volumes.local.stack_volumes import stack_volumes
from pyswarm.manager.features.volumes.local.unrecorded import unrecorded_volumes
from pyswarm.manager.features.volumes.sets import choose_destination
from pyswarm.manager.features.volumes.transitions import advance, prune_operations
from pyswarm.manager.migrations.format_7.data_locations import store_locations
from pyswarm.manager.store.changes import Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import Inventory, Node, Service
from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import (
    ClusterVolume,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    VolumeOperation,
)
from pyswarm.proto.v1.volumes_pb2 import ListManagedVolumesRequest


def _database() -> Service:
    mount = Mount(MountType.VOLUME, "pg-{{.Task.Slot}}", "/data")
    return a_service("db", container=ContainerSpec("db:1", mounts=(mount,)))


def _with_jobs(places: list[Node]) -> list[Node]:
    return [replace(node, description=replace(node.description, features=(VOLUME_JOBS,))) for node in places]


def _moves(count: int, places: list[Node], phase: OperationPhase) -> list[ManagedVolume | VolumeOperation]:
    """Return the records of moves that take each slot's volume to the next node."""
    records: list[ManagedVolume | VolumeOperation] = []
    for slot in range(1, count + 1):
        source, destination = places[slot % len(places)].id, places[(slot + 1) % len(places)].id
        volume = ManagedVolume(f"v{slot}", version=1, name=f"pg-{slot}", node_id=source)
        move = VolumeOperation(f"o{slot}", version=1, kind=OperationKind.MOVE, phase=phase, source_node_id=source)
        records += [
            volume,
            replace(move, volumes=(OperationVolume(volume.id, volume.name),), destination_node_id=destination),
        ]
    return records


@shape(stopping_hold, "the volume of every replica is moved")
def _(size: int) -> Work:
    service, places = _database(), nodes_for(size)
    return reconciled(service, places, replicas(service, size, places), _moves(size, places, OperationPhase.STOPPING))


@shape(advance, "a move waits for one of many tasks of its node")
def _(size: int) -> Work:
    service, places = _database(), _with_jobs(nodes(2))
    moves = _moves(1, places, OperationPhase.STOPPING)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places), moves)
    return partial(advance, snapshot, "o1", leading_since=0.0, now=NOW)


@shape(choose_destination, "every node has replicas with volumes")
def _(size: int) -> Work:
    service, places = _database(), _with_jobs(nodes_for(size))
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    return partial(choose_destination, snapshot, ["pg-1"], places[1].id)


@shape(prune_operations, "all have expired")
def _(size: int) -> Work:
    return partial(prune_operations, snapshot_of(_moves(size, nodes(2), OperationPhase.SUCCEEDED)), now=NOW)


@shape(encoded_jobs_on, "all moves are between two nodes")
def _(size: int) -> Work:
    places = _with_jobs(nodes(2))
    return partial(encoded_jobs_on, snapshot_of(places, _moves(size, places, OperationPhase.COPYING)), places[0].id)


@shape(nodes_with_changed_jobs, "a record changes during many moves")
def _(size: int) -> Work:
    moves = _moves(size, nodes_for(size), OperationPhase.COPYING)
    snapshot, (event,) = snapshot_of(moves).step([Update(moves[0])], version=2)
    return partial(nodes_with_changed_jobs, event, snapshot)


def _replicated(size: int, **options: str) -> tuple[Snapshot, str]:
    """Return a cluster in which one node, whose id is returned too, has a cluster volume for each replica."""
    count, places = size // 5, list(map(with_pool, nodes(3)))
    service = a_service("db", replicas=count, container=ContainerSpec("db:1", mounts=(cluster(PER_SLOT),)))
    state = ClusterVolume({"standby": "1m", **options}, copy_id="c", epoch=1, standby_node_id=places[1].id)
    state = replace(state, snapshot_attempted_at=1.0)
    volumes = [
        ManagedVolume(
            f"v{slot}", 1, name=f"pg-{slot}", node_id=places[0].id, cluster=replace(state, standby_group=f"v{slot}")
        )
        for slot in range(1, count + 1)
    ]
    tasks = replicas(service, count, places[:1])
    return snapshot_of([service, a_revision(service)], places, tasks, volumes), places[0].id


@shape(plan_standbys, "every replica's volume has its standby")
def _(size: int) -> Work:
    return partial(plan_standbys, _replicated(size)[0], PoolReports(), now=NOW)


@shape(plan_snapshots, "all volumes of a node are due")
def _(size: int) -> Work:
    return partial(
        plan_snapshots, _replicated(size, **{"snapshot-schedule": "@hourly"})[0], now=NOW, new_id=lambda: "s"
    )


@shape(limit_warnings, "a deploy sets the limit of every replica's volume")
def _(size: int) -> Work:
    container = ContainerSpec("db:1", mounts=(cluster(PER_SLOT, limit_bytes="1G"),))
    spec = a_service("db", replicas=size // 5, container=container).spec
    return partial(limit_warnings, _replicated(size)[0], [spec], PoolReports())


@shape(cluster_status, "all volumes are listed")
def _(size: int) -> Work:
    return partial(list_volumes, _replicated(size)[0], UNRESTRICTED, ListManagedVolumesRequest(), NOW, PoolReports())


@shape(standby_jobs, "one node serves all standbys")
def _(size: int) -> Work:
    return partial(encoded_jobs_on, *_replicated(size))


@shape(apply_report, "a pool has lost all its volumes")
def _(size: int) -> Work:
    return partial(apply_report, *_replicated(size), PoolState({}, 0, "", NOW, 1, 1), now=NOW)


def _written(size: int) -> Snapshot:
    """Return a cluster in which each replica has written its volume, all on the first of many nodes."""
    service, places = _database(), nodes_for(size)
    return snapshot_of([service, a_revision(service)], places, replicas(service, size, places[:1]))


def _first_deploy(services: list[Service], *, replica_count: int) -> Work:
    places = nodes_for(len(services) * replica_count)
    places = [
        replace(node, description=replace(node.description, features=("single-node-volumes",))) for node in places
    ]
    tasks = [task for service in services for task in replicas(service, replica_count)]
    return partial(schedule, snapshot_of(services, map(a_revision, services), places, tasks), tasks, now=NOW)


def _sharing(name: str, *volumes: str) -> Service:
    mounts = tuple(
        Mount(MountType.VOLUME, volume, f"/{volume}", read_only=True, single_node=True) for volume in volumes
    )
    return a_service(name, container=ContainerSpec("db:1", mounts=mounts))


@shape(schedule, "single-node volumes connect a chain of services")
def _(size: int) -> Work:
    return _first_deploy([_sharing(f"s{n}", f"v{n}", f"v{n + 1}") for n in range(size)], replica_count=1)


@shape(schedule, "all replicas share a single-node volume")
def _(size: int) -> Work:
    return _first_deploy([_sharing("web", "uploads")], replica_count=size)


@shape(single_node_remedies, "a volume was marked after replicas had written it on every node")
def _(size: int) -> Work:
    old, new, places = _sharing("old", "uploads"), _sharing("new", "uploads"), nodes_for(size)
    waiting = replicas(new, size)
    snapshot = snapshot_of([old, new, a_revision(old), a_revision(new)], places, replicas(old, size, places), waiting)
    return partial(single_node_remedies, snapshot, a_revision(new), waiting)


@shape(unreported_node_remedies, "no node has reported since a restore")
def _(size: int) -> Work:
    service, places = _database(), [replace(node, inventory=Inventory.OVERDUE) for node in nodes_for(size)]
    waiting = replicas(service, size)
    snapshot = snapshot_of([service, a_revision(service)], places, waiting)
    return partial(unreported_node_remedies, snapshot, a_revision(service), waiting)


@shape(stack_volumes, "every replica has its own volume")
def _(size: int) -> Work:
    mount = Mount(MountType.VOLUME, "shop_pg-{{.Task.Slot}}", "/data")
    service, places = a_service("shop_db", container=ContainerSpec("db:1", mounts=(mount,))), nodes_for(size)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    return partial(stack_volumes, snapshot, "shop")


@shape(required_volumes_on, "one node has the volumes of all replicas")
def _(size: int) -> Work:
    return partial(required_volumes_on, _written(size), nodes(1)[0].id)


@shape(record_data_locations, "every replica has just started")
def _(size: int) -> Work:
    snapshot = _written(size)
    deletions = [Delete("location", location.id) for location in snapshot.all(DataLocation)]
    return partial(record_data_locations, snapshot.with_changes(deletions, version=2), _database().id)


@shape(store_locations, "one node has the volumes of all replicas")
def _(size: int) -> Work:
    return partial(with_locations, _written(size))


@shape(unrecorded_volumes, "the node with all volumes was removed")
def _(size: int) -> Work:
    snapshot = _written(size).with_changes([Delete("node", nodes(1)[0].id)], version=3)
    request = ListManagedVolumesRequest(with_unrecorded=True)
    return partial(list_volumes, snapshot, UNRESTRICTED, request, NOW, PoolReports())


@shape(nodes_with_changed_requirements, "a service with many volumes is removed")
def _(size: int) -> Work:
    snapshot, (event,) = _written(size).step([Delete("service", _database().id)], version=3)
    return partial(nodes_with_changed_requirements, event, snapshot)
