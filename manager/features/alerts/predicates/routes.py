"""The predicates for the proxy, routes and their certificates (no I/O)."""

from collections.abc import Collection, Generator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import (
    CLUSTER,
    ROUTE_ERROR_RATIO_MAX,
    ROUTE_ERRORS_MIN,
    Subject,
    expiry_text,
    new_alert,
)
from pyswarm.common.rules.tasks.slot_health import STARTING_SECONDS
from pyswarm.common.values.routes import ANY_HOST, EXPIRING_DAYS, format_address
from pyswarm.manager.core.tasks.managed_objects import proxy_service
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.alerts.counter_window import CounterWindow
from pyswarm.manager.features.alerts.predicates.findings import PROXY_DOWN_KEY, Findings, Unknown, node_down_key
from pyswarm.manager.features.alerts.predicates.services import absent_node_key, service_alert, without_secrets
from pyswarm.manager.features.routes.certificates.sources import with_shared_certificates
from pyswarm.manager.features.routes.certificates.status import certificate_status
from pyswarm.manager.features.routes.haproxy.maps import route_id
from pyswarm.manager.features.routes.outages import route_health
from pyswarm.manager.features.routes.proxy_reports import ProxyReport, serving_tasks
from pyswarm.manager.features.routes.status import proxy_problem
from pyswarm.manager.features.routes.table import ServiceRoute, all_routes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert, alert_key
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.objects import Task

PROXIES_PER_GROUP: Final = 8
"""One detection asks at most three such groups of the proxy's tasks, which may run on thousands of nodes."""


def proxies_to_ask(snapshot: Snapshot, alert_keys: Collection[str], *, round: int) -> list[Task]:
    """Return a fixed sample for the request counters, the tasks that were outdated, and some of the others in turn."""
    tasks = sorted((t for t in serving_tasks(snapshot) if not is_lost(snapshot.node(t.node_id))), key=lambda t: t.id)
    sample, others = tasks[:PROXIES_PER_GROUP], tasks[PROXIES_PER_GROUP:]
    outdated = [task for task in others if alert_key("PyswarmProxyOutdated", task.node_id) in alert_keys]
    groups = (_group(outdated, round), _group(others, round))
    return sample + list({task.id: task for group in groups for task in group}.values())


def _group(tasks: list[Task], round: int) -> list[Task]:
    start = round * PROXIES_PER_GROUP % len(tasks) if tasks else 0
    return (tasks[start:] + tasks[:start])[:PROXIES_PER_GROUP]


def request_counters(report: ProxyReport) -> dict[tuple[str, bool], int]:
    """Return the number of requests by route id, and by whether only those with a server error are counted."""
    totals = [(id, traffic.total) for id, traffic in (report.traffic or {}).items()]
    requests = {(id, False): sum(total.by_latency) for id, total in totals}
    return requests | {(id, True): total.server_errors for id, total in totals}


def route_alerts(
    snapshot: Snapshot, reports: Sequence[ProxyReport], requests: CounterWindow[tuple[str, bool]], *, now: float
) -> Findings:
    yield from _proxy_alerts(snapshot, reports, now)
    routes = all_routes(snapshot)
    down_ids = yield from _outage_alerts(snapshot, routes, now)
    has_counters = requests.is_full and any(report.traffic is not None for report in reports)
    for route, service in with_shared_certificates(snapshot, routes):
        id = route_id(route)
        errors, total = requests.increase[id, True], requests.increase[id, False]
        if errors >= ROUTE_ERRORS_MIN and errors > ROUTE_ERROR_RATIO_MAX * total:
            subject = Subject("route", id, format_address(route), service.stack)
            fields = {"host": route.host or ANY_HOST, "path": route.path or "/", "service": service.spec.name}
            alert = new_alert("PyswarmRouteErrors", subject, cause="", since=0.0, **fields)
            cause = "PyswarmRouteDown" if service.id in down_ids else "PyswarmReplicasMissing"
            yield replace(alert, caused_by=alert_key(cause, service.id))
        elif not has_counters:
            yield Unknown("PyswarmRouteErrors", id)

        if (status := certificate_status(snapshot, route, now=now)) is None:
            continue
        host = route.host or ANY_HOST
        subject, left_seconds = Subject("certificate", host, host, service.stack), status.expires_at - now
        is_renewed = not status.error and status.source != "secret"
        is_expiring = status.expires_at > 0 and left_seconds < (0 if is_renewed else EXPIRING_DAYS * 86400)
        expiry = expiry_text(status.expires_at, now=now)
        expiring = new_alert("PyswarmRouteCertificateExpiring", subject, cause=status.error, host=host, expiry=expiry)
        if is_expiring:
            rotation = f"Replace it: `pyswarm secret rotate {route.certificate} FILE`." if route.certificate else ""
            yield replace(expiring, remedy=status.remedy or rotation, caused_by=PROXY_DOWN_KEY)
        if status.error:
            cause = f"the current one {expiry}, and {status.error}" if status.expires_at else status.error
            alert = new_alert("PyswarmRouteCertificateFailed", subject, cause=cause, host=host)
            yield replace(alert, remedy=status.remedy, caused_by=expiring.key if is_expiring else PROXY_DOWN_KEY)


def _outage_alerts(
    snapshot: Snapshot, routes: Sequence[ServiceRoute], now: float
) -> Generator[Alert | Unknown, None, set[str]]:
    """Yield one alert for each service with a route that is down, and return the ids of these services."""
    healths, down_ids = route_health(snapshot, routes, now=now), set()
    for route, service in routes:
        if service.id in down_ids or route not in healths or not (outage := healths[route].outage):
            continue
        assessment = healths[route].assessment
        if assessment.health.state == HealthState.STARTING and 0 <= now - service.created_at < STARTING_SECONDS:
            yield Unknown("PyswarmRouteDown", service.id)  # a first deploy pulls images and waits for its steps
            continue
        down_ids.add(service.id)
        is_looping = assessment.health.state == HealthState.CRASH_LOOP
        if is_looping and assessment.health.serving and not healths[route].port_problem:
            yield Unknown("PyswarmRouteDown", service.id)  # the task that runs may be the one that stays
            continue
        fields = {"protocol": route.protocol, "host": route.host or ANY_HOST, "path": route.path}
        since = assessment.health.since if is_looping else 0.0
        alert = service_alert("PyswarmRouteDown", service, cause=outage, since=since, **fields)
        yield replace(alert, caused_by=absent_node_key(snapshot, service, assessment))
    return down_ids


def _proxy_alerts(snapshot: Snapshot, reports: Sequence[ProxyReport], now: float) -> Findings:
    tasks, proxy = serving_tasks(snapshot), proxy_service(snapshot)
    if problem := proxy_problem(snapshot, now=now):
        cause, remedy = problem.message, problem.remedy
        alert = new_alert("PyswarmProxyDown", CLUSTER, cause=without_secrets(cause, proxy) if proxy else cause)
        lost_node_ids = [task.node_id for task in tasks if is_lost(snapshot.node(task.node_id))]
        if proxy is not None and not snapshot.running_of_service(proxy.id):
            failing_key = alert_key("PyswarmTasksFailing", proxy.id)
            alert = replace(alert, caused_by=node_down_key(min(lost_node_ids)) if lost_node_ids else failing_key)
        yield replace(alert, remedy=remedy)
    statuses = {report.status.task_id: report.status for report in reports if not report.status.error}
    for task in tasks:
        if (status := statuses.get(task.id)) is None:
            yield Unknown("PyswarmProxyOutdated", task.node_id)
        elif status.is_outdated:
            subject = Subject("node", task.node_id, status.node_name)
            yield new_alert("PyswarmProxyOutdated", subject, node=status.node_name)
