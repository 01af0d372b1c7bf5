"""Which settings of a service give access to the node, and so need an admin (pure).

Every field of every record in a `ServiceSpec` declares who may set it (proto/model/fields.py). This module has the
rules for the fields where that depends on the value. A setting that needs an admin is called *elevated*. An undeclared
field fails tests/manager/api/access/test_elevation.py, and is elevated unless it has its default value. Node policies
(common/specs/privileges.py) apply in addition, to all users.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import fields

from pyswarm.common.specs import log_settings as logs
from pyswarm.common.specs.metadata_access import METADATA_LABEL, labelled_access
from pyswarm.common.specs.refusals import Refusal, needs_admin
from pyswarm.common.specs.storage.volume_options import CLUSTER, LOCAL
from pyswarm.common.validation.host_settings import UNPRIVILEGED_ULIMITS, is_namespaced_sysctl
from pyswarm.common.values.capability_names import DEFAULT_CAPABILITIES
from pyswarm.proto.model import confinement, spec
from pyswarm.proto.model.fields import OPERATOR, AdminOnly, SpecField, declarations, nested_types
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT, HOST, MetadataAccess
from pyswarm.proto.model.states import MountType

NODE_PORTS: Final = frozenset(
    [(number, "tcp") for number in (22, 2375, 2376, 2377, 2378, 7946, 7947)]
    + [(number, "udp") for number in (DEFAULT_DATA_PATH_PORT, DEFAULT_DATA_PATH_PORT + 1)]
)
"""ssh, Docker's API and pyswarm's ports (proto/paths.py). A service that published one would get their connections."""

REMOVE_REMEDY: Final = "Remove the setting, or ask an admin to deploy the service."
_VOLUME_REMEDY: Final = "Use a named volume without a driver or options; an admin can create it on the node."

_LOG_DRIVERS: Final = ("", logs.JSON_FILE, logs.LOCAL, logs.NONE, logs.JOURNALD, logs.SYSLOG)
_COLLECTOR_DRIVERS: Final = (logs.GELF, logs.FLUENTD, logs.SPLUNK)
"""Without an address, these write to the collector that the node's own configuration names."""
_LOG_OPTIONS: Final = frozenset(
    """max-size max-file compress mode max-buffer-size tag labels labels-regex env env-regex
    cache-disabled cache-max-size cache-max-file cache-compress syslog-facility syslog-format
    gelf-compression-type gelf-compression-level gelf-tcp-max-reconnect gelf-tcp-reconnect-delay
    fluentd-async fluentd-async-connect fluentd-buffer-limit fluentd-sub-second-precision
    fluentd-max-retries fluentd-retry-wait fluentd-write-timeout
    splunk-token splunk-source splunk-sourcetype splunk-index splunk-format splunk-verify-connection
    splunk-gzip splunk-gzip-level splunk-index-acknowledgment""".split()  # noqa: SIM905
)
"""Log options that operators may set. Addresses and `splunk-capath` are excluded: the runtime uses them as root."""
_TMPFS_OPTIONS: Final = frozenset(
    """mode uid gid size nr_inodes nr_blocks mpol defaults suid nosuid nodev exec noexec sync async dirsync mand nomand
    atime noatime diratime nodiratime relatime norelatime strictatime nostrictatime noswap
    private rprivate""".split()  # noqa: SIM905
)
_PRIVATE_NAMESPACES: Final = ("", "private", "shareable", "none")
_CDI_GPU: Final = re.compile(r"[^/=]+/gpu=[^/=]+")
_RESERVED_LABEL_PREFIX: Final = "pyswarm."


class Rule(NamedTuple):
    """A field's rule. `find` takes a record and the field's value, and yields each reason why it needs an admin."""

    find: Callable[[Any, Any], Iterable[str]]
    remedy: str = REMOVE_REMEDY


def elevations(service: spec.ServiceSpec) -> list[Refusal]:
    """Return the settings of a service that need an admin."""
    return [needs_admin(service.name, field, clause, remedy) for field, clause, remedy in _findings(service, "")]


def _findings(record: Struct, path: str) -> Iterator[tuple[str, str, str]]:
    rules = FIELDS.get(type(record), {})
    for name in record.__struct_fields__:
        value = getattr(record, name)
        if name not in rules:
            if value != next(field.default for field in fields(record) if field.name == name):
                yield path + name, "this setting is not classified", REMOVE_REMEDY
        elif (rule := rules[name]) is not None:
            yield from ((path + name, clause, rule.remedy) for clause in rule.find(record, value))
        elif isinstance(value, Struct):
            yield from _findings(value, "" if name in ("task_template", "container_spec") else f"{path}{name}.")
        elif name == "companions":
            for companion in value:
                for field, clause, remedy in _findings(companion, ""):
                    yield f"companions.{companion.name}.{field}", f"in container {companion.name}, {clause}", remedy
        elif isinstance(value, tuple) and value and isinstance(value[0], Struct):
            # One finding for each item is enough: a bind mount needs an admin whatever its options are.
            findings = (next(_findings(item, ""), None) for item in value)
            yield from ((path + name, finding[1], finding[2]) for finding in findings if finding is not None)


def _mount_type(mount: spec.Mount, kind: MountType) -> Iterator[str]:
    if kind not in (MountType.VOLUME, MountType.TMPFS, MountType.TASK, MountType.IMAGE):
        yield f"the bind mount {mount.source} gives access to the node"


def _volume_driver(_: object, driver: str) -> Iterator[str]:
    if driver not in ("", LOCAL, CLUSTER):
        yield f"the volume driver {driver} runs as root on the node"


def _volume_options(volume: spec.VolumeSpec, options: Iterable[str]) -> Iterator[str]:
    if volume.driver == CLUSTER:
        yield from (f"the volume option {key} controls backups" for key in options if key.startswith("backup"))
    elif options:
        yield "a volume with options can mount any directory or device of the node"


def _tmpfs_options(_: object, options: Iterable[str]) -> Iterator[str]:
    names = (option.partition("=")[0] for option in options)
    return (
        f"the tmpfs option {name} weakens the container's isolation" for name in names if name not in _TMPFS_OPTIONS
    )


def _labels(_: object, labels: Iterable[str]) -> Iterator[str]:
    return (f"the label {key} is reserved for pyswarm" for key in labels if key.startswith(_RESERVED_LABEL_PREFIX))


def _service_labels(record: object, labels: Mapping[str, str]) -> Iterator[str]:
    yield from _labels(record, labels)
    if labelled_access(labels) is MetadataAccess.ALLOWED:
        yield f"the label {METADATA_LABEL}=true gives access to the node's cloud credentials"


def _capabilities(_: object, names: Iterable[str]) -> Iterator[str]:
    added = (name for name in names if name.upper().removeprefix("CAP_") not in DEFAULT_CAPABILITIES)
    return (f"the capability {name} gives access to the node" for name in added)


def _sysctls(_: object, keys: Iterable[str]) -> Iterator[str]:
    return (f"the sysctl {key} changes the node" for key in keys if not is_namespaced_sysctl(key))


def _ulimit(limit: spec.Ulimit, name: str) -> Iterator[str]:
    if name not in UNPRIVILEGED_ULIMITS and (limit.soft or limit.hard):
        yield f"the ulimit {name} can starve the node's daemons"


def _oom_score(_: object, score: int) -> Iterator[str]:
    if score < 0:
        yield "a negative OOM score makes the kernel kill other processes first"


def _namespace(kind: str) -> Rule:
    clause = f"a shared {kind} namespace gives access to the node"
    return Rule(lambda _, mode: [] if mode in _PRIVATE_NAMESPACES else [clause])


def _device(_: object, source: str) -> Iterator[str]:
    yield f"the device {source} gives access to the node"


def _device_ids(request: confinement.DeviceRequest, ids: Iterable[str]) -> Iterator[str]:
    """Only CDI requests can name devices other than GPUs (common/specs/devices/cdi.py)."""
    if request.driver == confinement.CDI:
        yield from (f"the device {name} gives access to the node" for name in ids if not _CDI_GPU.fullmatch(name))


def _log_driver(_: object, name: str) -> Iterator[str]:
    if name not in (*_LOG_DRIVERS, *_COLLECTOR_DRIVERS):
        yield f"the log driver {name} runs as root on the node"


def _log_options(_: object, names: Iterable[str]) -> Iterator[str]:
    return (
        f"the log option {name} controls a connection that the node makes" for name in names if name not in _LOG_OPTIONS
    )


def _network(_: object, name: str) -> Iterator[str]:
    if name == HOST:
        yield "the network host gives access to the node"


def node_port_clause(port: spec.PortConfig) -> str:
    return f"port {port.published_port}/{port.protocol} would intercept connections to the node itself"


def _published_port(port: spec.PortConfig, number: int) -> Iterator[str]:
    if (number, port.protocol) in NODE_PORTS:
        yield node_port_clause(port)


_LABELS: Final = Rule(_labels, f"Use a label that does not start with `{_RESERVED_LABEL_PREFIX}`.")
_NETWORK: Final = Rule(_network, "Publish ports instead of using the network host.")

VALUE_RULES: Final[Mapping[str, Rule]] = {
    "Confinement.cgroup_namespace": _namespace("cgroup"),
    "Confinement.ipc_namespace": _namespace("IPC"),
    "Confinement.pid_namespace": _namespace("PID"),
    "Confinement.uts_namespace": _namespace("UTS"),
    "ContainerSpec.capability_add": Rule(_capabilities),
    "ContainerSpec.labels": Rule(_service_labels),
    "ContainerSpec.oom_score_adj": Rule(_oom_score),
    "ContainerSpec.sysctls": Rule(_sysctls),
    "Device.source": Rule(_device),
    "DeviceRequest.ids": Rule(_device_ids),
    "LogDriver.name": Rule(_log_driver),
    "LogDriver.options": Rule(
        _log_options, "Remove the log option: an admin can set it for all tasks in the nodes' config.toml."
    ),
    "Mount.tmpfs_options": Rule(_tmpfs_options),
    "Mount.type": Rule(_mount_type, "Use a named volume, or a config for a single file."),
    "NetworkReference.network_id": _NETWORK,
    "NetworkReference.network_name": _NETWORK,
    "PortConfig.published_port": Rule(_published_port, "Publish another port."),
    "ServiceSpec.labels": Rule(_service_labels),
    "Ulimit.name": Rule(_ulimit),
    "VolumeSpec.driver": Rule(_volume_driver, _VOLUME_REMEDY),
    "VolumeSpec.labels": _LABELS,
    "VolumeSpec.options": Rule(_volume_options, "Remove the option; an admin can create or update the volume with it."),
}
"""The rules of the fields whose access is declared as BY_VALUE."""


def rules_of(record: type[Struct]) -> Mapping[str, Rule | None]:
    """Return the rule of each declared field, or None for an ordinary one. Raises KeyError if a rule is missing."""
    return {name: _rule(f"{record.__name__}.{name}", field) for name, field in declarations(record).items()}


def _rule(name: str, field: SpecField) -> Rule | None:
    if isinstance(field.access, AdminOnly):
        reason = field.access.reason
        return Rule(lambda _, value: [reason] if value else [])
    return VALUE_RULES.get(name) if field.access == OPERATOR else VALUE_RULES[name]


FIELDS: Final[Mapping[type, Mapping[str, Rule | None]]] = {
    record: rules_of(record) for record in nested_types(spec.ServiceSpec) if issubclass(record, Struct)
}
"""The rules of each record type. Records nested in an ordinary field are checked recursively."""
