"""What volumes add to a manager: cluster volumes, and the backups, restores and moves of any volume."""

from functools import partial

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.volumes.api.node_storage import NodeStorageServicer
from pyswarm.manager.features.volumes.api.stack_volumes import StackVolumesServicer
from pyswarm.manager.features.volumes.api.volumes import VolumesServicer
from pyswarm.manager.features.volumes.cluster.explanation import with_cluster_volume_facts
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.service_writes import cluster_volume_steps, with_conversions_kept
from pyswarm.manager.features.volumes.cluster.space import limit_warnings
from pyswarm.manager.features.volumes.cluster.sync_nodes import sync_warnings
from pyswarm.manager.features.volumes.inventory.loop import InventoryLoop
from pyswarm.manager.features.volumes.jobs import encoded_jobs_on
from pyswarm.manager.features.volumes.local.location_cleanup import clean_up_locations
from pyswarm.manager.features.volumes.loop import VolumeLoop
from pyswarm.manager.features.volumes.node_loss import explain_data_loss
from pyswarm.manager.features.volumes.reports import VolumeReportsServicer
from pyswarm.manager.features.volumes.simulation import simulated_volume_loop
from pyswarm.proto.v1.node_storage_pb2_grpc import add_NodeStorageServicer_to_server, add_StackVolumesServicer_to_server
from pyswarm.proto.v1.volume_jobs_pb2_grpc import add_VolumeReportsServicer_to_server
from pyswarm.proto.v1.volumes_pb2_grpc import add_VolumesServicer_to_server


def volumes(parts: ManagerParts, pools: PoolReports) -> Feature:
    store, writer, clock, query_node = parts.store, parts.writer, parts.clock, parts.relay.query_storage
    servicer = VolumesServicer(pools=pools, **parts.store_access)
    stack_volumes = StackVolumesServicer(recorder=parts.recorder, query_node=query_node, **parts.store_access)
    reports = VolumeReportsServicer(store=store, writer=writer, clock=clock, pools=pools)
    return Feature(
        name="volumes",
        services=[
            partial(add_VolumesServicer_to_server, servicer),
            partial(add_NodeStorageServicer_to_server, NodeStorageServicer(store, query_node, parts.recorder)),
            partial(add_StackVolumesServicer_to_server, stack_volumes),
        ],
        node_services=[partial(add_VolumeReportsServicer_to_server, reports)],
        leader_loops=lambda _: [
            Loop("volumes", VolumeLoop(store, writer, clock, parts.entropy, pools).run),
            Loop("volumes", lambda failures: InventoryLoop(store, writer, clock, query_node).run(failures)),
            Loop("volumes", lambda _: clean_up_locations(store, writer, query_node)),
        ],
        prepare_resources=cluster_volume_steps,
        revert_service=with_conversions_kept,
        node_jobs=encoded_jobs_on,
        spec_warnings=lambda view, specs: [*limit_warnings(view, specs, pools), *sync_warnings(view, specs)],
        explain=partial(with_cluster_volume_facts, pools=pools),
        simulate=partial(simulated_volume_loop, pools=pools),
        explain_loss=partial(explain_data_loss, pools=pools),
    )
