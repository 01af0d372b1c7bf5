"""Resolve `volumes_from`: give a service the mounts of another, and start it after that one."""

import re
from collections.abc import Container, Mapping

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.merging import mount_target
from pyswarm.cli.compose.conventions.sources import NESTING_MAX, Sources
from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.merge import as_table
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import (
    services_of,
    table_node,
    text_at,
    text_node,
    with_entries,
    with_services,
    without_keys,
)
from pyswarm.common.rules.node_support.windows import split_short_mount

_KEY = "volumes_from"


def with_volumes_from(top: Table, sources: Sources) -> Table:
    """Return the tree without `volumes_from`, whose services must exist. Raises InvalidStackFile."""
    services = services_of(top)
    if not any(_KEY in service.table.entries for service in services.values()):
        return top
    volumes = Section(top, "").section("volumes").table
    sharing = _Sharing(services, volumes.entries.keys(), sources)
    for name in services:
        sharing.resolve(name, ())
    return with_entries(with_services(top, sharing.resolved), {"volumes": with_entries(volumes, sharing.volumes)})


class _Sharing:
    """`resolved` has the services so far. `volumes` has a named volume for each anonymous one that is shared."""

    def __init__(self, services: Mapping[str, Section], declared_volumes: Container[str], sources: Sources) -> None:
        self._services = services
        self._declared_volumes = declared_volumes
        self._sources = sources
        self._containers = {text_at(service.table, "container_name"): name for name, service in services.items()}
        self.resolved: dict[str, Table] = {}
        self.volumes: dict[str, Node] = {}

    def resolve(self, name: str, chain: tuple[str, ...]) -> None:
        if name in self.resolved:
            return
        service, chain = self._services[name], (*chain, name)
        owners: dict[str, Node] = {}
        mounts: dict[str, Node] = {}
        for item in service.items(_KEY):
            owner, is_read_only = self._owner(service, item)
            if owner in chain or len(chain) >= NESTING_MAX:
                problem = "forms a cycle" if owner in chain else f"is nested deeper than {NESTING_MAX} levels"
                message = f"{service.name(_KEY)} {problem}: {' -> '.join((*chain, owner))}"
                raise failure(item.location, message, "Mount a named volume in these services instead.")
            self.resolve(owner, chain)
            shared = self._shared_mounts(owner)
            self._sources.count(Sequence(shared, item.location), item.location)
            if not shared:
                message = f"{service.name(_KEY)}: the file lists no volume of {owner}, so nothing would be shared"
                remedy = f"List the paths of its image's `VOLUME`s under the `volumes` of {owner}, as in `- /var/www`."
                raise failure(item.location, message, remedy)
            mounts |= {mount_target(mount): _read_only(mount) if is_read_only else mount for mount in shared}
            owners[owner] = table_node({}, item.location)
        table = _with_dependencies(without_keys(service.table, {_KEY}), owners)
        if mounts:
            mounts |= {mount_target(mount): mount for mount in service.items("volumes")}
            table = with_entries(table, {"volumes": Sequence(tuple(mounts.values()), service.table.keys[_KEY])})
        self.resolved[name] = table

    def _owner(self, service: Section, item: Node) -> tuple[str, bool]:
        """Return the service that an entry names, and whether its mounts are shared read-only."""
        text = service.text_of(_KEY, item)
        name, _, mode = text.removeprefix("container:").partition(":")
        if mode not in ("", "ro", "rw"):
            raise service.type_error(_KEY, item, "SERVICE, SERVICE:ro or SERVICE:rw")
        if text.startswith("container:"):
            if not name or name not in self._containers:
                message = f"{service.name(_KEY)}: the container {name} is not part of this project"
                raise failure(item.location, message, "Mount its volumes by name, with external: true.")
            name = self._containers[name]
        return name, mode == "ro"

    def _shared_mounts(self, owner: str) -> tuple[Node, ...]:
        """Return a service's mounts, after giving names to its anonymous volumes."""
        service = Section(self.resolved[owner], self._services[owner].path)
        mounts = tuple(self._named(owner, mount) for mount in service.items("volumes"))
        if mounts:
            self.resolved[owner] = with_entries(service.table, {"volumes": Sequence(mounts, service.location)})
        return tuple(mount for mount in mounts if text_at(mount, "type") != "tmpfs")

    def _named(self, owner: str, mount: Node) -> Node:
        is_short = isinstance(mount, Scalar) and len(split_short_mount(mount.text)) == 1
        if not is_short and (text_at(mount, "type") != "volume" or text_at(mount, "source")):
            return mount
        key = f"{owner}-{re.sub('[^a-zA-Z0-9_.]+', '-', mount_target(mount)).strip('-')}"
        if key in self.volumes or key in self._declared_volumes:
            message = f"the shared volume of {owner} at {mount_target(mount)} would be named {key}, like another volume"
            raise failure(mount.location, message, "Mount a named volume there.")
        self.volumes[key] = table_node({}, mount.location)
        if isinstance(mount, Table):
            return with_entries(mount, {"source": text_node(key, mount.location)})
        return text_node(f"{key}:{text_at(mount)}", mount.location)


def _read_only(mount: Node) -> Node:
    if isinstance(mount, Table):
        return with_entries(mount, {"read_only": Scalar("true", mount.location)})
    if not isinstance(mount, Scalar):
        return mount
    source, target, *rest = split_short_mount(mount.text)
    options = [option for option in ",".join(rest).split(",") if option not in ("", "ro", "rw")]
    return replace(mount, text=f"{source}:{target}:{','.join(('ro', *options))}")


def _with_dependencies(service: Table, dependencies: Mapping[str, Node]) -> Table:
    depends_on = as_table(service.entries.get("depends_on", table_node({}, service.location)))
    if not dependencies or not isinstance(depends_on, Table):
        return service
    return with_entries(service, {"depends_on": with_entries(depends_on, {**dependencies, **depends_on.entries})})
