"""Leave out the wildcard routes of Kubernetes manifests for which the cluster cannot obtain a certificate.

Like any other Ingress that cannot be routed, they cause a warning, and the rest of the stack is deployed.
"""

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.routes import RoutesClient
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.compose import StackFile
from pyswarm.common.validation.routes import lacks_dns_provider
from pyswarm.common.values.routes import format_address
from pyswarm.proto.model.routes import ProxySpec, Route
from pyswarm.proto.model.spec import ServiceSpec


async def adapt_wildcards(client: ControlClient, parsed: StackFile) -> StackFile:
    if not _unserved_routes(parsed, ProxySpec()):
        return parsed
    unserved = _unserved_routes(parsed, await RoutesClient(client.channel).proxy_spec_if_supported())
    echo_warnings(
        [
            f"{format_address(route)} is not routed: {route.host} needs a TLS Secret in the input, without "
            "cert-manager, or a DNS provider (`pyswarm proxy update --dns-provider`)"
            for route in unserved
        ]
    )
    return replace(parsed, services=tuple(_without_routes(spec, unserved) for spec in parsed.services))


def _unserved_routes(parsed: StackFile, settings: ProxySpec) -> list[Route]:
    """Protected routes stay, so that the managers refuse the deploy: another route might serve their pages."""
    routes = (route for spec in parsed.services for route in spec.endpoint_spec.routes)
    return [route for route in routes if lacks_dns_provider(settings, route) and not route.options.is_protected]


def _without_routes(spec: ServiceSpec, unserved: list[Route]) -> ServiceSpec:
    routes = tuple(route for route in spec.endpoint_spec.routes if route not in unserved)
    return replace(spec, endpoint_spec=replace(spec.endpoint_spec, routes=routes))
