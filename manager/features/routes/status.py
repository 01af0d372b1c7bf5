"""What `route ls` and `why` say about the proxy and about a service's routes (pure)."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.values.human import iso_time
from pyswarm.common.values.routes import format_address, format_route
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.references.proxy_network import backend_address, has_routes
from pyswarm.manager.core.tasks.managed_objects import proxy_service
from pyswarm.manager.features.routes.certificates.sources import with_shared_certificates
from pyswarm.manager.features.routes.certificates.status import certificate_status
from pyswarm.manager.features.routes.checks import check_proxy_can_run
from pyswarm.manager.features.routes.handover import pending_handovers, proxy_files
from pyswarm.manager.features.routes.haproxy.files import parse_certificate_list
from pyswarm.manager.features.routes.haproxy.maps import current_target, has_current_options, parse_route_maps
from pyswarm.manager.features.routes.maintenance import maintenance_notice
from pyswarm.manager.features.routes.protection import password_problem
from pyswarm.manager.features.routes.table import ServiceRoute, all_routes
from pyswarm.manager.features.routes.task_pools import is_sticky, sticky_problems
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, Problem
from pyswarm.proto.model.routes import PROXY_NAME, CertificateStatus, Route
from pyswarm.proto.model.states import UpdateState

EXPLAINED_ROUTES_MAX: Final = 10


_REMEDY: Final = f"See `pyswarm why {PROXY_NAME}`; `pyswarm proxy update` changes its image and constraints."


def proxy_problem(snapshot: Snapshot, *, now: float) -> Problem | None:
    """Return why the proxy does not serve the routes as configured."""
    if not has_routes(snapshot):
        return None
    service = proxy_service(snapshot)
    if service is None:
        try:
            check_proxy_can_run(snapshot)
        except AlreadyExists as error:
            return Problem(error.message, error.remedy)
        return Problem("the proxy is being created")
    assessment = Assessor(snapshot, now=now).assess(service)
    health = assessment.health
    if snapshot.running_of_service(service.id):
        is_paused = service.update_status.state is UpdateState.PAUSED
        return Problem(f"the proxy's update is paused: {service.update_status.message}", _REMEDY) if is_paused else None
    if not health.is_problem and not any(slot.task.status.err for slot in assessment.slots):
        return Problem("the proxy is starting")
    return Problem(f"no task of the proxy is running: {health.cause or health.message}", _REMEDY)


def pending_routes(snapshot: Snapshot, routes: Sequence[tuple[ServiceRoute, CertificateStatus | None]]) -> set[Route]:
    """Return the routes that no running proxy has in its files.

    A route does not wait for a certificate that has failed, or that a public CA has yet to issue.
    """
    proxy = proxy_service(snapshot)
    files = proxy_files(snapshot) if proxy is not None and snapshot.running_of_service(proxy.id) else {}
    maps, certified_hosts = parse_route_maps(files), parse_certificate_list(files)
    pending = set()
    for (route, service), status in routes:
        is_issued = status is not None and not status.error and (status.source != "acme" or status.expires_at > 0)
        lacks_certificate = is_issued and route.host != "" and route.host not in certified_hosts
        has_target = current_target(maps, route) == (backend_address(service), route.target_port)
        if lacks_certificate or not has_target or not has_current_options(maps, route):
            pending.add(route)
    return pending


def with_route_facts(snapshot: Snapshot, explanation: Explanation, now: float) -> Explanation:
    """Add a service's routes to its explanation, those with a problem first."""
    service = snapshot.service(explanation.id)
    if service is None or not service.spec.endpoint_spec.routes:
        return explanation
    in_stack = [item for item in all_routes(snapshot) if item.service.stack == service.stack]
    routes = [item.route for item in with_shared_certificates(snapshot, in_stack) if item.service.id == explanation.id]
    statuses = [(route, certificate_status(snapshot, route, now=now)) for route in routes]
    explained = sorted(statuses, key=lambda item: not (item[1] and item[1].error))[:EXPLAINED_ROUTES_MAX]
    facts = [f"route {format_route(route)}: {_certificate_text(status, now)}" for route, status in explained]
    if len(routes) > len(explained):
        facts.append(f"`pyswarm route ls` lists all {len(routes)} routes")
    facts += [
        f"requests for {format_address(route)} still go to service {item.previous.spec.name}, until this one is ready"
        for route, item in pending_handovers(snapshot).items()
        if item.successor.id == explanation.id
    ][:EXPLAINED_ROUTES_MAX]
    found = [password_problem(snapshot, route) for route, _ in explained]
    found.append(maintenance_notice(snapshot, service.stack))
    if any(map(is_sticky, routes)):
        found.append(sticky_problems(snapshot, now=now).get(explanation.id))
    route_problems = list(filter(None, found))
    facts += [problem.message for problem in route_problems]
    proxy_remedy = ""
    if problem := proxy_problem(snapshot, now=now):
        facts.append(problem.message)
        proxy_remedy = problem.remedy
    remedies = dict.fromkeys(filter(None, [proxy_remedy, *(status.remedy for _, status in explained if status)]))
    remedies |= dict.fromkeys(problem.remedy for problem in route_problems)
    return replace(explanation, facts=(*explanation.facts, *facts), remedies=(*explanation.remedies, *remedies))


def _certificate_text(status: CertificateStatus | None, now: float) -> str:
    if status is None:
        return "plain HTTP"
    validity = "valid until" if status.expires_at > now else "expired at"
    parts = [f"certificate {validity} {iso_time(status.expires_at)}" if status.expires_at else "no certificate yet"]
    if status.error:
        parts.append(status.error)
        if status.next_attempt_at > now:
            parts.append(f"next attempt at {iso_time(status.next_attempt_at)}")
    return "; ".join(parts)
