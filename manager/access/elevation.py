"""Which settings of a service give access to the node, and so need an admin (pure).

`FIELDS` classifies every field of every record in a `ServiceSpec`: it is either ordinary with any value, or has a rule
that finds its elevated values. A field that is not listed is elevated unless it has its default, and fails the build
(tests/manager/access/test_elevation.py). Node policies (common/specs/privileges.py) apply in addition, to everybody.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import fields

from pyswarm.common.specs import log_settings as logs
from pyswarm.common.specs.refusals import Refusal
from pyswarm.common.specs.volume_options import CLUSTER, LOCAL
from pyswarm.common.validation.host_settings import is_namespaced_sysctl
from pyswarm.common.values.capability_names import DEFAULT_CAPABILITIES
from pyswarm.proto.model import confinement, resources, spec
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT, HOST, NetworkReference, PortMapping
from pyswarm.proto.model.routes import Route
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
"""The runtime, as root on the node's network, connects to log addresses and reads `splunk-capath`."""
_TMPFS_OPTIONS: Final = frozenset(
    """mode uid gid size nr_inodes nr_blocks mpol defaults suid nosuid nodev exec noexec sync async dirsync mand nomand
    atime noatime diratime nodiratime relatime norelatime strictatime nostrictatime noswap
    private rprivate""".split()  # noqa: SIM905
)
_ULIMITS: Final = frozenset(
    "core cpu data fsize locks memlock msgqueue nofile nproc rss rttime sigpending stack".split()  # noqa: SIM905
)
"""Not `nice` and `rtprio`, which let a process run ahead of the node's daemons."""
_PRIVATE_NAMESPACES: Final = ("", "private", "shareable", "none")
_CDI_GPU: Final = re.compile(r"[^/=]+/gpu=[^/=]+")
_RESERVED_LABEL_PREFIX: Final = "pyswarm."


class Rule(NamedTuple):
    """`find` takes a record and the field's value, and yields a clause for each thing that is elevated about it."""

    find: Callable[[Any, Any], Iterable[str]]
    remedy: str = REMOVE_REMEDY


def elevations(service: spec.ServiceSpec) -> list[Refusal]:
    """Return the settings of a service that need an admin."""
    return [
        Refusal("service", service.name, field, f"{clause} and needs an admin", remedy)
        for field, clause, remedy in _findings(service, "")
    ]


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
            # One finding for each item is enough: a bind mount's options add nothing to its being one.
            firsts = (next(_findings(item, ""), None) for item in value)
            yield from ((path + name, first[1], first[2]) for first in firsts if first is not None)


def _if_set(clause: str, remedy: str = REMOVE_REMEDY) -> Rule:
    return Rule(lambda _, value: [clause] if value else [], remedy)


def _mount_type(mount: spec.Mount, kind: MountType) -> Iterator[str]:
    if kind not in (MountType.VOLUME, MountType.TMPFS, MountType.TASK):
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
    return (f"the label {key} instructs pyswarm itself" for key in labels if key.startswith(_RESERVED_LABEL_PREFIX))


def _capabilities(_: object, names: Iterable[str]) -> Iterator[str]:
    added = (name for name in names if name.upper().removeprefix("CAP_") not in DEFAULT_CAPABILITIES)
    return (f"the capability {name} gives access to the node" for name in added)


def _sysctls(_: object, keys: Iterable[str]) -> Iterator[str]:
    return (f"the sysctl {key} changes the node" for key in keys if not is_namespaced_sysctl(key))


def _ulimit(limit: spec.Ulimit, name: str) -> Iterator[str]:
    if name not in _ULIMITS and (limit.soft or limit.hard):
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
    """With any other driver, the runtime selects among GPUs only (common/specs/cdi.py)."""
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


def _fields(ordinary: str = "", **rules: Rule) -> Mapping[str, Rule | None]:
    return {**dict.fromkeys(ordinary.split()), **rules}


_LABELS: Final = Rule(_labels, f"Use a label that does not start with `{_RESERVED_LABEL_PREFIX}`.")
_BIND_OPTION: Final = _if_set("an option of bind mounts gives access to the node")
_SYSTEM_PATHS: Final = _if_set("changing the masked and read-only paths gives access to the node")
_REALTIME: Final = _if_set("real-time scheduling can starve the node's daemons")
_NETWORK: Final = Rule(_network, "Publish ports instead of using the network host.")

FIELDS: Final[Mapping[type, Mapping[str, Rule | None]]] = {
    spec.ServiceSpec: _fields(
        "name task_template mode update_config rollback_config endpoint_spec move_config schedule volume_policy "
        "depends_on autoscale stable_slots",
        labels=_LABELS,
    ),
    spec.TaskSpec: _fields(
        "container_spec resources restart_policy placement force_update log_driver networks companions main_container "
        "fs_group"
    ),
    spec.Companion: _fields("name kind container_spec resources blocks_start"),
    spec.ContainerSpec: _fields(
        # `new_privileges` leads at most to root in the container, which `user` gives anyway.
        "image command args env dir user hostname mounts stop_signal stop_grace_period_seconds capability_drop "
        "read_only init tty secrets configs healthcheck readiness pre_stop drain_delay_seconds dns_servers dns_search "
        "dns_options extra_hosts ulimits open_stdin groups new_privileges domainname confinement tuning "
        "expand_variables run_as_non_root isolation",
        credential_spec=_if_set("a credential spec gives access to a domain account that the node may use"),
        labels=_LABELS,
        capability_add=Rule(_capabilities),
        sysctls=Rule(_sysctls),
        oom_score_adj=Rule(_oom_score),
    ),
    spec.Mount: _fields(
        # The runtime validates `source` and `target` again after templates, and resolves `subpath` inside the volume.
        "source target read_only tmpfs_size_bytes no_copy volume subpath exclusive create_subpath in_memory",
        type=Rule(_mount_type, "Use a named volume, or a config for a single file."),
        rslave=_BIND_OPTION,
        propagation=_BIND_OPTION,
        non_recursive=_BIND_OPTION,
        read_only_non_recursive=_BIND_OPTION,
        create_source=_BIND_OPTION,
        tmpfs_options=Rule(_tmpfs_options),
    ),
    spec.VolumeSpec: _fields(
        driver=Rule(_volume_driver, _VOLUME_REMEDY),
        options=Rule(_volume_options, "Remove the option; an admin can create or update the volume with it."),
        labels=_LABELS,
    ),
    spec.Ulimit: _fields("soft hard", name=Rule(_ulimit)),
    confinement.Confinement: _fields(
        "devices device_requests shm_size_bytes",
        privileged=_if_set("a privileged container gives access to the node"),
        device_rules=_if_set("a device rule gives access to the node"),
        pid_namespace=_namespace("PID"),
        ipc_namespace=_namespace("IPC"),
        uts_namespace=_namespace("UTS"),
        cgroup_namespace=_namespace("cgroup"),
        seccomp=_if_set("another seccomp profile weakens the container's isolation"),
        apparmor=_if_set("another AppArmor profile weakens the container's isolation"),
        own_paths=_SYSTEM_PATHS,
        masked_paths=_SYSTEM_PATHS,
        read_only_paths=_SYSTEM_PATHS,
    ),
    confinement.Device: _fields("target permissions", source=Rule(_device)),
    confinement.DeviceRequest: _fields(
        "driver count capabilities",
        ids=Rule(_device_ids),
        options=_if_set("a device option is passed to a driver on the node"),
    ),
    confinement.Tuning: _fields(
        "cpu_shares cpu_quota_us cpu_period_us cpuset_cpus cpuset_mems memory_reservation_bytes swappiness "
        "blkio_weight device_limits",
        cpu_realtime_runtime_us=_REALTIME,
        cpu_realtime_period_us=_REALTIME,
        oom_kill_disable=_if_set("disabling the OOM killer can hang the node"),
        cgroup_parent=_if_set("another parent cgroup escapes the node's limits"),
    ),
    confinement.DeviceLimits: _fields("path weight read_bytes written_bytes reads writes"),
    spec.LogDriver: _fields(
        name=Rule(_log_driver),
        options=Rule(
            _log_options, "Remove the log option: an admin can set it for all tasks in the nodes' config.toml."
        ),
    ),
    # Nodes ignore the options of a service's network reference.
    NetworkReference: _fields(
        "aliases options ready_aliases task_aliases port_map", network_id=_NETWORK, network_name=_NETWORK
    ),
    PortMapping: _fields("port target_port protocol"),
    spec.PortConfig: _fields(
        "name protocol target_port publish_mode", published_port=Rule(_published_port, "Publish another port.")
    ),
    spec.EndpointSpec: _fields("mode ports routes"),
    Route: _fields("host path target_port protocol certificate is_exact_path"),
    spec.SecretReference: _fields("secret_id secret_name file variable"),
    spec.ConfigReference: _fields("config_id config_name file"),
    # The files are on a tmpfs with nosuid and nodev, whatever their mode.
    spec.FileTarget: _fields("name uid gid mode in_place signal"),
    spec.HealthConfig: _fields(
        "test interval_seconds timeout_seconds retries start_period_seconds start_interval_seconds headers"
    ),
    resources.ResourceRequirements: _fields("limits reservations"),
    resources.Resources: _fields("nano_cpus memory_bytes pids generic swap_bytes"),
    resources.GenericResource: _fields("kind count name"),
    resources.Platform: _fields("architecture os"),
    spec.RestartPolicy: _fields("condition delay_seconds max_attempts window_seconds max_delay_seconds"),
    spec.Placement: _fields("constraints preferences max_replicas platforms affinities strategy priority"),
    spec.ServiceMode: _fields("replicated global_mode replicated_job global_job"),
    spec.ReplicatedMode: _fields("replicas"),
    spec.Autoscale: _fields(
        "min_replicas max_replicas nano_cpus cpu_percent memory_bytes memory_percent cpu_pressure_percent "
        "scale_down_after_seconds"
    ),
    spec.GlobalMode: _fields(),
    spec.ReplicatedJob: _fields("max_concurrent total_completions"),
    spec.GlobalJob: _fields(),
    spec.UpdateConfig: _fields(
        "parallelism delay_seconds failure_action monitor_seconds max_failure_ratio order progress_deadline_seconds "
        "canary"
    ),
    spec.MoveConfig: _fields("parallelism order rebalances"),
    spec.CronSchedule: _fields(
        "expression time_zone concurrency missed_run_window_seconds keep_completed keep_failed suspended"
    ),
    spec.Dependency: _fields("service condition is_optional"),
}
"""By record and field: a rule, or None for an ordinary field. The records in an ordinary field are examined in turn."""
