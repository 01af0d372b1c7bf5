"""Parse the top-level `networks:`: each network's name in the cluster, and its spec.

service_networks.py determines which services use them. Only networks in use are validated and created.
"""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from pyswarm.cli.compose.document import FilePosition, Sequence, Table, failure, located
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import EXTERNAL, IPAM, NETWORK, SUBNET
from pyswarm.cli.compose.reader import Section
from pyswarm.common.validation.network import validate_network
from pyswarm.proto.model.networks import BRIDGE, ENCRYPTED_OPTION, HOST, NONE, OVERLAY, NetworkSpec, Subnet
from pyswarm.proto.model.objects import STACK_LABEL

DEFAULT = "default"
"""The network for services that do not list any."""

EXTENSION_KEYS = {"enable_ipv6": "x-enable-ipv6", "ipam": "x-ipam"}
"""The `x-` keys under which `stack config` writes what `docker stack deploy` would otherwise reject."""

BRIDGE_OPTIONS = "com.docker.network.bridge."

_OFF = ("false", "f", "0")
_ON = ("true", "t", "1")
_UNRESTRICTED = {
    "enable_icc": _ON,
    "enable_ip_masquerade": _ON,
    "gateway_mode_ipv4": ("nat", "nat-unprotected"),
    "gateway_mode_ipv6": ("nat", "nat-unprotected"),
    "host_binding_ipv4": ("0.0.0.0", "::"),
    "inhibit_ipv4": _OFF,
}
"""Maps each bridge option that can restrict traffic to its values that do not restrict it."""

_DEFINITION_KEYS = ("driver", "driver_opts", "ipam", "internal", "attachable", "enable_ipv6", "labels")


class DeclaredNetwork(Struct, frozen=True):
    """An entry of `networks:`. `name` is its name in the cluster. If `is_external`, it must already exist."""

    name: str
    is_external: bool
    entry: Section
    location: FilePosition


def declared_networks(top: Section, *, stack: str, warnings: Warnings) -> Mapping[str, DeclaredNetwork]:
    """Return the networks by their keys in the file, with `default` among them. Raises InvalidStackFile."""
    node = top.get("networks")
    is_empty = isinstance(node, Sequence) and not node.items
    section = Section(Table({}, {}, top.location), "networks") if is_empty else top.section("networks")
    declared = {}
    for key in dict.fromkeys((*section.table.entries, DEFAULT)):
        entry = section.checked_section(key, NETWORK, warnings)
        is_external, legacy_name = _external(entry, warnings)
        name = entry.text("name") or legacy_name or (key if is_external else f"{stack}_{key}")
        declared[key] = DeclaredNetwork(name, is_external, entry, section.table.keys.get(key, top.location))
    return declared


def _external(entry: Section, warnings: Warnings) -> tuple[bool, str]:
    """Return whether the network is external, and its name. `external: {name: …}` is the older syntax."""
    if not isinstance(entry.get("external"), Table):
        return entry.flag("external"), ""
    external = entry.checked_section("external", EXTERNAL, warnings)
    name = external.text("name")
    if name and entry.text("name", name) != name:
        raise failure(external.location, f"{external.name('name')} contradicts {entry.name('name')}", "Remove one.")
    return True, name


def specs_of(
    declared: Mapping[str, DeclaredNetwork], used: Collection[str], *, stack: str, warnings: Warnings
) -> tuple[NetworkSpec, ...]:
    """Return the networks in `used` that the stack creates. Raises InvalidStackFile."""
    specs: dict[str, NetworkSpec] = {}
    for network in (item for key, item in declared.items() if key in used):
        if network.is_external:
            _ignore_definition(network.entry, warnings)
            continue
        spec = _spec(network, stack, warnings)
        if specs.setdefault(spec.name.casefold(), spec) != spec:
            message = f"{network.entry.path}: duplicate network name {spec.name}"
            raise failure(network.location, message, "Give each network a unique name.")
    return tuple(specs.values())


def expected_spec(network: DeclaredNetwork) -> NetworkSpec:
    """Return a spec that says if an external network must be internal or encrypted. Raises InvalidStackFile."""
    options = {ENCRYPTED_OPTION: ""} if ENCRYPTED_OPTION in network.entry.text_map("driver_opts") else {}
    return NetworkSpec(name=network.name, internal=network.entry.flag("internal"), options=options)


def _ignore_definition(entry: Section, warnings: Warnings) -> None:
    for key in _DEFINITION_KEYS:
        if entry.get(key) is not None:
            entry.ignore(key, "the network is external", warnings)


def _spec(network: DeclaredNetwork, stack: str, warnings: Warnings) -> NetworkSpec:
    entry = network.entry
    if entry.get("enable_ipv4") is not None and not entry.flag("enable_ipv4"):
        message = f"{entry.name('enable_ipv4')}: a network without IPv4 is not supported"
        raise failure(
            entry.table.keys["enable_ipv4"], message, "Remove it: with enable_ipv6, containers get both IPv4 and IPv6."
        )
    ipam = entry.checked_section(effective_key(entry, "ipam"), IPAM, warnings)
    if ipam.text("driver") not in ("", "default"):
        message = f"{ipam.name('driver')} is not supported: the managers allocate all addresses"
        raise failure(ipam.table.keys["driver"], message, "Remove it.")
    spec = NetworkSpec(
        name=network.name,
        labels={**entry.text_map("labels"), STACK_LABEL: stack},
        driver=_driver(entry, warnings),
        options=_options(entry, warnings),
        internal=entry.flag("internal"),
        attachable=entry.flag("attachable"),
        ipv6=entry.flag(effective_key(entry, "enable_ipv6")),
        subnets=tuple(sorted(_subnets(ipam, warnings), key=lambda subnet: ":" in subnet.subnet)),
        ipam_options=ipam.text_map("options"),
    )
    with located(network.location, entry.path):
        validate_network(spec)
    return spec


def effective_key(entry: Section, key: str) -> str:
    """Return the extension key in which `stack config` has kept the value that Docker would refuse, or else `key`."""
    return EXTENSION_KEYS[key] if entry.get(EXTENSION_KEYS[key]) is not None else key


def _driver(entry: Section, warnings: Warnings) -> str:
    driver = entry.text("driver")
    if driver == BRIDGE:
        predicate = "bridge is treated as overlay, so that services can reach each other across nodes"
        warnings.add(entry.table.keys["driver"], f"{entry.name('driver')}:", predicate)
    elif driver in (HOST, NONE):
        remedy = f"Every node has that network already: write `external: true` and `name: {driver}`."
        raise failure(entry.table.keys["driver"], f"{entry.name('driver')}: {driver} is not supported", remedy)
    return OVERLAY if driver in ("", BRIDGE) else driver


def _options(entry: Section, warnings: Warnings) -> dict[str, str]:
    options = {}
    for name, value, location in entry.pairs("driver_opts"):
        path = f"{entry.name('driver_opts')}.{name}"
        if name.startswith(BRIDGE_OPTIONS):
            unrestricted = _UNRESTRICTED.get(name.removeprefix(BRIDGE_OPTIONS))
            if value and unrestricted and value.lower() not in unrestricted:
                raise failure(
                    location,
                    f"{path} is not supported, and without it the network would let more traffic through",
                    "Restrict traffic with `internal: true`, separate networks or a firewall, then remove the option.",
                )
            warnings.ignore(location, path, "an overlay network has no bridge")
            continue
        if name == ENCRYPTED_OPTION and (value or "").lower() in ("false", "no", "0"):
            warnings.add(
                location, f"{path}:", "any value enables encryption, as in Docker: remove the line to disable it"
            )
        options[name] = value or ""
    return options


def _subnets(ipam: Section, warnings: Warnings) -> Iterator[Subnet]:
    for config in ipam.checked_items("config", SUBNET, warnings, remedy="Write `- subnet: 10.20.0.0/20`."):
        subnet = Subnet(
            config.text("subnet"),
            config.text("ip_range"),
            config.text("gateway"),
            config.text_map("aux_addresses"),
        )
        if subnet.subnet:
            yield subnet
        elif subnet != Subnet():
            raise failure(
                config.location, f"{config.path} has no subnet", "Add the subnet that contains the addresses."
            )
