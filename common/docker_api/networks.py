"""Node-local, cluster and built-in networks in Docker's JSON, for both the CLI and the API (pure)."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final

from pyswarm.common.docker_api.cluster.network_json import NO_DRIVER, driver_of, scope_of, subnet_json, with_prefix
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.times import rfc3339
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.networks import BRIDGE, HOST, INGRESS, NONE, OVERLAY, NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.v1 import local_pb2

Json = dict[str, Any]

LIST_FILTERS: Final = ("dangling", "driver", "id", "label", "name", "scope", "type")

PREDEFINED: Final[Mapping[str, Network]] = {
    name: Network(name, spec=NetworkSpec(name, driver=driver))
    for name, driver in ((BRIDGE, BRIDGE), (HOST, HOST), (NONE, NO_DRIVER), (INGRESS, OVERLAY))
}
"""`ingress` represents the routing mesh, which has no subnet."""

_VNI_OPTION = "com.docker.network.driver.overlay.vxlanid_list"


def is_exact_match(network: Network, name_or_id: str) -> bool:
    """Whether `name_or_id` is the full name or id. Only then does a local network hide one of the cluster's."""
    return name_or_id.casefold() in (network.id, network.spec.name.casefold())


def matching_networks(networks: Iterable[Network], filters: Filters, *, used: Collection[str]) -> list[Network]:
    """Return the networks that match the filters. Raises InvalidArgument."""
    if unknown := set(filters.values("type")) - {"custom", "builtin"}:
        raise InvalidArgument(f"Invalid filter 'type={min(unknown)}'", remedy="Write custom or builtin.")
    dangling = filters.flag("dangling")
    return [
        network
        for network in networks
        if filters.exact("driver", driver_of(network))
        and filters.exact("scope", scope_of(network))
        and filters.exact("type", "builtin" if network.spec.name in PREDEFINED else "custom")
        and filters.pattern("id", network.id)
        and filters.pattern("name", network.spec.name)
        and filters.labels(network.spec.labels)
        and dangling in (None, network.spec.name not in PREDEFINED and network.id not in used)
    ]


def network_json(network: Network, view: NetworkViewUpdate, containers: Json, *, verbose: bool = False) -> Json:
    """Return what `network inspect` prints. `containers` are those of this node."""
    spec = network.spec
    is_overlay = driver_of(network) == OVERLAY
    result: Json = {
        "Name": spec.name,
        "Id": network.id,
        "Created": rfc3339(network.created_at),
        "Scope": scope_of(network),
        "Driver": driver_of(network),
        "EnableIPv4": True,
        "EnableIPv6": spec.ipv6,
        "IPAM": {
            "Driver": "default",
            "Options": dict(spec.ipam_options),
            "Config": [subnet_json(subnet) for subnet in network.subnets or spec.subnets],
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": network.id == INGRESS,
        "ConfigFrom": {"Network": spec.config_from},
        "ConfigOnly": spec.config_only,
        "Containers": containers,
        "Options": {**({_VNI_OPTION: str(network.vni)} if network.vni and is_overlay else {}), **spec.options},
        "Labels": dict(spec.labels),
    }
    if view.peers and is_overlay:
        result["Peers"] = [{"Name": peer.hostname, "IP": peer.address} for peer in view.peers]
    if verbose and (services := _services(view)):
        result["Services"] = services
    return result


def containers_in_view(network: Network, view: NetworkViewUpdate, local_ids: Collection[str]) -> Json:
    """Return `Containers` from the managers' data. `local_ids` are the ids of this node's containers."""
    containers = {}
    for entry in view.endpoints:
        if entry.container_id in local_ids:
            address, *addresses6 = with_prefix(entry.address, network)
            containers[entry.container_id] = _container(entry.name, entry.container_id, address, "".join(addresses6))
    return containers


def containers_on(
    network: Network,
    records: local_pb2.ListOwnContainersResponse,
    live: Mapping[str, str],
    shown_id: Callable[[str], str] = str,
) -> Json:
    """Return `Containers` from the worker's data. `live` maps the id of each running container to its name."""
    return {
        shown_id(record.id): _container(
            live[record.id], shown_id(record.id), link.address, link.address6, link.hardware_address
        )
        for record in (*records.containers, *records.tasks)
        for link in record.links
        if link.network_id == network.id and record.id in live
    }


def _container(name: str, endpoint: str, address: str, address6: str, hardware_address: str = "") -> Json:
    return {
        "Name": name,
        "EndpointID": endpoint,
        "MacAddress": hardware_address,
        "IPv4Address": address,
        "IPv6Address": address6,
    }


def _services(view: NetworkViewUpdate) -> Json:
    """Manually connected containers are listed under the empty name, as in Docker."""
    addresses = {peer.number: peer.address for peer in view.peers}
    tasks: dict[str, list[Json]] = defaultdict(list)
    for endpoint in view.endpoints:
        tasks[endpoint.service_id].append(
            {
                "Name": endpoint.name,
                "EndpointID": endpoint.container_id,
                "EndpointIP": endpoint.address,
                "Info": {
                    "Host IP": addresses.get(endpoint.node_number, ""),
                    "Serving": str(endpoint.is_serving).lower(),
                },
            }
        )
    services = [(service.name, service.virtual_address, tasks[service.id]) for service in view.services]
    services += [("", "", tasks[""])] if tasks[""] else []
    return {name: {"VIP": vip, "Ports": [], "LocalLBIndex": 0, "Tasks": members} for name, vip, members in services}
