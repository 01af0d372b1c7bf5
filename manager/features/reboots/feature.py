"""What rolling reboots add to a manager."""

from functools import partial

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.reboots.explanation import with_reboot_facts
from pyswarm.manager.features.reboots.loop import RebootLoop, health_reader
from pyswarm.manager.features.reboots.servicer import RollingRebootsServicer
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.proto.v1.reboots_pb2_grpc import add_RollingRebootsServicer_to_server


def reboots(parts: ManagerParts, pools: PoolReports) -> Feature:
    engine, clock, entropy = parts.engine, parts.clock, parts.entropy
    read_health = health_reader(engine, engine.report, pools, clock)
    servicer = RollingRebootsServicer(read_health=read_health, **parts.store_access)
    return Feature(
        name="reboots",
        services=[partial(add_RollingRebootsServicer_to_server, servicer)],
        leader_loops=lambda _: [
            Loop("reboots", RebootLoop(parts.store, parts.writer, engine, clock, entropy, read_health).run)
        ],
        explain=with_reboot_facts,
    )
