"""What routes add to a manager: checks on writes, the proxy and its certificates, warnings and explanations."""

from collections.abc import Iterable, Sequence
from functools import partial

from pyswarm.common.validation.route_inheritance import is_closed
from pyswarm.manager.api.feature import Feature, StackWrite
from pyswarm.manager.core.references.proxy_network import proxy_settings, routed_services
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.routes.certificates.job_process import check_credentials
from pyswarm.manager.features.routes.certificates.jobs import DnsCredentials
from pyswarm.manager.features.routes.checks import certificate_version_warnings, check_routes
from pyswarm.manager.features.routes.handover import check_rollback_keeps_routes
from pyswarm.manager.features.routes.loop import route_loops
from pyswarm.manager.features.routes.maintenance import maintenance_notice
from pyswarm.manager.features.routes.option_guards import lost_protection_warnings, with_current_protection
from pyswarm.manager.features.routes.outages import with_proxy_loss
from pyswarm.manager.features.routes.protection import path_warnings, protection_warnings
from pyswarm.manager.features.routes.servicer import RoutesServicer
from pyswarm.manager.features.routes.settings import certificate_notices
from pyswarm.manager.features.routes.status import with_route_facts
from pyswarm.manager.features.routes.table import routes_after
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Secret, Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.v1.routes_pb2_grpc import add_RoutesServicer_to_server


def routes(parts: ManagerParts) -> Feature:
    servicer = RoutesServicer(broker=parts.broker, query_port=parts.relay.query_port, **parts.store_access)
    return Feature(
        name="routes",
        services=[partial(add_RoutesServicer_to_server, servicer)],
        leader_loops=lambda _: route_loops(parts.store, parts.writer, parts.clock, parts.entropy),
        check_write=check_routes,
        revert_service=_revert_service,
        revert_stack=_revert_stack,
        spec_warnings=_spec_warnings,
        stack_warnings=_stack_warnings,
        check_rotation=_check_dns_credentials,
        explain=with_route_facts,
        explain_loss=with_proxy_loss,
    )


def _revert_service(snapshot: Snapshot, service: Service, previous: ServiceSpec) -> ServiceSpec:
    if not _has_routes([service.spec]):
        return previous
    check_rollback_keeps_routes(snapshot, service)
    return with_current_protection(snapshot, (service,), (previous,))[0]


def _revert_stack(snapshot: Snapshot, stack: str, previous: Sequence[ServiceSpec]) -> Sequence[ServiceSpec]:
    routed = [service for service in routed_services(snapshot) if service.stack == stack]
    return with_current_protection(snapshot, routed, previous) if routed else previous


def _spec_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> Sequence[str]:
    if not _has_routes(specs):
        return ()
    return (*protection_warnings(snapshot, specs), *certificate_version_warnings(snapshot, specs))


def _stack_warnings(snapshot: Snapshot, write: StackWrite) -> Iterable[str]:
    if not _has_routes(write.specs):
        return ()
    lost = lost_protection_warnings(snapshot, write.stack, write.specs)
    notices = map(str, filter(None, [maintenance_notice(snapshot, write.stack)]))
    if write.is_rollback:  # the client does not know these specs, so it cannot have asked for their warnings
        return (*lost, *protection_warnings(snapshot, write.specs), *notices)
    # `up` asks for no warnings about unchanged specs. It writes in stages, so a closed route may yet get its source.
    by_route = path_warnings(routes_after(snapshot, write.specs))
    paths = [str(problem) for route, problem in by_route.items() if not is_closed(route)]
    return (*certificate_notices(snapshot, write.plan, write.stack), *lost, *paths, *notices)


async def _check_dns_credentials(snapshot: Snapshot, secret: Secret, data: bytes) -> None:
    """If this is the DNS provider's secret, check its new content as `proxy update` does. Raises FailedPrecondition."""
    settings = proxy_settings(snapshot)
    if settings.dns_provider and secret in snapshot.secrets_named(settings.dns_secret):
        await check_credentials(DnsCredentials(settings.dns_provider, settings.dns_secret, secret.id, data))


def _has_routes(specs: Iterable[ServiceSpec]) -> bool:
    return any(spec.endpoint_spec.routes for spec in specs)
