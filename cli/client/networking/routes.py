"""Client for routes and their proxy."""

from collections.abc import AsyncIterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.services.routes import RouteOverview, RouteReport
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.route_traffic import ProxyTaskStatus, RouteTraffic
from pyswarm.proto.model.routes import CertificateStatus, Maintenance, ProxySpec, Route
from pyswarm.proto.v1 import routes_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions
    from pyswarm.proto.v1.routes_pb2_grpc import RoutesAsyncStub


class ProxyInfo(NamedTuple):
    """`effective` is `spec` with the defaults filled in."""

    spec: ProxySpec
    effective: ProxySpec
    local_ca_pem: str
    subnet: str = ""
    warnings: tuple[str, ...] = ()


class MaintenanceChange(NamedTuple):
    """`routes` are those that forward to the stack's services, as they are after the change."""

    routes: tuple[RouteReport, ...]
    was_on: bool
    open_ports: tuple[str, ...]


class RoutesClient:
    def __init__(self, channel: Any) -> None:
        self._stub: RoutesAsyncStub = service_stub(channel, pb, "Routes")

    async def routes(
        self, *, with_tasks: bool = False, with_traffic: bool = False, with_generation: bool = False
    ) -> RouteOverview:
        """Each option makes the leader ask the proxy's tasks."""
        request = pb.ListRoutesRequest(
            with_tasks=with_tasks, with_traffic=with_traffic, with_generation=with_generation
        )
        response = await self._stub.ListRoutes(request, timeout=CALL_TIMEOUT_SECONDS)
        reports = tuple(map(_report, response.routes))
        return RouteOverview(
            reports,
            response.proxy_problem,
            proxy_tasks=tuple(from_message(task, ProxyTaskStatus) for task in response.proxy_tasks),
            generation=response.generation,
            warnings=tuple(response.warnings),
            proxy_remedy=response.proxy_remedy,
        )

    async def logs(self, selector: str, options: "LogOptions") -> AsyncIterator["LogMessage"]:
        request = pb.SubscribeRouteLogsRequest(selector=selector, options=options)
        async for message in self._stub.SubscribeRouteLogs(request):
            yield message

    async def start_maintenance(
        self, stack: str, *, page: str | None, message: str, dry_run: bool = False
    ) -> MaintenanceChange:
        request = pb.StartMaintenanceRequest(stack=stack, page=page, message=message, dry_run=dry_run)
        return _maintenance_change(await self._stub.StartMaintenance(request, timeout=CALL_TIMEOUT_SECONDS))

    async def end_maintenance(self, stack: str, *, dry_run: bool = False) -> MaintenanceChange:
        request = pb.EndMaintenanceRequest(stack=stack, dry_run=dry_run)
        return _maintenance_change(await self._stub.EndMaintenance(request, timeout=CALL_TIMEOUT_SECONDS))

    async def proxy(self) -> ProxyInfo:
        return _proxy_info(await self._stub.GetProxy(pb.GetProxyRequest(), timeout=CALL_TIMEOUT_SECONDS))

    async def update_proxy(self, changes: Mapping[str, Any]) -> ProxyInfo:
        """Set these fields of the `ProxySpec`, and keep the others."""
        request = pb.UpdateProxyRequest(spec=to_message(ProxySpec(**changes), pb.ProxySpec), fields=list(changes))
        return _proxy_info(await self._stub.UpdateProxy(request, timeout=CALL_TIMEOUT_SECONDS))


def _maintenance_change(plan: pb.MaintenancePlan) -> MaintenanceChange:
    return MaintenanceChange(tuple(map(_report, plan.routes)), plan.was_on, tuple(plan.open_ports))


def _proxy_info(info: pb.ProxyInfo) -> ProxyInfo:
    spec, effective = from_message(info.spec, ProxySpec), from_message(info.effective, ProxySpec)
    return ProxyInfo(spec, effective, info.local_ca_pem, info.subnet, tuple(info.warnings))


def _report(status: pb.RouteStatus) -> RouteReport:
    certificate = from_message(status.certificate, CertificateStatus) if status.HasField("certificate") else None
    route = from_message(status.route, Route)
    return RouteReport(
        route,
        status.service_id,
        status.service_name,
        certificate,
        status.port_problem,
        status.is_pending,
        published_port=status.published_port,
        traffic=tuple(from_message(item, RouteTraffic) for item in status.traffic),
        outage=status.outage,
        port_remedy=status.port_remedy,
        maintenance=from_message(status.maintenance, Maintenance) if status.HasField("maintenance") else None,
    )
