"""What resource usage adds to a manager: the samples that come with heartbeats, their history and their API."""

from functools import partial

from pyswarm.manager.api.feature import Feature, Term
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.usage.collector import LeaderUsage
from pyswarm.manager.features.usage.disk_meter import DiskMeter
from pyswarm.manager.features.usage.full_layers import explain_full_layers
from pyswarm.manager.features.usage.servicer import UsageServicer
from pyswarm.proto.v1.usage_pb2_grpc import add_UsageServicer_to_server


def usage(parts: ManagerParts, samples: LeaderUsage) -> Feature:
    servicer = UsageServicer(store=parts.store, consensus=parts.engine, clock=parts.clock, usage=samples)

    def leader_loops(term: Term) -> list[Loop]:
        collector = samples.begin_term(term.dispatcher, parts.clock)
        meter = DiskMeter(parts.store, parts.writer, parts.relay.query_storage)
        return [Loop("usage", lambda _: collector.run()), Loop("usage", lambda _: meter.run())]

    return Feature(
        name="usage",
        services=[partial(add_UsageServicer_to_server, servicer)],
        leader_loops=leader_loops,
        explain=lambda snapshot, explanation, _now: explain_full_layers(snapshot, explanation, samples.sample_of),
        end_term=samples.end_term,
    )
