"""Serialize a tree to YAML that parses back to the same tree, also in Docker.

Docker validates a file against a schema first: a replica count must be a number and a user a string, however they were
written here. A string such as `"22:22"` stays a string.
"""

from collections.abc import Callable, Iterator

import yaml

from pyswarm.cli.compose.dependencies import CONDITIONS_KEY, depends_on_as_list, has_conditions
from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table
from pyswarm.cli.compose.loader.comments import COMMANDS
from pyswarm.cli.compose.reader import FALSE, TRUE, is_boolean
from pyswarm.cli.compose.secrets_configs import is_octal_text
from pyswarm.common.values.units import parse_bytes
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import SWITCHES

_MAP, _LIST, _TEXT = (f"tag:yaml.org,2002:{name}" for name in ("map", "seq", "str"))
_RESOLVER = yaml.resolver.Resolver()

_SERVICE = "services.*"
_FILE_MODES = frozenset(f"{_SERVICE}.{key}.*.mode" for key in ("configs", "secrets"))
_NUMBERS_AND_FLAGS = frozenset(
    {f"{what}.*.external" for what in ("networks", "volumes", "secrets", "configs")}
    | {f"networks.*.{key}" for key in ("attachable", "internal")}
    | {f"{_SERVICE}.{key}" for key in ("init", "oom_score_adj", "privileged", "read_only", "stdin_open", "tty")}
    | _FILE_MODES
    | {f"{_SERVICE}.{check}.{key}" for check in ("healthcheck", "readiness") for key in ("disable", "retries")}
    | {f"{_SERVICE}.ports.*.{key}" for key in ("target", "published", "exact_path")}
    | {f"{_SERVICE}.ulimits.*{key}" for key in ("", ".hard", ".soft")}
    | {f"{_SERVICE}.volumes.*.{key}" for key in ("read_only", "volume.nocopy", "tmpfs.size")}
    | {f"{_SERVICE}.volumes.*.{key}" for key in ("tmpfs.mode", "bind.create_host_path")}
    | {f"{_SERVICE}.{key}" for key in ("cpu_shares", "mem_swappiness", "oom_kill_disable", "blkio_config.weight")}
    | {
        f"{_SERVICE}.deploy.{config}_config.{key}"
        for config in ("update", "rollback")
        for key in ("parallelism", "max_failure_ratio")
    }
    | {
        f"{_SERVICE}.deploy.{key}"
        for key in ("replicas", "max_concurrent", "restart_policy.max_attempts", "placement.max_replicas_per_node")
    }
    | {f"{_SERVICE}.{key}" for key in ("fs_group", *SWITCHES, "networks.*.port_map.*")}
    | {f"{_SERVICE}.{key}" for key in ("pids_limit", "scale", "per_replica", "inherit", "sidecar")}
    | {f"{_SERVICE}.volumes.*.{key}" for key in ("volume.create_subpath", "task.memory")}
    | {f"{_SERVICE}.deploy.autoscale.{key}" for key in ("min", "max")}
    | {
        f"{_SERVICE}.deploy.resources.{key}"
        for key in ("limits.pids", "reservations.generic_resources.*.discrete_resource_spec.value")
    }
)
_USER_NAMED_MAPPINGS = frozenset(
    {"services", "networks", "volumes", "secrets", "configs"}
    | {f"{_SERVICE}.{key}" for key in ("ulimits", "networks", "networks.*.port_map", "sidecars")}
    | {f"{_SERVICE}.{key}.headers" for key in ("healthcheck", "readiness")}
)
_PATH_ALIASES = {
    f"{_SERVICE}.pre_start.*": _SERVICE,
    f"{_SERVICE}.sidecars.*": _SERVICE,
    f"{_SERVICE}.resources": f"{_SERVICE}.deploy.resources",
}
"""Maps the paths of companions to those of services, because their keys have the same types."""
_UNTYPED = ("environment", "labels", "sysctls", "extra_hosts", "options", "driver_opts", "ports", "expose", "args")
"""Sections and lists whose entries may be texts or numbers."""
_REJECTED_BY_DOCKER = frozenset(
    {"name", "version", f"{_SERVICE}.attach", f"{_SERVICE}.develop"}
    | {f"{_SERVICE}.ports.*.{key}" for key in ("app_protocol", "host_ip", "name")}
)
"""Keys that have no effect here and that Docker rejects. With a `version`, Docker rejects all newer keys."""

_EntriesOf = Callable[[Table, str], Iterator[tuple[str, Node, str]]]


def serialize_tree(tree: Node, *, has_variables: bool, is_for_compose: bool = False) -> str:
    """Return the tree as YAML without aliases. Unless `has_variables`, dollar signs are literal and so are doubled.

    With `is_for_compose`, what `docker stack deploy` rejects stays as it is.
    """
    dollar = "$" if has_variables else "$$"
    text: str = yaml.serialize(
        _node(tree, dollar, _entries_for_compose if is_for_compose else _entries, ""),
        Dumper=yaml.SafeDumper,
        width=120,
        allow_unicode=True,
    )
    return text


def _node(tree: Node, dollar: str, entries_of: _EntriesOf, path: str, key: str = "") -> yaml.Node:
    """`path` leads to the node, with a star for each name that the author chose and each index in a list."""
    path = _PATH_ALIASES.get(path, path)
    if isinstance(tree, Scalar):
        scalar = _scalar(_normalized_text(tree, path).replace("$", dollar), is_plain=_is_plain(tree, path))
        if scalar.style and "#" in tree.text and key in COMMANDS:
            scalar.style = '"'  # in a block, lines that begin with # would be read as comments
        return scalar
    if isinstance(tree, Sequence):
        items = [_node(item, dollar, entries_of, f"{path}.*") for item in tree.items]
        return yaml.SequenceNode(_LIST, items, flow_style=False)
    entries = [
        (_scalar(name, is_plain=False), _node(value, dollar, entries_of, subpath, name))
        for name, value, subpath in entries_of(tree, path)
    ]
    return yaml.MappingNode(_MAP, entries, flow_style=False)


def _entries_for_compose(table: Table, path: str) -> Iterator[tuple[str, Node, str]]:
    """Yield (key, value, path)."""
    has_names = path in _USER_NAMED_MAPPINGS
    for key, value in table.entries.items():
        yield (
            key,
            value,
            "x" if not path and key.startswith("x-") else f"{path}.{'*' if has_names else key}".lstrip("."),
        )


def _entries(table: Table, path: str) -> Iterator[tuple[str, Node, str]]:
    """Yield (key, value, path), omitting empty non-string values where Docker requires a string."""
    has_names = path in _USER_NAMED_MAPPINGS
    is_checked = path.startswith("services.") and path.rpartition(".")[2] not in _UNTYPED
    for key, value, subpath in _entries_for_compose(table, path):
        is_omitted = is_checked and not has_names and isinstance(value, Scalar) and value.is_null
        if subpath == f"{_SERVICE}.depends_on" and has_conditions(value):
            yield CONDITIONS_KEY, value, "x"
        if not is_omitted and subpath not in _REJECTED_BY_DOCKER:
            yield key, depends_on_as_list(value) if subpath == f"{_SERVICE}.depends_on" else value, subpath


def _normalized_text(scalar: Scalar, path: str) -> str:
    if _is_boolean_text(scalar, path):
        return scalar.text.lower()
    if path not in _NUMBERS_AND_FLAGS or scalar.is_null:
        return scalar.text
    if path in _FILE_MODES and is_octal_text(scalar):
        return f"0{scalar.text.removeprefix('0')}"
    if path.endswith("tmpfs.size"):
        try:
            return str(parse_bytes(scalar.text))
        except InvalidArgument:
            return scalar.text  # a variable
    flag = scalar.text.lower()
    return "true" if flag in TRUE else "false" if flag in FALSE else scalar.text


def _is_boolean_text(scalar: Scalar, path: str) -> bool:
    """Whether a variable, label or option is written as a boolean, which Compose takes for text and Docker refuses."""
    return (
        is_boolean(scalar)
        and not path.startswith("x.")
        and any(part in _UNTYPED for part in path.split("."))
        and path not in _NUMBERS_AND_FLAGS
    )


def _is_plain(scalar: Scalar, path: str) -> bool:
    if path in _NUMBERS_AND_FLAGS:
        return "$" not in scalar.text
    is_untyped = not path.startswith("services.") or any(part in _UNTYPED for part in path.split("."))
    return scalar.is_plain and (is_untyped or scalar.is_null) and not _is_boolean_text(scalar, path)


def _scalar(text: str, *, is_plain: bool) -> yaml.ScalarNode:
    """Quote a string that YAML would read as another type. An unquoted value keeps its YAML type."""
    implicit_tag = _RESOLVER.resolve(yaml.ScalarNode, text, (True, False))  # type: ignore[no-untyped-call]
    # Unless it is escaped, YAML reads the character NEL as a newline.
    style = '"' if "\x85" in text else "|" if "\n" in text else None
    return yaml.ScalarNode(implicit_tag if is_plain else _TEXT, text, style=style)
