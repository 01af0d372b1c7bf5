"""The Routes service. No response contains a key."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, Unpack

from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.pki.pem_files import certificate_to_pem, parse_certificates
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.caller import caller_name, caller_rights, if_visible, in_callers_thread
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.references.proxy_network import has_routes, proxy_settings, routed_services
from pyswarm.manager.core.tasks.managed_objects import proxy_service
from pyswarm.manager.features.routes.certificates.challenge_records import credentials_of, removal_warnings
from pyswarm.manager.features.routes.certificates.job_process import check_credentials
from pyswarm.manager.features.routes.certificates.sources import with_shared_certificates
from pyswarm.manager.features.routes.certificates.status import certificate_status
from pyswarm.manager.features.routes.front import front_warnings
from pyswarm.manager.features.routes.haproxy.maps import route_id
from pyswarm.manager.features.routes.maintenance import (
    end_maintenance,
    forwarded_services,
    open_port_warnings,
    page_of,
    start_maintenance,
)
from pyswarm.manager.features.routes.outages import route_health
from pyswarm.manager.features.routes.protection import password_problem
from pyswarm.manager.features.routes.proxy_reports import ProxyReport, QueryPort, ask_proxies, wanted_generation
from pyswarm.manager.features.routes.request_log import RequestLog
from pyswarm.manager.features.routes.settings import update_proxy, with_defaults
from pyswarm.manager.features.routes.status import pending_routes, proxy_problem
from pyswarm.manager.features.routes.table import all_routes, proxy_ports, routes_in_maintenance
from pyswarm.manager.features.routes.task_pools import sticky_problems
from pyswarm.manager.store.changes import Delete, Plan
from pyswarm.manager.store.formats import check_writable
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import check_understood, from_message, to_message
from pyswarm.proto.errors import Problem, Unavailable
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.route_traffic import RouteTraffic
from pyswarm.proto.model.routes import PROXY_NAME, HostCertificate, Maintenance, Proxy, ProxySpec
from pyswarm.proto.v1 import logs_pb2, routes_pb2_grpc, types_pb2
from pyswarm.proto.v1 import routes_pb2 as pb


class RoutesServicer(StoreServicer, routes_pb2_grpc.RoutesServicer):
    def __init__(self, *, broker: LogBroker, query_port: QueryPort, **access: Unpack[StoreAccess]) -> None:
        self._broker = broker
        self._query_port = query_port
        super().__init__(**access)

    async def ListRoutes(self, request: pb.ListRoutesRequest, context: Any) -> pb.ListRoutesResponse:
        snapshot = await self._read()
        if not has_routes(snapshot) and not snapshot.ids_by(HostCertificate, "challenge", YES):
            return pb.ListRoutesResponse()

        rights, now, reports = caller_rights(), self._clock.now(), []
        needs_reports = request.with_tasks or request.with_traffic or request.with_generation
        if needs_reports and any(map(rights.can_see, routed_services(snapshot))):
            reports = await ask_proxies(snapshot, self._query_port, with_traffic=request.with_traffic, now=now)
        # Parsing users' certificates is too slow for the event loop.
        response = await in_callers_thread(_route_list, snapshot, rights, reports, now)
        if request.with_generation and response.routes:
            response.generation = await in_callers_thread(wanted_generation, snapshot, SYSTEM_ENTROPY.new_id, now=now)
        return response

    async def SubscribeRouteLogs(
        self, request: pb.SubscribeRouteLogsRequest, context: Any
    ) -> AsyncIterator[logs_pb2.LogMessage]:
        def open_log(options: logs_pb2.LogOptions) -> AsyncGenerator[logs_pb2.LogMessage, None]:
            if (proxy := proxy_service(self._store.view)) is None:
                raise Unavailable("the proxy has not been created yet", remedy="`pyswarm route ls` shows why.")
            subscription = logs_pb2.SubscribeLogsRequest(service_ids=[proxy.id], options=options)
            return self._broker.subscribe(subscription, UNRESTRICTED)

        await self._consensus.read_barrier()
        log = await in_callers_thread(RequestLog, self._store, caller_rights(), request.selector, open_log)
        async with aclosing(log.messages(request.options)) as messages:
            async for message in messages:
                yield message

    async def StartMaintenance(self, request: pb.StartMaintenanceRequest, context: Any) -> pb.MaintenancePlan:
        check_understood(request)
        page = page_of(page=request.page if request.HasField("page") else None, message=request.message)
        maintenance = Maintenance(caller_name(), self._clock.now(), page)
        return await self._change_maintenance(
            request.stack, partial(start_maintenance, maintenance=maintenance), dry_run=request.dry_run
        )

    async def EndMaintenance(self, request: pb.EndMaintenanceRequest, context: Any) -> pb.MaintenancePlan:
        check_understood(request)
        return await self._change_maintenance(request.stack, end_maintenance, dry_run=request.dry_run)

    async def GetProxy(self, request: pb.GetProxyRequest, context: Any) -> pb.ProxyInfo:
        return _proxy_info(await self._read())

    async def UpdateProxy(self, request: pb.UpdateProxyRequest, context: Any) -> pb.ProxyInfo:
        spec, fields = from_message(request.spec, ProxySpec), frozenset(request.fields)
        if spec.acme_ca_pem:
            # Viewers can read this setting, so a key in the same file must not be stored.
            certificates = parse_certificates(spec.acme_ca_pem.encode(), source="the ACME server's CA file")
            spec = replace(spec, acme_ca_pem="".join(map(certificate_to_pem, certificates)))
        if fields & {"dns_provider", "dns_secret"}:
            await _check_dns_provider(self._store.view, spec, fields)
        async with self._writer.serialized():
            await self._writer.update(lambda snapshot: update_proxy(snapshot, spec, fields))
        info = _proxy_info(self._store.view)
        info.warnings.extend(front_warnings(self._store.view, fields))
        return info

    async def _change_maintenance(
        self, stack: str, change: Callable[[Snapshot, str], Plan], *, dry_run: bool
    ) -> pb.MaintenancePlan:
        rights = caller_rights()

        def decide(snapshot: Snapshot) -> Plan:
            plan = change(if_visible(snapshot, stack), stack)
            # The page takes the place of these services, so it needs the right to remove them.
            removals = [Delete("service", service.id) for service in forwarded_services(snapshot, stack)]
            authorize(rights, snapshot, [*plan.changes, *removals])
            check_writable(plan.changes, snapshot)
            return plan

        before = await self._read()
        if dry_run:
            after = before.with_changes(decide(before).changes, version=before.version + 1)
        else:
            async with self._writer.serialized():
                await self._writer.update(decide)
            after = self._store.view
        return await in_callers_thread(_maintenance_plan, before, after, stack, rights, self._clock.now())


async def _check_dns_provider(snapshot: Snapshot, requested: ProxySpec, fields: frozenset[str]) -> None:
    """Have the library check the provider and the options in the secret. Raises FailedPrecondition."""
    plan = update_proxy(snapshot, requested, fields)
    settings = proxy_settings(snapshot.with_changes(plan.changes, version=snapshot.version + 1))
    if settings.dns_provider:
        credentials = credentials_of(snapshot, provider=settings.dns_provider, secret_name=settings.dns_secret)
        await check_credentials(credentials)


def _maintenance_plan(before: Snapshot, after: Snapshot, stack: str, rights: Rights, now: float) -> pb.MaintenancePlan:
    service_ids = {service.id for service in forwarded_services(after, stack)}
    listed = _route_list(after, rights, (), now).routes
    routes = [status for status in listed if status.service_id in service_ids and not status.route.options.redirect]
    is_on = any(status.HasField("maintenance") for status in routes)
    record = before.stack(stack)
    return pb.MaintenancePlan(
        routes=routes,
        was_on=record is not None and record.maintenance is not None,
        open_ports=open_port_warnings(after, stack) if is_on else (),
    )


def _route_list(
    snapshot: Snapshot, rights: Rights, reports: Sequence[ProxyReport], now: float
) -> pb.ListRoutesResponse:
    routes = with_shared_certificates(snapshot, [r for r in all_routes(snapshot) if rights.can_see(r.service)])
    response = pb.ListRoutesResponse()
    with rights.masking_errors():
        if routes and (of_proxy := proxy_problem(snapshot, now=now)):
            response.proxy_problem, response.proxy_remedy = rights.mask(of_proxy.message), rights.mask(of_proxy.remedy)
    for report in reports:
        response.proxy_tasks.append(
            to_message(replace(report.status, error=rights.mask(report.status.error)), pb.ProxyTaskStatus)
        )
    counters = [(r.traffic, RouteTraffic(r.status.task_id)) for r in reports if r.traffic is not None]
    statuses = [(item, certificate_status(snapshot, item.route, now=now)) for item in routes]
    response.warnings.extend(removal_warnings(snapshot, rights.scope.has_host if rights.scope else lambda _: True))
    visible_ids = {service.id for _, service in routes}
    response.warnings.extend(str(each) for id, each in sticky_problems(snapshot, now=now).items() if id in visible_ids)
    pending = pending_routes(snapshot, statuses)
    ports = proxy_ports(proxy_settings(snapshot))
    healths = route_health(snapshot, routes, now=now)
    in_maintenance = routes_in_maintenance(snapshot, routes)
    for (route, service), status in statuses:
        maintenance = in_maintenance.get(route)
        outage, problem = (health.outage, health.port_problem) if (health := healths.get(route)) else ("", None)
        of_route = password_problem(snapshot, route) or problem or Problem("")
        response.routes.add(
            route=to_message(route, types_pb2.Route),
            service_id=service.id,
            service_name=service.spec.name,
            certificate=None if status is None else to_message(status, pb.CertificateStatus),
            port_problem=of_route.message,
            port_remedy=of_route.remedy,
            outage=rights.mask(outage),
            maintenance=None if maintenance is None else pb.Maintenance(user=maintenance.user, since=maintenance.since),
            is_pending=route in pending,
            published_port=ports[route.protocol],
            traffic=[to_message(by_id.get(route_id(route), idle), pb.RouteTraffic) for by_id, idle in counters],
        )
    return response


def _proxy_info(snapshot: Snapshot) -> pb.ProxyInfo:
    proxy = snapshot.find(Proxy, PROXY_NAME) or Proxy(PROXY_NAME)
    network = snapshot.find(Network, PROXY_NETWORK_ID)
    return pb.ProxyInfo(
        spec=to_message(proxy.spec, pb.ProxySpec),
        effective=to_message(with_defaults(proxy.spec), pb.ProxySpec),
        local_ca_pem=proxy.local_ca_pem,
        subnet="" if network is None else network.subnets[0].subnet,
    )
