"""Find the routes that no task serves, now or after the loss of nodes (pure)."""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.tasks.health import Assessment
from pyswarm.common.rules.tasks.served_ports import PortProblem, port_problem
from pyswarm.manager.api.explain.loss_scenario import LossScenario
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.tasks.managed_objects import proxy_service
from pyswarm.manager.features.routes.handover import pending_handovers
from pyswarm.manager.features.routes.table import ServiceRoute, routes_in_maintenance
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.node_loss import NodeLoss, Outcome
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import Route


class RouteHealth(NamedTuple):
    """`outage` is why requests fail, or "". `port_problem` is about the route's target port."""

    assessment: Assessment
    outage: str
    port_problem: PortProblem | None


def route_health(snapshot: Snapshot, routes: Sequence[ServiceRoute], *, now: float) -> dict[Route, RouteHealth]:
    """Redirects and routes in maintenance are left out, since they need no task."""
    assessor, result = Assessor(snapshot, now=now), {}
    assessments: dict[str, Assessment] = {}
    by_target: dict[tuple[str, int], RouteHealth] = {}
    in_maintenance = routes_in_maintenance(snapshot, routes)
    for route, service in routes:
        if route.options.redirect or route in in_maintenance:
            continue
        if service.id not in assessments:
            assessments[service.id] = assessor.assess(service)
        if (target := (service.id, route.target_port)) not in by_target:
            by_target[target] = _target_health(snapshot, service, assessments[service.id], route.target_port)
        result[route] = by_target[target]
    # A route that moves to another service stays with the previous one until then.
    if any(health.outage for health in result.values()):
        result |= {route: result[route]._replace(outage="") for route in pending_handovers(snapshot) if route in result}
    return result


def with_proxy_loss(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    """Warn about the routes if the proxy may stay down. Its remedies differ, because users cannot update it."""
    service = proxy_service(scenario.before)
    proxy = next((impact for impact in loss.services if service and impact.service_id == service.id), None)
    if proxy is None:
        return loss
    remedy = "Add a node that can run the proxy, or change its constraints with `pyswarm proxy update`."
    # The leader chooses the number of replicas, so several do not show that the user wants redundancy.
    adjusted = replace(proxy, wants_redundancy=False, remedies=(remedy,) if proxy.remedies else ())
    loss = replace(loss, services=tuple(adjusted if impact is proxy else impact for impact in loss.services))
    if proxy.outcome in (Outcome.KEEPS_SERVING, Outcome.RESTARTS):
        return loss
    verb = "would" if proxy.outcome == Outcome.STAYS_DOWN else "might"
    return replace(loss, warnings=(*loss.warnings, f"all routes {verb} stop answering, for lack of a running proxy"))


def _target_health(snapshot: Snapshot, service: Service, assessment: Assessment, port: int) -> RouteHealth:
    health, problem = assessment.health, None
    if assessment.port_problem is not None:
        problem = port_problem(service, snapshot.tasks_of_service(service.id), only_port=port)
    if problem is not None and problem.not_serving == problem.running:
        return RouteHealth(assessment, problem.cause, problem)
    # The tasks of a crash loop serve only for moments.
    has_lasting_task = bool(assessment.steady) or any(slot.is_serving and slot.is_filled for slot in assessment.slots)
    is_down = not health.serving or (health.state == HealthState.CRASH_LOOP and not has_lasting_task)
    return RouteHealth(assessment, health.text if is_down else "", problem)
