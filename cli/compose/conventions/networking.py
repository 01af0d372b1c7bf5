"""Give a project's networks, DNS names and ports the meaning that they have under Compose (pure).

Shared network namespaces are in shared_namespaces.py, ports in ports.py, and `ipv4_address` in ../fixed_addresses.py.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import (
    ContainerPlace,
    sidecar_places,
    with_dependencies,
    with_sidecars,
)
from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.fixed_addresses import with_fixed_addresses
from pyswarm.cli.compose.networks import BRIDGE_OPTIONS, DEFAULT, DeclaredNetwork, declared_networks
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.routes import is_route
from pyswarm.cli.compose.service_networks import IMPLIED_KEY
from pyswarm.cli.compose.trees import with_entries, without_keys
from pyswarm.common.validation.network_attachments import alias_problems
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, HOST, NONE

__all__ = ["ContainerPlace", "sidecar_places", "with_compose_networking"]

_ORDER_KEYS: Final = ("priority", "gw_priority")
"""They choose among a container's gateways, and a task has only one."""


def with_compose_networking(project: Project) -> Project:
    """Return the project in terms that the stack file parser knows. Raises InvalidStackFile."""
    warnings, top = Warnings(), Section(project.tree, "")
    places = sidecar_places(project)
    names = _dns_names(project, places)
    services = Section(with_sidecars(project, places, warnings), "services")
    linked = {name for key in services.table.entries for pair in _links(services, key) for name in pair}
    sections = {}
    for key in services.table.entries:
        service = _with_network_mode(services.section(key), is_linked=key in linked)
        sections[key] = Section(_with_link_dependencies(service.table, services, key), service.path)
    declared = declared_networks(top, stack=project.name, warnings=Warnings())
    uses = {key: _network_uses(service) for key, service in sections.items()}
    tables = {}
    for key, service in sections.items():
        unnamed = _networks_without_names(key, uses, declared) if project.name != project.default_name else ()
        options = {network: use.table for network, use in uses[key].items()}
        for network, use in uses[key].items():
            if network in unnamed:
                options[network] = without_keys(use.table, ["aliases"])
            elif network in declared and declared[network].name not in BUILT_IN:
                options[network] = _with_aliases(use, names[key], f"{project.name}-{key}-", service)
        tables[key] = _with_networks(without_keys(service.table, ["container_name"]), options)
    changes: dict[str, Node] = {"services": with_entries(services.table, tables)}
    if isinstance(top.get("networks"), Table):
        networks = top.section("networks")
        overlays = {key: _as_overlay(networks.section(key)) for key in networks.table.entries}
        changes["networks"] = with_entries(networks.table, overlays)
    tree = with_fixed_addresses(with_entries(project.tree, changes), project.name)
    return replace(project, tree=tree, warnings=(*project.warnings, *warnings.lines()))


def _dns_names(project: Project, places: Mapping[str, ContainerPlace]) -> dict[str, list[str]]:
    """Return the names that Compose gives to the first container of each service, and those of its sidecars."""
    services = Section(project.tree, "").section("services")
    names: dict[str, list[str]] = {key: [] for key in services.table.entries}
    for key in services.table.entries:
        container_name = services.section(key).text("container_name")
        if key in places:
            names[places[key].service] += [key, container_name]
        else:
            names[key].append(container_name)
    return {
        key: [name for name in aliases if name and not any(alias_problems([name]))] for key, aliases in names.items()
    }


def _links(services: Section, key: str) -> Iterator[tuple[str, str]]:
    """Yield the service and the target of each of its links. The parser reports those that are invalid."""
    links = services.section(key).get("links")
    for link in links.items if isinstance(links, Sequence) else ():
        if isinstance(link, Scalar) and (target := link.text.partition(":")[0]) in services.table.entries:
            yield key, target


def _with_link_dependencies(table: Table, services: Section, key: str) -> Table:
    """As in Compose, a link is also a dependency."""
    dependencies = services.section(key).options_by_name("depends_on")
    targets = [target for _, target in _links(services, key) if target != key and target not in dependencies]
    if not targets:
        return table
    started = Section(Table({}, {}, table.keys["links"]), "")
    return with_dependencies(table, dependencies | dict.fromkeys(targets, started))


def _with_network_mode(service: Section, *, is_linked: bool) -> Section:
    mode, table = service.text("network_mode"), service.table
    if mode in (BRIDGE, DEFAULT) and is_linked:
        # Docker's default bridge resolves links, which needs a network with DNS here.
        table = without_keys(table, ["network_mode"])
    elif mode == DEFAULT:
        table = with_entries(table, {"network_mode": Scalar(BRIDGE, table.entries["network_mode"].location)})
    elif mode in (HOST, NONE) and service.items("ports"):
        # Docker discards them too.
        routes = tuple(filter(is_route, service.items("ports")))
        table = with_entries(table, {"ports": Sequence(routes, table.entries["ports"].location)})
    return Section(table, service.path)


def _network_uses(service: Section) -> dict[str, Section]:
    """Return a service's options for each of its networks, in either syntax."""
    uses = service.options_by_name("networks")
    if uses or service.text("network_mode"):
        return uses
    return {DEFAULT: Section(Table({}, {}, service.location), service.name("networks"))}


def _networks_without_names(
    key: str, uses: Mapping[str, Collection[str]], declared: Mapping[str, DeclaredNetwork]
) -> set[str]:
    """Return the external networks on which a preview's service gets no aliases, as they are the main project's too.

    It keeps them where another of the preview's services has no other way to reach it: that one would otherwise find
    only the main project's service.
    """
    external = {network for network in uses[key] if network in declared and declared[network].is_external}
    shared = (set(uses[key]).intersection(networks) for other, networks in uses.items() if other != key)
    return external.difference(*(networks for networks in shared if networks <= external))


def _with_aliases(use: Section, names: list[str], prefix: str, service: Section) -> Table:
    """Add `names`, and Compose's name for each container: `prefix` and its number."""
    is_scaled = service.section("deploy").integer("replicas", service.integer("scale", 1)) > 1
    numbered = [] if any(alias_problems([f"{prefix}1"])) else [prefix + ("{{.Task.Slot}}" if is_scaled else "1")]
    taken = {name.lower() for kind in ("aliases", "ready_aliases", "task_aliases") for name in use.texts(kind)}
    additions = {"aliases": names, "task_aliases": numbered} if is_scaled else {"aliases": [*names, *numbered]}
    lists: dict[str, Node] = {}
    for kind, aliases in additions.items():
        scalars = (Scalar(name, use.location, is_plain=False) for name in aliases if name.lower() not in taken)
        lists[kind] = Sequence((*use.items(kind), *scalars), use.location)
    return with_entries(use.table, lists)


def _with_networks(service: Table, uses: Mapping[str, Table]) -> Table:
    if not uses:
        return service
    tables = {key: without_keys(use, _ORDER_KEYS) for key, use in uses.items()}
    keys = {key: use.location for key, use in uses.items()}
    if "networks" not in service.entries:
        service = with_entries(service, {IMPLIED_KEY: Scalar("true", service.location)})
    return with_entries(service, {"networks": Table(tables, keys, service.keys.get("networks", service.location))})


def _as_overlay(network: Section) -> Table:
    """Compose's default driver becomes the cluster's, and the name of its bridge has no use."""
    table = without_keys(network.table, ["driver"]) if network.text("driver") == BRIDGE else network.table
    if not isinstance(options := network.get("driver_opts"), Table):
        return table
    return with_entries(table, {"driver_opts": without_keys(options, [f"{BRIDGE_OPTIONS}name"])})
