"""Parse each service's networks and aliases: `networks`, `network_mode` and `links`.

`docker stack deploy` ignores the latter two, so a value that cannot be applied is only a warning, unless the service
would be less isolated without it.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.endpoints import ports_of
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import NETWORK_USE
from pyswarm.cli.compose.networks import (
    DEFAULT,
    DeclaredNetwork,
    declared_networks,
    expected_spec,
    specs_of,
)
from pyswarm.cli.compose.reader import Section, did_you_mean
from pyswarm.common.specs.replica_alias import without_condition
from pyswarm.common.validation.network_attachments import alias_problems
from pyswarm.common.values.ports import PORT_MAX
from pyswarm.common.values.units import whole_number
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, HOST, NONE, NetworkReference, NetworkSpec, PortMapping

IMPLIED_KEY = "x-implied-network"

_NetworkUses = dict[str, NetworkReference]
"""A service's networks by their names in the cluster."""


class ServiceNetworks(Struct, frozen=True):
    """The networks of a stack file, and the networks that each service is attached to.

    `of_service` is keyed by service name. `external` has the file position of each network that must already exist.
    `is_implied` is true if the file has no `networks` key, so that it can also be deployed without networks.
    """

    of_service: Mapping[str, tuple[NetworkReference, ...]]
    networks: tuple[NetworkSpec, ...]
    external: Mapping[str, FilePosition]
    is_implied: bool
    on_default: frozenset[str]
    """The services that are on the default network because they do not list any networks."""
    expected: tuple[NetworkSpec, ...]
    """The external networks that the file declares as internal or encrypted."""


def service_networks_of(top: Section, *, stack: str, warnings: Warnings) -> ServiceNetworks:
    """Return the file's networks and the services attached to them. Raises InvalidStackFile."""
    declared = declared_networks(top, stack=stack, warnings=warnings)
    services = top.section("services")
    entries = {name: services.section(name) for name in services.table.entries}
    uses: dict[str, _NetworkUses] = {}
    used: set[str] = set()
    on_default: set[str] = set()
    for name, service in entries.items():
        if mode := _mode(service, warnings):
            # A task without networks is already on bridge, and naming it would replace such tasks needlessly.
            uses[name] = {} if mode == BRIDGE else {mode: NetworkReference(network_name=mode)}
        else:
            sections = _without_bridge(service, dict(_sections(service, declared)), declared, warnings)
            used |= sections.keys()
            if not _lists_networks(service):
                on_default.add(name)
            uses[name] = _network_uses(service, name, sections, declared, warnings)
    _add_links(entries, uses, warnings)
    external = [n for key, n in declared.items() if key in used and n.is_external and n.name not in BUILT_IN]
    return ServiceNetworks(
        {name: tuple(refs[network] for network in sorted(refs)) for name, refs in uses.items()},
        specs_of(declared, used, stack=stack, warnings=warnings),
        {network.name: network.location for network in external},
        is_implied=not any(map(_lists_networks, (top, *entries.values()))),
        on_default=frozenset(on_default),
        expected=tuple(map(expected_spec, external)),
    )


def _lists_networks(section: Section) -> bool:
    """Whether the author has listed any, as opposed to `pyswarm up`, which adds aliases on the default network."""
    return _has_networks(section) and not section.flag(IMPLIED_KEY)


def _has_networks(section: Section) -> bool:
    node = section.get("networks")
    return bool(node.entries if isinstance(node, Table) else node.items if isinstance(node, Sequence) else node)


def _mode(service: Section, warnings: Warnings) -> str:
    """Return the built-in network that `network_mode` puts the service on, or ""."""
    node = service.get("network_mode")
    if node is None or (isinstance(node, Scalar) and not node.text):
        return ""
    mode = service.text("network_mode")
    _check_isolation(mode, service)
    if mode not in BUILT_IN:
        reason = "only bridge, host and none are supported"
    elif _has_networks(service):
        reason = "the service also has networks"
    elif not (reason := _mode_conflict(mode, service)):
        return mode
    service.ignore("network_mode", reason, warnings)
    return ""


def _check_isolation(mode: str, service: Section) -> None:
    """Reject an unsupported mode if ignoring it would put the service on the stack's networks."""
    location, path = service.table.keys["network_mode"], service.name("network_mode")
    kind, _, other = mode.partition(":")
    if kind in ("service", "container") and other:
        raise failure(
            location,
            f"{path}: {mode} is not supported, and without it the service would run outside the network of {other}",
            "Make the two containers one service: move one under `sidecars` of the other. They then share a network.",
        )
    if mode not in BUILT_IN and mode != DEFAULT:
        raise failure(
            location,
            f"{path}: {mode} is not supported, and without it the service would run outside the network {mode}",
            f"Write `networks: [{mode}]` instead, and declare it at the top level with `external: true`.",
        )
    if mode == NONE and (_has_networks(service) or ports_of(service, Warnings())):
        key = "networks" if _has_networks(service) else "ports"
        remedy = f"Remove {key} to keep the service offline, or network_mode to connect it."
        raise failure(location, f"{path}: none cannot be combined with {key}", remedy)


def _mode_conflict(mode: str, service: Section) -> str:
    """Return what would break if `network_mode` were applied instead of ignored as in Docker; "" if nothing."""
    ports = ports_of(service, Warnings())
    if mode == HOST and any(port.published_port != port.target_port for port in ports):
        return "the host network cannot map a port to another number: remove ports"
    if mode == HOST and any(name.startswith("net.") for name, _, _ in service.pairs("sysctls")):
        return "the net.* sysctls would change the node itself: remove them"
    return ""


def _sections(service: Section, declared: Mapping[str, DeclaredNetwork]) -> Iterator[tuple[str, Section]]:
    """Yield the key of each network that the service is on, with its options."""
    node, path = service.get("networks"), service.name("networks")
    if not _has_networks(service):
        entries = [(DEFAULT, service.location, Section(Table({}, {}, service.location), path))]
    elif isinstance(node, Table):
        entries = [(key, node.keys[key], service.section("networks").section(key)) for key in node.entries]
    else:
        items = service.items("networks")
        entries = [
            (service.text_of("networks", i), i.location, Section(Table({}, {}, i.location), path)) for i in items
        ]
    for key, location, use in entries:
        if key not in declared:
            raise failure(location, f'{path}: undefined network "{key}"', _undefined_remedy(key, declared))
        yield key, use


def _without_bridge(
    service: Section, sections: Mapping[str, Section], declared: Mapping[str, DeclaredNetwork], warnings: Warnings
) -> Mapping[str, Section]:
    """Omit the built-in `bridge` if another network has outbound access: the task is then on that bridge anyway."""
    built_in = {key for key in sections if declared[key].is_external and declared[key].name in BUILT_IN}
    bridges = [key for key in sections if key in built_in and declared[key].name == BRIDGE]
    if not bridges or all(declared[key].entry.flag("internal") for key in sections if key not in built_in):
        return sections
    for key in bridges:
        reason = "the other networks already provide outbound access and published ports"
        warnings.ignore(service.table.keys["networks"], f"{key} in {service.name('networks')}", reason)
    return {key: use for key, use in sections.items() if key not in built_in or declared[key].name != BRIDGE}


def _undefined_remedy(key: str, declared: Mapping[str, DeclaredNetwork]) -> str:
    if key in BUILT_IN:
        return f"Write `network_mode: {key}`, or declare it at the top level with `external: true`."
    guess = did_you_mean(key, declared)
    return guess if guess.startswith("Did") else "Declare it under networks: at the top level."


def _network_uses(
    service: Section,
    name: str,
    sections: Mapping[str, Section],
    declared: Mapping[str, DeclaredNetwork],
    warnings: Warnings,
) -> _NetworkUses:
    uses: _NetworkUses = {}
    for key, use in sections.items():
        use.check_keys(NETWORK_USE, warnings)
        network = declared[key].name
        if declared[key].is_external and network in BUILT_IN:
            if len(sections) > 1:
                message = f"{service.name('networks')}: network {network} cannot be combined with other networks"
                raise failure(service.table.keys["networks"], message, f"Remove {key}, or the others.")
            for aliases in filter(use.items, ("aliases", "ready_aliases", "task_aliases")):
                use.ignore(aliases, f"network {network} has no DNS", warnings)
            if network == HOST and service.items("ports"):
                service.ignore("ports", "on the host network, the container's ports are the node's", warnings)
            return {network: NetworkReference(network_name=network, port_map=tuple(_port_map(use)))}
        existing = uses.get(network, NetworkReference(network_name=network))
        options = {**existing.options, **use.text_map("driver_opts")}
        ready_aliases = tuple(dict.fromkeys((*existing.ready_aliases, *use.texts("ready_aliases"))))
        task_aliases = tuple(dict.fromkeys((*existing.task_aliases, *use.texts("task_aliases"))))
        # A headless Kubernetes Service often has its workload's name, which must not also lead to the virtual IP.
        is_name_taken = name in ready_aliases or name in map(without_condition, task_aliases)
        uses[network] = replace(
            _with_aliases(existing, *use.texts("aliases"), *(() if is_name_taken else (name,))),
            options=options,
            ready_aliases=ready_aliases,
            task_aliases=task_aliases,
            port_map=(*existing.port_map, *_port_map(use)),
        )
    return uses


def _port_map(use: Section) -> list[PortMapping]:
    """Parse `{80: 8080, 53/udp: 5353}`. The result is sorted, so that reordering the file replaces no task."""
    section = use.section("port_map")
    mappings = []
    for key, location in section.table.keys.items():
        number, slash, protocol = key.partition("/")
        port = whole_number(number, maximum=PORT_MAX)
        if not port or (slash and protocol.lower() not in ("tcp", "udp")):
            remedy = f"Write PORT, PORT/tcp or PORT/udp, with a port from 1 to {PORT_MAX}."
            raise failure(location, f'{section.path}: "{key}" is not a port', remedy)
        target = section.integer(key, minimum=1)
        if not 1 <= target <= PORT_MAX:
            raise section.type_error(key, section.table.entries[key], f"a port from 1 to {PORT_MAX}")
        mappings.append(PortMapping(port, target, protocol.lower()))
    return sorted(mappings, key=lambda mapping: (mapping.port, mapping.protocol))


def _with_aliases(use: NetworkReference, *aliases: str) -> NetworkReference:
    return replace(use, aliases=tuple(dict.fromkeys((*use.aliases, *aliases))))


def _add_links(services: Mapping[str, Section], uses: dict[str, _NetworkUses], warnings: Warnings) -> None:
    """Make the name in `links: [SERVICE:NAME]` an alias of that service, on the networks that the two share.

    An alias applies to the whole network, so one that would resolve to two services is left out.
    """
    services_by_alias: dict[tuple[str, str], set[str]] = defaultdict(set)
    for name, references in uses.items():
        for network, use in references.items():
            for alias in (*use.aliases, *use.ready_aliases):
                services_by_alias[network, alias].add(name)
    links = []
    for name, service in services.items():
        for link in _links(service, warnings):
            target, _, alias = link.text.partition(":")
            shared = [network for network in uses[name] if network in uses.get(target, ()) and network not in BUILT_IN]
            links.append((service, link, target, alias or target, shared))
            for network in shared:
                services_by_alias[network, alias or target].add(target)
    added: dict[tuple[str, str], list[str]] = defaultdict(list)
    for service, link, target, alias, shared in links:
        if not shared:
            reason = f"{target} is not a service in this file that shares a network with this one"
        elif alias != target and any(alias_problems([alias])):
            reason = f'"{alias}" is not a valid DNS name'
        elif alias != target and any(len(services_by_alias[network, alias]) > 1 for network in shared):
            reason = f"{alias} would resolve to several services on one network"
        else:
            for network in shared:
                added[target, network].append(alias)
            continue
        warnings.ignore(link.location, f"{link.text} in {service.name('links')}", reason)
    for (target, network), aliases in added.items():
        uses[target][network] = _with_aliases(uses[target][network], *aliases)


def _links(service: Section, warnings: Warnings) -> list[Scalar]:
    node = service.get("links")
    items = node.items if isinstance(node, Sequence) else ()
    links = [item for item in items if isinstance(item, Scalar)]
    if node is not None and (not isinstance(node, Sequence) or len(links) < len(items)):
        warnings.ignore(node.location, service.name("links"), "expected a list of SERVICE[:NAME]")
        return []
    return links
