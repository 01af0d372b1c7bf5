"""Compose a project's files into one tree: variables, `include`, `extends`, and merging.

The order is that of compose-go's loader. Each document is interpolated, gets what it includes, has its `extends`
resolved, and is then merged into the documents before it.
"""

import posixpath
from collections.abc import Iterator, Mapping
from functools import partial
from typing import NamedTuple

from pyswarm.cli.compose.conventions.env_files import with_own_environment
from pyswarm.cli.compose.conventions.merging import (
    Document,
    apply_tags,
    canonical,
    merge_documents,
    merge_services,
    removals_below,
)
from pyswarm.cli.compose.conventions.paths import is_remote, joined, rebased
from pyswarm.cli.compose.conventions.sources import NESTING_MAX, Sources
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.dot_env import Variables, parse_dot_env_exactly
from pyswarm.cli.compose.interpolation import Interpolation
from pyswarm.cli.compose.known_keys import KnownKeys
from pyswarm.cli.compose.loader.documents import parse_project_file
from pyswarm.cli.compose.reader import Section, did_you_mean
from pyswarm.cli.compose.trees import (
    content_of,
    map_at,
    services_of,
    table_node,
    text_node,
    with_entries,
    with_services,
    without_keys,
)

_MOUNT_OVERRIDES = "x-pyswarm"
"""A table whose keys are paths; cli/library/projects/mounts reads it."""
_INCLUDE = KnownKeys(frozenset({"path", "project_directory", "env_file"}))
_EXTENDS = KnownKeys(frozenset({"service", "file"}))
_RESOURCES = ("services", "networks", "volumes", "secrets", "configs", "models", "jobs")


class ComposeFile(NamedTuple):
    """A parsed file. `path` is relative to the project directory."""

    path: str
    documents: tuple[Document, ...]


class _Scope(NamedTuple):
    """The project or an included one. `including` has the files whose `include` is being resolved, outermost first."""

    directory: str
    environment: Mapping[str, str]
    including: tuple[str, ...] = ()


def parse_file(path: str, display_name: str, text: str) -> ComposeFile:
    """Raises InvalidStackFile."""
    tables, tags = parse_project_file(text, display_name)
    return ComposeFile(path, tuple(apply_tags(table, tags) for table in tables))


def compose_files(files: list[ComposeFile], environment: Mapping[str, str], sources: Sources) -> Table:
    """Return the files as one tree without `include` and `extends`. Raises InvalidStackFile."""
    return _compose(files, _Scope(".", environment), sources)


def _compose(files: list[ComposeFile], scope: _Scope, sources: Sources) -> Table:
    tree = Table({}, {}, FilePosition(sources.files.display_name(files[0].path), 1, 1))
    for file in files:
        for document in file.documents:
            document = _prepared(document, scope, sources)
            document = _with_includes(document, scope._replace(including=(*scope.including, file.path)), sources)
            tree = merge_documents(tree, _Extends(scope, sources).resolve(file.path, document))
            sources.count(tree, document.tree.location)
    return tree


def _prepared(document: Document, scope: _Scope, sources: Sources) -> Document:
    """Return a document with its variables replaced, in canonical form, and with paths from the project directory."""
    interpolation = Interpolation(scope.environment, is_exact=True)
    # Other top-level extension fields only hold anchors, whose aliases are interpolated where they are used.
    unused = {key for key in document.tree.entries if key[:2] == "x-" and key != _MOUNT_OVERRIDES}
    tree = interpolation.tree(without_keys(document.tree, unused))
    assert isinstance(tree, Table)
    interpolation.check_required()
    interpolation.warn(sources.warnings)
    sources.count(tree, tree.location)
    if scope.directory != "." and isinstance(overrides := tree.entries.get(_MOUNT_OVERRIDES), Table):
        entries = {joined(scope.directory, path): kind for path, kind in overrides.entries.items()}
        tree = with_entries(tree, {_MOUNT_OVERRIDES: table_node(entries, overrides.location)})
    return Document(rebased(canonical(tree), scope.directory), document.removals)


def _read_file(path: str, key: str, location: FilePosition, sources: Sources) -> ComposeFile:
    if is_remote(path):
        remedy = "Put a copy into the project, for example as a Git submodule, and give its path."
        raise failure(location, f"{key}: {path} is not a local file, and remote files are not fetched", remedy)
    text = sources.read(path, key, location)
    return parse_file(sources.files.relative(path), sources.files.display_name(path), text)


def _check_chain(key: str, chain: list[str], location: FilePosition) -> None:
    """Refuse a chain of references whose last member has occurred before, or that is too long."""
    if chain[-1] in chain[:-1]:
        cycle = " -> ".join(chain[chain.index(chain[-1]) :])
        raise failure(location, f"{key} forms a cycle: {cycle}", "Remove one of these references.")
    if len(chain) > NESTING_MAX:
        raise failure(location, f"{key} is nested deeper than {NESTING_MAX} levels", "Shorten the chain.")


# -- include


def _with_includes(document: Document, scope: _Scope, sources: Sources) -> Document:
    """Add the included resources. The including file may override them, as if it were an override file."""
    top = Section(document.tree, "")
    if "include" not in top.table.entries:
        return document
    included: dict[str, dict[str, Node]] = {kind: {} for kind in (*_RESOURCES, _MOUNT_OVERRIDES)}
    for item in top.items("include"):
        entry = item if isinstance(item, Table) else table_node({"path": item}, item.location)
        project = Section(_included_project(Section(entry, "include"), scope, sources), "")
        for kind, resources in included.items():
            for name, node in project.section(kind).table.entries.items():
                earlier = resources.get(name)
                resources[name] = node if earlier is None else _resolve_conflict(kind, name, earlier, node, sources)
    tables = {
        kind: table_node(resources, next(iter(resources.values())).location)
        for kind, resources in included.items()
        if resources
    }
    own = document._replace(tree=without_keys(top.table, {"include"}))
    return document._replace(tree=merge_documents(table_node(tables, top.location), own))


def _resolve_conflict(kind: str, name: str, earlier: Node, later: Node, sources: Sources) -> Node:
    """Merge two included definitions of one name. As in Compose, the earlier one wins."""
    if content_of(earlier) == content_of(later) or not isinstance(later, Table):
        return earlier
    if not isinstance(earlier, Table):
        return later
    predicate = "is defined in two included files: they are merged, and the earlier one wins"
    sources.warnings.add(later.location, f"{kind}.{name}", predicate)
    return merge_services(later, earlier, {})


def _included_project(entry: Section, scope: _Scope, sources: Sources) -> Table:
    entry.check_keys(_INCLUDE, sources.warnings)
    files = []
    for path, location in _paths(entry, "path", scope):
        files.append(_read_file(path, "include", location, sources))
        _check_chain("include", [*scope.including, files[-1].path], location)
    if not files:
        raise failure(entry.location, "include has no path", "Write path: FILE.")
    own_directory = joined(scope.directory, entry.text("project_directory")) or posixpath.dirname(files[0].path)
    directory = sources.files.relative(own_directory or ".")
    env_files = list(_paths(entry, "env_file", scope))
    if not env_files and sources.files.is_file(default := joined(directory, ".env")):
        env_files = [(default, entry.location)]
    values: dict[str, str] = {}
    for path, location in env_files:
        name, text = sources.files.display_name(path), sources.read(path, "include.env_file", location)
        values |= parse_dot_env_exactly(name, text, Variables(values, scope.environment), sources.warnings)
    own_values = {name: value for name, value in values.items() if name not in scope.environment}
    tree = _compose(files, _Scope(directory, Variables(own_values, scope.environment), scope.including), sources)
    return with_own_environment(map_at(tree, "services.*.build", partial(_with_context, directory)), own_values)


def _paths(entry: Section, key: str, scope: _Scope) -> Iterator[tuple[str, FilePosition]]:
    if (node := entry.get(key)) is None:
        return
    for item in node.items if isinstance(node, Sequence) else (node,):
        yield joined(scope.directory, entry.text_of(key, item)), item.location


def _with_context(directory: str, build: Node) -> Node:
    if not isinstance(build, Table) or not Section(build, "").is_blank("context"):
        return build
    return with_entries(build, {"context": text_node(joined(directory, "."), build.location)})


# -- extends


class _ServiceFile(NamedTuple):
    """A document whose services may be extended. Its `extends.file` paths start at `directory`."""

    path: str
    directory: str
    document: Document
    services: Mapping[str, Section]


class _Extends:
    """Resolves the `extends` of one document. Each other file is read once, and each service is resolved once."""

    def __init__(self, scope: _Scope, sources: Sources) -> None:
        self._scope = scope
        self._sources = sources
        self._files: dict[str, _ServiceFile] = {}
        self._resolved: dict[tuple[str, str, str], Table] = {}

    def resolve(self, path: str, document: Document) -> Document:
        file = _ServiceFile(path, self._scope.directory, document, services_of(document.tree))
        services = {name: self._service(file, name, []) for name in file.services}
        return document._replace(tree=with_services(document.tree, services))

    def _service(self, file: _ServiceFile, name: str, chain: list[str]) -> Table:
        service = file.services[name]
        node = service.get("extends")
        if node is None:
            return service.table
        if (key := (file.path, file.directory, name)) not in self._resolved:
            chain = [*chain, f"{name} in {file.path}"]
            _check_chain(service.name("extends"), chain, node.location)
            base = self._service(*self._base(file, service, node), chain)
            self._sources.count(base, node.location)
            removals = removals_below(file.document.removals, "services", name)
            self._resolved[key] = merge_services(base, without_keys(service.table, {"extends"}), removals)
        return self._resolved[key]

    def _base(self, file: _ServiceFile, service: Section, node: Node) -> tuple[_ServiceFile, str]:
        """Return the file and the name of the service that `service` extends."""
        extends = (
            Section(table_node({"service": node}, node.location), service.name("extends"))
            if isinstance(node, Scalar)
            else service.section("extends")
        )
        extends.check_keys(_EXTENDS, self._sources.warnings)
        if not (name := extends.text("service")):
            raise failure(node.location, f"{extends.path} has no service", "Write service: NAME.")
        if path := extends.text("file"):
            file = self._file(joined(file.directory, path), extends.name("file"), extends.table.keys["file"])
        if name not in file.services:
            message = f"{extends.path}: {self._sources.files.display_name(file.path)} has no service {name}"
            remedy = did_you_mean(name, file.services) if file.services else "Check that it is the right file."
            raise failure(node.location, message, remedy)
        return file, name

    def _file(self, path: str, key: str, location: FilePosition) -> _ServiceFile:
        if path not in self._files:
            file = _read_file(path, key, location, self._sources)
            scope = self._scope._replace(directory=posixpath.dirname(file.path) or ".")
            merged = Document(Table({}, {}, location), {})
            for document in file.documents:
                prepared = _prepared(document, scope, self._sources)
                merged = prepared._replace(tree=merge_documents(merged.tree, prepared))
                self._sources.count(merged.tree, location)
            self._files[path] = _ServiceFile(file.path, scope.directory, merged, services_of(merged.tree))
        return self._files[path]
