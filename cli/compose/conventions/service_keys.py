"""Rewrite the keys that mean something else under Compose than in a stack file, and drop those that do not matter."""

from ipaddress import ip_network

from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.conventions.command_lines import with_commands_split
from pyswarm.cli.compose.conventions.pull_policy import pull_policy_of
from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import TRUE, Section
from pyswarm.cli.compose.trees import map_at, nodes_at, text_at, text_node, with_entries, without_keys
from pyswarm.common.rules.node_support.windows import split_short_mount
from pyswarm.common.template.placeholders import escape_placeholders, fields_used, has_placeholder

_HARMLESS_KEYS = frozenset(
    {"attach", "develop"}  # for other commands of Compose
    | {"expose"}  # only Docker's API shows it (cli/library/projects/container_labels.py)
    | {"cpu_count", "cpu_percent"}  # Docker ignores them on Linux
    | {"pull_policy", "pull_refresh_after"}  # `up` reads the policy from the project
)
_HARMLESS_MOUNT_OPTIONS = frozenset({"z", "Z", "cached", "delegated", "consistent"})
_SELINUX_OFF = frozenset({"label:disable", "label=disable"})
_OWN_PLACEHOLDERS = (".Service.", ".Task.", ".Node.")

_SERVICE_PATHS = ("services.*", "services.*.sidecars.*", "services.*.pre_start.*")
_USES = {
    "secrets": ("secrets.*", "secrets.*.source", "environment.*.secret", "ports.*.certificate", "ports.*.basic_auth"),
    "configs": ("configs.*", "configs.*.source"),
}


def as_stack_tree(top: Table, warnings: Warnings) -> Table:
    """Return a tree for which the stack file parser gives Compose's result. Raises InvalidStackFile."""
    top = map_container_tables(without_keys(top, {"name"}), lambda container: _container(container, warnings))
    top = map_at(top, "networks.*", _without_unused_ipv6)
    for kind, paths in _USES.items():
        # Compose reads only those that a service uses. A build's secrets must not be stored in the cluster.
        used = {
            text_at(node) for owner in _SERVICE_PATHS for path in paths for node in nodes_at(top, f"{owner}.{path}")
        }
        if isinstance(declared := top.entries.get(kind), Table):
            top = with_entries(top, {kind: without_keys(declared, declared.entries.keys() - used)})
    return top


def _container(container: Section, warnings: Warnings) -> Table:
    pull_policy_of(container)  # validates it
    table = without_keys(with_commands_split(container, warnings), _HARMLESS_KEYS)
    table = _with_runtime(Section(table, container.path))
    if container.get("annotations") is not None:
        container.ignore("annotations", "the runtime reads none", warnings)
        table = without_keys(table, {"annotations"})
    table = map_at(table, "environment.*", _literal)
    table = map_at(table, "volumes.*", _without_harmless_options)
    table = map_at(table, "security_opt", _without_selinux_off)
    table = map_at(table, "ports.*", lambda port: _without(port, "app_protocol"))
    # Compose restarts dependents because a new container has a new address. A service keeps its virtual IP.
    return map_at(table, "depends_on.*", lambda dependency: _without(dependency, "restart"))


def _without(node: Node, key: str) -> Node:
    return without_keys(node, {key}) if isinstance(node, Table) else node


def _with_runtime(container: Section) -> Table:
    """Turn NVIDIA's runtime into a request for GPUs, and refuse a runtime that does not run Linux containers."""
    runtime = container.text("runtime")
    table = without_keys(container.table, {"runtime"})
    if runtime in ("", "runc", "crun", "io.containerd.runc.v2"):
        return table
    location = container.table.keys["runtime"]
    if runtime != "nvidia":
        message = f"{container.name('runtime')}: nodes run ordinary Linux containers, and do not have {runtime}"
        raise failure(location, message, "Remove it if the image is for Linux and may run without that runtime.")
    if container.get("gpus") or any(nodes_at(table, "deploy.resources.reservations.devices.*")):
        return table
    return with_entries(table, {"gpus": text_node("all", location)})


def _literal(value: Node) -> Node:
    """Escape `{{…}}` that is meant for the program, such as a log format, but keep `{{.Task.Slot}}` and the like."""
    if not isinstance(value, Scalar) or not has_placeholder(value.text):
        return value
    fields = fields_used(value.text)
    is_own = bool(fields) and all(field.startswith(_OWN_PLACEHOLDERS) for field in fields)
    return value if is_own else replace(value, text=escape_placeholders(value.text))


def _without_harmless_options(mount: Node) -> Node:
    """Drop the options for SELinux and Docker Desktop."""
    if isinstance(mount, Table):
        return map_at(without_keys(mount, {"consistency"}), "bind", lambda bind: _without(bind, "selinux"))
    if not isinstance(mount, Scalar) or len(parts := split_short_mount(mount.text)) != 3:
        return mount
    options = ",".join(option for option in parts[2].split(",") if option and option not in _HARMLESS_MOUNT_OPTIONS)
    return replace(mount, text=":".join((*parts[:2], options) if options else parts[:2]))


def _without_selinux_off(options: Node) -> Node:
    if not isinstance(options, Sequence):
        return options
    return replace(options, items=tuple(item for item in options.items if text_at(item) not in _SELINUX_OFF))


def _without_unused_ipv6(network: Node) -> Node:
    """Docker ignores IPv6 subnets unless IPv6 is enabled, so projects switch them off with `enable_ipv6` alone."""
    if not isinstance(network, Table) or text_at(network, "enable_ipv6").lower() in TRUE:
        return network

    def ipv4_only(config: Node) -> Node:
        if not isinstance(config, Sequence):
            return config
        return replace(config, items=tuple(item for item in config.items if not _is_ipv6(text_at(item, "subnet"))))

    return map_at(network, "ipam.config", ipv4_only)


def _is_ipv6(subnet: str) -> bool:
    try:
        return ip_network(subnet, strict=False).version == 6
    except ValueError:
        return False  # the parser reports it
