"""What metrics add to a manager: its counters, and the service that returns them."""

from functools import partial

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.metrics.counters import ManagerCounters
from pyswarm.manager.features.metrics.servicer import MetricsServicer
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.proto.v1.metrics_pb2_grpc import add_MetricsServicer_to_server


def metrics(parts: ManagerParts, counters: ManagerCounters, servicer: MetricsServicer) -> Feature:
    return Feature(
        name="metrics",
        services=[partial(add_MetricsServicer_to_server, servicer)],
        manager_loops=[Loop("metrics", lambda _: counters.run(parts.engine))],
    )


def metrics_servicer(parts: ManagerParts, counters: ManagerCounters) -> MetricsServicer:
    return MetricsServicer(
        counters,
        engine=parts.engine,
        clock=parts.clock,
        dispatcher=parts.dispatcher,
        open_channel=parts.open_channel,
        relay_bytes=lambda: parts.relay.relayed_bytes,
    )
