"""Adapt a Compose file's networks to what the cluster supports, before a deploy or a plan.

Before pyswarm had networks, a file that declares none could run on every node. To preserve that, the implicit default
network is left out if a native node does not support it. Nodes that use Docker Engine never have overlay networks.
"""

from asyncio import sleep
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.compose import StackFile
from pyswarm.cli.compose.fixed_addresses import fixed_address_warnings, fixed_addresses
from pyswarm.cli.records import ServiceRow
from pyswarm.common.rules.node_support.windows import runs_only_on_windows
from pyswarm.common.values.object_name import is_short_id
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.networks import BUILT_IN, NetworkSpec
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, map_containers
from pyswarm.proto.model.states import NodeState

POLLS_MAX = 25
_POLL_SECONDS = 0.2
"""POLLS_MAX polls at this interval give a node that just joined time to report whether it supports overlays."""

_MAX_NODES_LISTED = 5


async def adapt_networks(client: ControlClient, parsed: StackFile) -> StackFile:
    """Return the stack, adapted to this cluster.

    Raises FailedPrecondition if a service would be less isolated than its file says, and NotFound for a missing
    external network.
    """
    stored = await NetworksClient.beside(client).networks()
    _check_protections((*parsed.networks, *parsed.expected_networks), [network.spec for network in stored.networks])
    existing = {network.spec.name.casefold() for network in stored.networks}
    declared = {spec.name.casefold() for spec in parsed.networks}
    if parsed.implies_networks and existing.isdisjoint(declared):
        return _adapt_to_nodes(parsed, await _nodes_without_overlay(client))
    available = existing | declared
    missing = [
        (name, location)
        for name, location in parsed.external_networks.items()
        if name.casefold() not in available and not any(is_short_id(name, network.id) for network in stored.networks)
    ]
    if missing:
        raise NotFound(
            "\n".join(
                f'{location}: network "{name}" is declared as external, but could not be found'
                for name, location in missing
            ),
            remedy=f"Create it first: `pyswarm network create {missing[0][0]}`.",
        )
    return parsed


async def unmet_fixed_addresses(
    client: ControlClient, services: Sequence[ServiceSpec], parsed: StackFile, rows: Sequence[ServiceRow]
) -> list[str]:
    """Return a warning for each `ipv4_address` that the containers of `services` will not have."""
    if not any(map(fixed_addresses, parsed.networks)):
        return []
    stored = await NetworksClient.beside(client).networks()
    deployed = [row.service for row in rows]
    return list(fixed_address_warnings(services, parsed.networks, stored_networks=stored.networks, deployed=deployed))


def without_implied_network_on_windows(services: Sequence[ServiceSpec], parsed: StackFile) -> tuple[ServiceSpec, ...]:
    """Remove the default network from Windows services that list no network. Platforms must already be resolved."""
    names = [
        spec.name
        for spec in services
        if spec.name in parsed.on_default_network
        and any(network.network_name not in BUILT_IN for network in spec.task_template.networks)
        and runs_only_on_windows(spec.task_template)
    ]
    if names:
        notices.warn(
            f"Windows nodes have no overlay networks, so the default network is skipped for "
            f"{', '.join(names)}. Service names do not resolve to or from there: use published ports."
        )
    return tuple(_for_windows(spec) if spec.name in names else spec for spec in services)


def _for_windows(spec: ServiceSpec) -> ServiceSpec:
    """Remove a service's networks, and the host entry for the embedded DNS server, which needs a network."""

    def without_dns_host(container: ContainerSpec) -> ContainerSpec:
        hosts = tuple(host for host in container.extra_hosts if not host.endswith(f":{EMBEDDED_DNS_ADDRESS}"))
        return replace(container, extra_hosts=hosts)

    return replace(spec, task_template=replace(map_containers(spec.task_template, without_dns_host), networks=()))


def leaves_networks(services: Sequence[ServiceSpec], rows: Sequence[ServiceRow]) -> bool:
    """Return whether the deploy would remove all networks from a service."""
    networked = _services_with_networks(rows)
    return any(spec.name.casefold() in networked and not spec.task_template.networks for spec in services)


def _check_protections(requested: Sequence[NetworkSpec], existing: Sequence[NetworkSpec]) -> None:
    """A deploy never changes an existing network, so it must already be internal or encrypted if the file says so."""
    by_name = {spec.name.casefold(): spec for spec in existing}
    for desired in requested:
        actual = by_name.get(desired.name.casefold(), desired)
        for protection, is_missing in (
            ("internal", desired.internal and not actual.internal),
            ("encrypted", desired.is_encrypted and not actual.is_encrypted),
        ):
            if is_missing:
                raise FailedPrecondition(
                    f"network {actual.name} exists and is not {protection}, although the stack file says that it is",
                    remedy=f"A network cannot be changed. Use one with another name that is {protection}, or remove "
                    f"`{protection}` from the file to keep using this one.",
                )


async def _nodes_without_overlay(client: ControlClient) -> list[Node]:
    """Return the nodes without overlay support that are not down. A node that just joined gets time to report."""
    polls = 1
    while True:
        nodes = [
            node
            for node in await client.nodes()
            if node.status.state is not NodeState.DOWN and not node.description.runtime and _no_overlay_reason(node)
        ]
        if polls == POLLS_MAX or not any(map(_has_not_reported, nodes)):
            return nodes
        polls += 1
        await sleep(_POLL_SECONDS)


def _has_not_reported(node: Node) -> bool:
    return node.description.data_path is None and node.status.state is NodeState.UNKNOWN


def _no_overlay_reason(node: Node) -> str:
    """Return why a node has no overlay support, or "" if it has."""
    host, path = node.description.hostname or node.id, node.description.data_path
    if path is None:
        return f"{host} has not reported its status yet"
    return "" if path.has_overlay else f"{host}: {path.lacks or 'no overlay networks'}"


def _adapt_to_nodes(parsed: StackFile, unsupported: Sequence[Node]) -> StackFile:
    if not unsupported:
        return parsed
    with_networks = [spec for spec in parsed.services if spec.task_template.networks]
    detached = {spec.name for spec in with_networks if spec.task_template.networks[0].network_name not in BUILT_IN}
    if detached:
        notices.warn(
            f"network {parsed.networks[0].name} is skipped, so the services cannot resolve each other "
            "by name: "
            f"{_no_overlay_reasons(unsupported)}. Repair or remove such nodes and deploy again, or add "
            "`networks: {default: {}}` to the file to create the network and run only on the other nodes."
        )
    return _without_networks(parsed, detached)


def _no_overlay_reasons(nodes: Sequence[Node]) -> str:
    more = f"; and {len(nodes) - _MAX_NODES_LISTED} more" if len(nodes) > _MAX_NODES_LISTED else ""
    return "; ".join(map(_no_overlay_reason, nodes[:_MAX_NODES_LISTED])) + more


def _without_networks(parsed: StackFile, names: Collection[str]) -> StackFile:
    """Return the stack without its own networks, and with the named services on no network."""
    services = tuple(
        replace(spec, task_template=replace(spec.task_template, networks=())) if spec.name in names else spec
        for spec in parsed.services
    )
    return replace(parsed, services=services, networks=())


def _services_with_networks(rows: Sequence[ServiceRow]) -> set[str]:
    return {row.service.spec.name.casefold() for row in rows if row.service.spec.task_template.networks}
