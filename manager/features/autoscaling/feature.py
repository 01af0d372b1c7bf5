"""What autoscaling adds to a manager: a loop, and its last decisions in `pyswarm why`."""

from pyswarm.manager.api.feature import Feature, Term
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.autoscaling.decision import AutoscaleStatus
from pyswarm.manager.features.autoscaling.explanation import with_autoscaling_facts
from pyswarm.manager.features.autoscaling.loop import Autoscaler
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.usage.collector import LeaderUsage


def autoscaling(parts: ManagerParts, samples: LeaderUsage) -> Feature:
    statuses: dict[str, AutoscaleStatus] = {}

    def leader_loops(term: Term) -> list[Loop]:
        autoscaler = Autoscaler(
            statuses, store=parts.store, writer=parts.writer, clock=parts.clock, usage=samples, offload=term.offload
        )
        return [Loop("autoscaling", autoscaler.run)]

    return Feature(
        name="autoscaling",
        leader_loops=leader_loops,
        end_term=statuses.clear,
        explain=lambda snapshot, explanation, _: with_autoscaling_facts(snapshot, explanation, statuses),
    )
