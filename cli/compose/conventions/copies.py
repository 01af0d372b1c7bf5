"""Keep a preview, or a scoped user's deployment, to volumes, networks, secrets and configs of its own stack (pure).

A preview is a project that is deployed under another name than its own.
cli/library/projects/previews.py gives it free ports.
"""

from collections.abc import Callable, Collection, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Table, failure
from pyswarm.cli.compose.external import is_external, name_in_cluster
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import map_at, nodes_at, scalars_in, text_at, with_entries, without_keys
from pyswarm.proto.model.networks import BUILT_IN, HOST
from pyswarm.proto.model.users import UserSpec

_KINDS: Final = ("volumes", "networks", "secrets", "configs")
_ADDRESS_KEYS: Final = ("ipv4_address", "ipv6_address")
_VARIABLE: Final = "${COMPOSE_PROJECT_NAME}"

NamesInUse = Collection[tuple[str, str]]
"""The kind, such as "volumes" or "subnets", and the name of each object that a stack already uses."""


def is_preview(project: Project) -> bool:
    return project.name != project.default_name


def has_names_or_subnets(project: Project) -> bool:
    """Whether `within_scope` may change the project."""
    entries = (entry for kind in _KINDS for _, entry in _entries(Section(project.tree, ""), kind))
    return any((entry.text("name") or entry.get("ipam")) and not is_external(entry) for entry in entries)


def as_preview(project: Project, in_use: NamesInUse = (), *, is_isolated: bool = False) -> Project:
    """Return a preview without the names and subnets that the main project has too; any other project unchanged.

    A name in `in_use` stays, so that a stack never leaves its data behind. The managers keep a preview that
    `is_isolated` from what it would otherwise share. Raises InvalidStackFile.
    """
    if not is_preview(project):
        return project
    warnings, top = Warnings(), Section(project.tree, "")
    if not is_isolated:
        _check_devices(top, project.name, in_use)
        for location, subject in _shared_objects(top, project.name, project.directory):
            warnings.add(location, subject, f"is shared with {project.default_name}: this preview uses the same one")
    tree = _with_own_names(project, lambda kind, name, _: (kind, name) not in in_use)
    tree = _without_subnets(tree, in_use, "the main project has that subnet", warnings)
    return replace(project, tree=tree, warnings=(*project.warnings, *warnings.lines()))


def within_scope(project: Project, user: UserSpec | None, in_use: NamesInUse) -> Project:
    """Replace the names that `user` may not create by the stack's own, and leave subnets to the managers.

    A stack that already uses the replacement keeps it, whoever deploys: an admin's deploy must find the same volumes.
    Raises InvalidStackFile.
    """
    warnings, tree = Warnings(), project.tree
    if user is not None and user.is_scoped:
        tree = _with_shared_networks_external(tree, user)
        tree = _without_subnets(tree, in_use, "your user is limited to stacks, and may not choose a subnet", warnings)

    def should_rename(kind: str, name: str, own_name: str) -> bool:
        is_forbidden = user is not None and user.is_scoped and not _is_in_scope(name, user)
        if (kind, name) in in_use or not (is_forbidden or (kind, own_name) in in_use):
            return False
        subject = f"{kind.removesuffix('s')} {name} is named {own_name}"
        warnings.add(project.tree.keys[kind], subject, "in the cluster, since a stack's users are limited to its names")
        return True

    tree = _with_own_names(replace(project, tree=tree), should_rename)
    return replace(project, tree=tree, warnings=(*project.warnings, *warnings.lines()))


def _is_in_scope(name: str, user: UserSpec) -> bool:
    """The managers decide (manager/api/access/scope.py); this only predicts their answer."""
    return any(
        name.startswith(stack[:-1]) and "_" in name[len(stack) - 1 :]
        if stack.endswith("*")
        else name.startswith(f"{stack}_")
        for stack in user.stacks
    )


def _with_shared_networks_external(tree: Table, user: UserSpec) -> Table:
    """A network that an admin has shared with the user exists already."""
    shared = {name.casefold() for name in user.networks}
    changes: dict[str, Node] = {
        key: with_entries(
            without_keys(entry.table, entry.table.entries.keys() - {"name"}),
            {"external": Scalar("true", entry.location)},
        )
        for key, entry in _entries(Section(tree, ""), "networks")
        if not is_external(entry) and entry.text("name").casefold() in shared
    }
    return _with_changed_entries(tree, "networks", changes)


def _with_own_names(project: Project, should_rename: Callable[[str, str, str], bool]) -> Table:
    """Rename to STACK_KEY where `should_rename(kind, name, new name)`. Keys that name one object still do."""
    tree, prefix = project.tree, f"{project.name}_"
    for kind in _KINDS:
        entries = [(key, entry) for key, entry in _entries(Section(tree, ""), kind) if not is_external(entry)]
        own_names = {f"{project.default_name}_{key}": prefix + key for key, entry in entries if not entry.text("name")}
        changes: dict[str, Node] = {}
        for key, entry in entries:
            if (name := entry.text("name")) and not name.startswith(prefix):
                own_name = own_names.setdefault(name, prefix + (name if "{{" in name else key))
                if should_rename(kind, name, own_name):
                    changes[key] = with_entries(entry.table, {"name": Scalar(own_name, entry.table.keys["name"])})
        tree = _with_changed_entries(tree, kind, changes)
    return tree


def _without_subnets(tree: Table, in_use: NamesInUse, reason: str, warnings: Warnings) -> Table:
    """Let the managers choose the subnets that the stack does not have yet. Fixed addresses in them are dropped too."""
    changes: dict[str, Node] = {}
    for key, entry in _entries(Section(tree, ""), "networks"):
        subnets = [text_at(node) for node in nodes_at(entry.table, "ipam.config.*.subnet")]
        if subnets and not is_external(entry) and not any(("subnets", subnet) in in_use for subnet in subnets):
            entry.ignore("ipam", f"{reason}, so the cluster chooses the addresses", warnings)
            changes[key] = without_keys(entry.table, ["ipam"])
    if not changes:
        return tree

    for _, service in _entries(Section(tree, ""), "services"):
        for key, use in _entries(service, "networks"):
            for name in _ADDRESS_KEYS:
                if key in changes and use.get(name) is not None:
                    use.ignore(name, f"{reason}. Reach the service by its name", warnings)

    def without_addresses(uses: Node) -> Node:
        if not isinstance(uses, Table):
            return uses
        tables = {key: use for key, use in uses.entries.items() if key in changes and isinstance(use, Table)}
        addresses.extend(text_at(use, name) for use in tables.values() for name in _ADDRESS_KEYS)
        return with_entries(uses, {key: without_keys(use, _ADDRESS_KEYS) for key, use in tables.items()})

    addresses: list[str] = []
    tree = map_at(_with_changed_entries(tree, "networks", changes), "services.*.networks", without_addresses)
    for address in filter(None, addresses):
        if scalar := next(
            (item for item in scalars_in(tree.entries["services"]) if _mentions(item.text, address)), None
        ):
            message = f"the fixed address {address} is used here, but no service can have it: {reason}"
            raise failure(scalar.location, message, "Use the name of that service instead of its address.")
    return tree


def _check_devices(top: Section, stack: str, in_use: NamesInUse) -> None:
    """A volume with a `device` has the same content under any name."""
    for key, entry in _entries(top, "volumes"):
        options = {name: (value or "", location) for name, value, location in entry.pairs("driver_opts")}
        device, location = options.get("device", ("", entry.location))
        is_temporary = options.get("type", ("",))[0] == "tmpfs"
        is_read_only = "ro" in options.get("o", ("",))[0].split(",")
        is_deployed = ("volumes", entry.text("name") or f"{stack}_{key}") in in_use
        if device and not _mentions(device, stack) and not (is_temporary or is_read_only or is_deployed):
            raise failure(
                location,
                f"{entry.path}: preview {stack} would write to {device}, which holds the main project's data",
                f"Give the preview another device in an override file (-f), such as one with {_VARIABLE} in its path. "
                "Do not change the main project's device.",
            )


def _shared_objects(top: Section, stack: str, directory: str) -> Iterator[tuple[FilePosition, str]]:
    for kind in _KINDS:
        for key, entry in _entries(top, kind):
            name = name_in_cluster(entry, key=key, stack=stack)
            if is_external(entry) and not _mentions(name, stack) and name not in BUILT_IN:
                yield entry.location, f"external {kind.removesuffix('s')} {name}"
    for _, service in _entries(top, "services"):
        if service.text("network_mode") == HOST:
            yield service.table.keys["network_mode"], "the nodes' own network"
        for mount in service.items("volumes"):
            path = _writable_node_path(mount)
            # A path in the project's directory becomes a volume of the preview, as `./data` does.
            if path and not _mentions(path, stack) and not f"{path}/".startswith(f"{directory}/"):
                yield mount.location, f"the nodes' path {path}"


def _mentions(text: str, word: str) -> bool:
    """A stack's name is a word in a name or path where the file has ${COMPOSE_PROJECT_NAME}."""
    before, *others = text.split(word)
    for after in others:
        if not before[-1:].isalnum() and not after[:1].isalnum():
            return True
        before = after or word
    return False


def _writable_node_path(mount: Node) -> str:
    if isinstance(mount, Table):
        section = Section(mount, "volumes")
        source, is_read_only = section.text("source"), section.flag("read_only")
    else:
        source, *rest = mount.text.split(":") if isinstance(mount, Scalar) else ("",)
        is_read_only = not rest or "ro" in rest[-1].split(",")
    return source if source.startswith("/") and not is_read_only else ""


def _entries(top: Section, kind: str) -> list[tuple[str, Section]]:
    if not isinstance(top.get(kind), Table):
        return []
    section = top.section(kind)
    return [(key, section.section(key)) for key in section.table.entries]


def _with_changed_entries(tree: Table, kind: str, changes: dict[str, Node]) -> Table:
    if not changes:
        return tree
    return with_entries(tree, {kind: with_entries(Section(tree, "").section(kind).table, changes)})
