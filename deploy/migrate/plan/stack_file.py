"""Write service specs as a stack file, and check what the file reproduces (pure).

`switch` deploys the specs that the file parses to, so deploying the file afterwards changes nothing.
"""

from collections.abc import Iterator, Mapping, Sequence
from enum import Enum

from msgspec import Struct
from msgspec.structs import asdict

from pyswarm.cli.compose import parse_stack, tree_text
from pyswarm.cli.compose.dependencies import CONDITIONS
from pyswarm.cli.compose.document import FilePosition, Table
from pyswarm.cli.kubernetes.nodes import Value, table
from pyswarm.common.specs.devices.device_text import device_text
from pyswarm.common.values.units import format_duration, format_nano_cpus
from pyswarm.deploy.migrate.plan.records import Stack
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import Confinement, Tuning
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, OVERLAY, NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.resources import PIDS_MAX, Resources
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, VolumeSpec, configs_of, mounts_of, secrets_of
from pyswarm.proto.model.states import MountType

_Keys = dict[str, Value]

_IMPLIED = {
    ("task_template.container_spec.mounts.tmpfs_options", o) for o in ("nosuid", "nodev", "noexec", "mode=1777")
}
"""Defaults, which the parser drops."""


def stack_of(name: str, specs: Sequence[ServiceSpec], networks: Sequence[NetworkSpec]) -> tuple[Stack, list[str]]:
    """Return the stack with its file, and a warning for each service that the file does not reproduce.

    Such a service keeps its exact spec. Of `networks`, the file defines the stack's own and refers to the others.
    """
    own = [n for n in networks if n.labels.get(STACK_LABEL) == name and n.driver == OVERLAY]
    in_file = [spec for spec in specs if spec.name.startswith(f"{name}_")]
    text = tree_text(table(_document(name, in_file, own), FilePosition(name, 1, 1)))
    try:
        parsed = parse_stack([(f"{name}.yaml", text)], stack=name, environment={})
    except InvalidArgument as error:
        return Stack(name=name, services=tuple(specs)), [f"{name} gets no stack file: {error.message}"]
    by_name = {spec.name: spec for spec in parsed.services}
    warnings = [
        f"{s.name} is not in the stack file: its name must start with {name}_" for s in specs if s not in in_file
    ]
    for spec in in_file:
        if lost := sorted({field for field, _ in set(_leaves(spec)) - set(_leaves(by_name[spec.name])) - _IMPLIED}):
            warnings.append(f"{spec.name} keeps settings that deploying its stack file changes: {', '.join(lost)}")
            by_name[spec.name] = spec
    services = tuple(by_name.get(spec.name, spec) for spec in specs)
    return Stack(name=name, services=services, networks=parsed.networks, file_text=text), warnings


def _leaves(value: object, field: str = "") -> Iterator[tuple[str, object]]:
    """Yield each value in a spec with its field's path. Order does not count: the parser sorts some lists."""
    if isinstance(value, Struct):
        for name, item in asdict(value).items():
            yield from _leaves(item, f"{field}.{name}".lstrip("."))
    elif isinstance(value, tuple | Mapping):
        for item in value.items() if isinstance(value, Mapping) else value:
            yield from _leaves(item, field) if isinstance(item, Struct) else [(field, item)]
    else:
        yield field, value


def _document(stack: str, specs: Sequence[ServiceSpec], own: Sequence[NetworkSpec]) -> _Keys:
    """Networks, volumes, secrets and configs have their full names as keys."""
    tasks = [spec.task_template for spec in specs]
    external: _Keys = {"external": True}
    networks = {n.network_name: external for task in tasks for n in task.networks if n.network_name not in BUILT_IN}
    volumes = {m.source: m.volume for t in tasks for m in mounts_of(t) if m.type is MountType.VOLUME and m.source}
    return {
        "services": {spec.name.removeprefix(f"{stack}_"): _service(stack, spec) for spec in specs},
        "networks": networks | {network.name: _network(network) for network in own if network.name in networks},
        "volumes": {name: _volume(name, volume or VolumeSpec()) for name, volume in volumes.items()},
        "secrets": {secret.secret_name: external for task in tasks for secret in secrets_of(task)},
        "configs": {config.config_name: external for task in tasks for config in configs_of(task)},
    }


def _network(spec: NetworkSpec) -> _Keys:
    return {
        **_keys(spec, "name internal attachable", enable_ipv6="ipv6", driver_opts="options"),
        "labels": _labels(spec.labels),
        "ipam": {
            "config": [_keys(subnet, "subnet ip_range gateway aux_addresses") for subnet in spec.subnets],
            "options": spec.ipam_options,
        },
    }


def _volume(name: str, spec: VolumeSpec) -> _Keys:
    return {"name": name, **_keys(spec, "driver labels", driver_opts="options")}


def _service(stack: str, spec: ServiceSpec) -> _Keys:
    task = spec.task_template
    mode = next(
        (n.network_name for n in task.networks if n.network_name in BUILT_IN), None if task.networks else BRIDGE
    )
    # An empty `Table` stays in the file, unlike an empty dict.
    no_options = Table({}, {}, FilePosition(stack, 1, 1))
    networks = {
        n.network_name: _keys(n, "aliases task_aliases", driver_opts="options") or no_options for n in task.networks
    }
    conditions = {condition: text for text, condition in CONDITIONS.items()}
    return {
        **_container(task.container_spec),
        "network_mode": mode,
        "networks": None if mode else networks,
        "ports": [
            _keys(port, "protocol host_ip", target="target_port", published="published_port", mode="publish_mode")
            for port in spec.endpoint_spec.ports
        ],
        "depends_on": {
            item.service.removeprefix(f"{stack}_"): {
                "condition": conditions[item.condition],
                "required": False if item.is_optional else None,
            }
            for item in spec.depends_on
        },
        "logging": _keys(task.log_driver, "options", driver="name"),
        "memswap_limit": _memory_and_swap(task.resources.limits),
        "deploy": _deploy(spec),
    }


def _container(container: ContainerSpec) -> _Keys:
    confinement, tuning = container.confinement or Confinement(), container.tuning or Tuning()
    return {
        **_keys(container, "image", entrypoint="command", command="args", environment="env", working_dir="dir"),
        **_keys(container, "user hostname domainname read_only init tty stop_signal stop_grace_period_seconds"),
        **_keys(container, "extra_hosts sysctls dns_search oom_score_adj", dns="dns_servers", dns_opt="dns_options"),
        **_keys(container, cap_add="capability_add", cap_drop="capability_drop"),
        **_keys(container, group_add="groups", stdin_open="open_stdin"),
        "storage_opt": _keys(container, size="layer_limit_bytes"),
        **_keys(confinement, "privileged", shm_size="shm_size_bytes", device_cgroup_rules="device_rules"),
        **_keys(confinement, **{kind: f"{kind}_namespace" for kind in ("pid", "ipc", "uts", "cgroup")}),
        **_keys(tuning, "cpu_shares oom_kill_disable cgroup_parent", cpuset="cpuset_cpus", mem_swappiness="swappiness"),
        **_keys(
            tuning, cpu_quota="cpu_quota_us", cpu_period="cpu_period_us", mem_reservation="memory_reservation_bytes"
        ),
        "labels": _labels(container.labels),
        "healthcheck": _keys(container.healthcheck, " ".join(asdict(container.healthcheck))),
        "volumes": [_mount(mount) for mount in container.mounts if mount.type is not MountType.TMPFS],
        "tmpfs": [_tmpfs(mount) for mount in container.mounts if mount.type is MountType.TMPFS],
        "secrets": [
            {"source": s.secret_name, **_keys(s.file, "uid gid mode", target="name")} for s in container.secrets
        ],
        "configs": [
            {"source": c.config_name, **_keys(c.file, "uid gid mode", target="name")} for c in container.configs
        ],
        "ulimits": {limit.name: {"soft": limit.soft, "hard": limit.hard} for limit in container.ulimits},
        "devices": [device_text(device) for device in confinement.devices],
        "gpus": [_keys(r, "driver count capabilities options", device_ids="ids") for r in confinement.device_requests],
        "security_opt": [
            "no-new-privileges=false" if container.new_privileges else None,
            "systempaths=unconfined" if confinement.own_paths else None,
            *(f"{kind}={profile}" for kind, profile in _keys(confinement, "seccomp apparmor").items()),
        ],
    }


def _mount(mount: Mount) -> _Keys:
    recursive = "disabled" if mount.non_recursive else "writable" if mount.read_only_non_recursive else None
    return {
        "type": mount.type.name.lower(),
        **_keys(mount, "source target read_only"),
        "image" if mount.type is MountType.IMAGE else "volume": _keys(mount, "subpath", nocopy="no_copy"),
        "bind": {
            "propagation": "rslave" if mount.rslave else mount.propagation or None,
            "recursive": recursive,
            "create_host_path": mount.create_source or None,
        },
    }


def _tmpfs(mount: Mount) -> str:
    size = [f"size={mount.tmpfs_size_bytes}"] if mount.tmpfs_size_bytes else []
    return f"{mount.target}:{','.join([*mount.tmpfs_options, *size, 'ro' if mount.read_only else 'rw'])}"


def _deploy(spec: ServiceSpec) -> _Keys:
    task, job = spec.task_template, spec.mode.replicated_job
    update = "parallelism delay_seconds failure_action monitor_seconds max_failure_ratio order"
    return {
        "mode": spec.mode.name,
        "replicas": job.total_completions if job else spec.replicas_max,
        "max_concurrent": job.max_concurrent if job else None,
        "labels": _labels(spec.labels),
        **_keys(spec.endpoint_spec, endpoint_mode="mode"),
        "resources": {name: _resources(resources) for name, resources in asdict(task.resources).items()},
        "restart_policy": _keys(task.restart_policy, " ".join(asdict(task.restart_policy))),
        "placement": {
            **_keys(task.placement, "constraints", max_replicas_per_node="max_replicas"),
            "preferences": [{"spread": label} for label in task.placement.preferences],
        },
        "update_config": _keys(spec.update_config, update),
        "rollback_config": _keys(spec.rollback_config, update),
        "schedule": None if spec.schedule is None else _keys(spec.schedule, "time_zone", cron="expression"),
    }


def _resources(resources: Resources) -> _Keys:
    return {
        "cpus": format_nano_cpus(resources.nano_cpus) if resources.nano_cpus else None,
        "memory": resources.memory_bytes or None,
        "pids": -1 if resources.pids == PIDS_MAX else resources.pids or None,
        "generic_resources": [
            {"discrete_resource_spec": {"kind": g.kind, "value": g.count}} for g in resources.generic
        ],
    }


def _memory_and_swap(limits: Resources) -> int | None:
    return limits.memory_bytes + limits.swap_bytes if limits.swap_bytes > 0 else limits.swap_bytes or None


def _labels(labels: Mapping[str, str]) -> Value:
    return {name: value for name, value in labels.items() if name != STACK_LABEL}


def _keys(record: Struct, fields: str = "", **renamed: str) -> _Keys:
    """Return the keys for those of the space-separated `fields`, and of `key=field`, that differ from the default."""
    keys: _Keys = {}
    for key, field in ({field.removesuffix("_seconds"): field for field in fields.split()} | renamed).items():
        if (value := getattr(record, field)) == getattr(type(record)(), field):
            continue
        if isinstance(value, Enum):
            value = value.name.lower().replace("_", "-")
        elif field.endswith("_seconds"):
            value = format_duration(value)
        elif isinstance(value, float):
            value = repr(value)
        keys[key] = f"0{value:o}" if field == "mode" and isinstance(value, int) else value
    return keys
