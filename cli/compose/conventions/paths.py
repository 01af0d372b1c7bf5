"""Make the relative paths of an included or extended file relative to the project directory."""

import posixpath
import re
from functools import partial

from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.document import Node, Scalar, Table
from pyswarm.cli.compose.trees import map_at, text_at
from pyswarm.common.rules.node_support.windows import is_windows_path, split_short_mount

_REMOTE = re.compile(r"[a-zA-Z][\w+.-]*://|git@|github\.com/|service:|target:")

_TOP_PATHS = ("secrets.*.file", "configs.*.file")
_CONTAINER_PATHS = (
    "build.context",
    "build.additional_contexts.*",
    "env_file.*",
    "env_file.*.path",
    "label_file.*",
    "develop.watch.*.path",
)


def is_remote(path: str) -> bool:
    """Whether a path is a URL, a Git repository or another service's image."""
    return _REMOTE.match(path) is not None


def joined(directory: str, path: str) -> str:
    """Return `path`, which is written relative to `directory`. A relative result starts with `.`, unlike a volume."""
    if not path or path.startswith(("/", "~")) or is_windows_path(path) or is_remote(path):
        return path
    result = posixpath.normpath(posixpath.join(directory, path))
    return result if result.partition("/")[0] in ("", ".", "..") or is_windows_path(result) else f"./{result}"


def rebased(top: Table, directory: str) -> Table:
    """Return a document whose paths start at `directory`. It must be in the form of `merging.canonical`."""
    if directory == ".":
        return top
    for path in _TOP_PATHS:
        top = map_at(top, path, partial(_path, directory))
    top = map_at(top, "volumes.*.driver_opts", partial(_bind_options, directory))
    return map_container_tables(top, lambda container: _container(directory, container.table))


def _container(directory: str, container: Table) -> Table:
    for path in _CONTAINER_PATHS:
        container = map_at(container, path, partial(_path, directory))
    return map_at(container, "volumes.*", partial(_mount, directory))


def _path(directory: str, node: Node) -> Node:
    # `gaps` are kept: an unset variable in a mount's source is still an error.
    return replace(node, text=joined(directory, node.text)) if isinstance(node, Scalar) else node


def _bind_options(directory: str, options: Node) -> Node:
    is_bind = isinstance(options, Table) and text_at(options, "o") == "bind"
    return map_at(options, "device", partial(_path, directory)) if is_bind and isinstance(options, Table) else options


def _mount(directory: str, mount: Node) -> Node:
    if isinstance(mount, Table):
        return map_at(mount, "source", partial(_path, directory)) if text_at(mount, "type") == "bind" else mount
    if not isinstance(mount, Scalar):
        return mount
    source, *rest = split_short_mount(mount.text)
    if not rest or not source.startswith("."):
        return mount
    new_source = joined(directory, source)
    gaps = tuple(0 if gap <= len(source) else gap + len(new_source) - len(source) for gap in mount.gaps)
    return replace(mount, text=":".join((new_source, *rest)), gaps=gaps)
