"""Parse the options of Docker's bridge driver, for a network and for an endpoint (pure)."""

import re
from collections.abc import Mapping
from ipaddress import ip_address

from pyswarm.common.values.network_address import derive_ipv6, unmapped_address
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import MTU_OPTION, NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import StandaloneEndpoint
from pyswarm.worker.network.standalone.sandbox import BridgeOptions, LinkOptions

BINDING_OPTION = "com.docker.network.bridge.host_binding_ipv4"
NAME_OPTION = "com.docker.network.bridge.name"
ICC_OPTION = "com.docker.network.bridge.enable_icc"
MASQUERADE_OPTION = "com.docker.network.bridge.enable_ip_masquerade"

IFNAME_OPTION = "com.docker.network.endpoint.ifname"
SYSCTLS_OPTION = "com.docker.network.endpoint.sysctls"

_NETWORK_OPTIONS = (MTU_OPTION, BINDING_OPTION, NAME_OPTION, ICC_OPTION, MASQUERADE_OPTION)
_TRUE, _FALSE = ("1", "t", "true"), ("0", "f", "false")
_INTERFACE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}")
_KERNEL_NAMES = ("lo", "all", "default")
_OWN_PREFIXES = ("psw", "pyswarm", "veth")
_SYSCTL = re.compile(r"(net\.(?:ipv4|ipv6|mpls)\.\w+\.(?:IFNAME|ifname)\.\w+)=([ -~]+)", re.ASCII)


def check_network_options(options: Mapping[str, str]) -> None:
    """Raise InvalidArgument for an option value that is invalid for a new network."""
    for key in (ICC_OPTION, MASQUERADE_OPTION):
        if options.get(key, "true").lower() not in (*_TRUE, *_FALSE):
            raise InvalidArgument(f"invalid option {key}={options[key]}", remedy="Use true or false.")
    if (name := options.get(NAME_OPTION, "")) and not _is_bridge_name(name):
        raise InvalidArgument(
            f"invalid option {NAME_OPTION}={name}",
            remedy="Use up to 15 letters, digits, dots, dashes and underscores, "
            f"not starting with {', '.join(_OWN_PREFIXES)}.",
        )
    try:
        ip_address(options.get(BINDING_OPTION, "0.0.0.0"))
    except ValueError as error:
        raise InvalidArgument(
            f"invalid option {BINDING_OPTION}: {error}", remedy="Use one of this host's addresses."
        ) from error


def ignored_options(spec: NetworkSpec) -> list[str]:
    return sorted((spec.options.keys() - set(_NETWORK_OPTIONS)) | spec.ipam_options.keys())


def bridge_options_of(network: Network) -> BridgeOptions:
    """Never raises: earlier releases stored any bridge name."""
    options, subnet4, gateway6 = network.spec.options, network.subnets[0], ""
    for subnet6 in network.subnets[1:]:
        if subnet6.gateway != derive_ipv6(subnet4.gateway, subnet=subnet4.subnet, subnet6=subnet6.subnet):
            gateway6 = subnet6.gateway
    name = options.get(NAME_OPTION, "")
    return BridgeOptions(
        name=name if _is_bridge_name(name) else "",
        gateway6=gateway6,
        has_icc=options.get(ICC_OPTION, "").lower() not in _FALSE,
        has_masquerade=options.get(MASQUERADE_OPTION, "").lower() not in _FALSE,
    )


def interface_name_of(endpoint: StandaloneEndpoint) -> str:
    """Return the name that an endpoint requests for its interface, or "". Raises InvalidArgument."""
    name = endpoint.options.get(IFNAME_OPTION, "")
    if name and not _is_interface_name(name):
        raise InvalidArgument(
            f"invalid option {IFNAME_OPTION}={name}",
            remedy="Use up to 15 letters, digits, dots, dashes and underscores, other than lo, all and default.",
        )
    return name


def link_options_of(endpoint: StandaloneEndpoint) -> LinkOptions:
    """Raises InvalidArgument. Other driver options have no effect, as in Docker."""
    sysctls = []
    for text in filter(None, endpoint.options.get(SYSCTLS_OPTION, "").split(",")):
        if (match := _SYSCTL.fullmatch(text.strip())) is None:
            raise InvalidArgument(
                f"unrecognised network interface sysctl '{text}'",
                remedy="Write net.ipv4.conf.IFNAME.log_martians=1, with the word IFNAME; or use ipv6, mpls or neigh.",
            )
        sysctls.append((match[1], match[2]))
    return LinkOptions(tuple(dict.fromkeys(map(_link_local, endpoint.link_local_addresses))), tuple(sysctls))


def _link_local(text: str) -> str:
    try:
        address = unmapped_address(text.replace("%", "?"))
    except ValueError:
        address = None
    if address is None or not address.is_link_local:
        raise InvalidArgument(
            f"invalid link-local IP address: {text}", remedy="Use an address in 169.254.0.0/16 or fe80::/10."
        )
    return str(address)


def _is_interface_name(name: str) -> bool:
    return _INTERFACE_NAME.fullmatch(name) is not None and name not in _KERNEL_NAMES


def _is_bridge_name(name: str) -> bool:
    return _is_interface_name(name) and not name.startswith(_OWN_PREFIXES)
