"""Every key of the Compose specification, and whether it is supported, ignored with a warning, or rejected.

Nothing is ignored silently. The warnings are for keys that Docker's `stack deploy` ignores too, and whose loss removes
no protection. Any other key that pyswarm cannot apply is rejected, because the service would differ from what was
requested.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from pyswarm.proto.model.spec import SWITCHES


@dataclass(frozen=True)
class KnownKeys:
    """The keys of one section. `ignored` maps each key to the reason, and `refused` maps each key to a remedy.

    `harmless` lists the values of such keys that match the default behaviour, and so are accepted. Empty values are
    always accepted.
    """

    supported: frozenset[str]
    ignored: Mapping[str, str] = field(default_factory=dict)
    refused: Mapping[str, str] = field(default_factory=dict)
    harmless: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    @property
    def all_keys(self) -> frozenset[str]:
        return self.supported | self.ignored.keys() | self.refused.keys()


_MODELS_REMEDY = "Run the model as a separate service."
_NOT_IMPLEMENTED = "It is not available yet: remove it."

TOP = KnownKeys(
    frozenset({"version", "services", "secrets", "configs", "volumes", "networks"}),
    ignored={"name": "the stack name comes from the command line"},
    refused={
        "include": "Give every file on the command line: -c A -c B.",
        "jobs": "Write each job under `services:`, with `deploy: {mode: replicated-job}`. "
        "For a scheduled one, add `schedule: {cron: EXPRESSION}` there.",
        "models": _MODELS_REMEDY,
    },
)

_NO_EFFECT = "it has no effect in a cluster"
_COMPOSE_ONLY = "it applies only to docker compose"

_CONTAINER_KEYS = frozenset(
    {"image", "command", "entrypoint", "environment", "env_file", "labels", "working_dir"}
    | {"user", "group_add", "volumes", "tmpfs", "secrets", "configs", "read_only"}
    | {"healthcheck", "readiness", "pre_stop", "stop_signal", "init", "tty", "stdin_open", "ulimits", "oom_score_adj"}
    | {"cap_add", "cap_drop", "security_opt", "privileged", "devices", "device_cgroup_rules", "gpus"}
    | {"ipc", "pid", "uts", "cgroup", "cgroup_parent", "cpu_shares", "cpuset", "cpu_quota", "cpu_period"}
    | {"cpu_rt_runtime", "cpu_rt_period", "mem_reservation", "mem_swappiness", "oom_kill_disable", "blkio_config"}
    | {"cpus", "mem_limit", "memswap_limit", "pids_limit", "userns_mode", "storage_opt", *SWITCHES}
)
_TASK_KEYS = frozenset(
    {"hostname", "domainname", "dns", "dns_opt", "dns_search", "extra_hosts", "sysctls", "shm_size", "logging"}
    | {"networks", "network_mode", "links", "ports", "stop_grace_period", "drain_delay", "restart", "depends_on"}
    | {"deploy", "fs_group", "main_container", "pre_start", "sidecars", "isolation", "credential_spec"}
    | {"platform", "scale", "post_start"}
)

SERVICE = KnownKeys(
    _CONTAINER_KEYS | _TASK_KEYS,
    ignored={
        "attach": _COMPOSE_ONLY,
        "build": "images are pulled from a registry: build and push it first",
        "cgroupns_mode": "Compose calls it cgroup",
        "container_name": "a task's name is made from its service and slot",
        "develop": _COMPOSE_ONLY,
        "expose": "every port is open to the services on the same network",
        "external_links": "services of two stacks find each other on an external network that both are on",
        "mac_address": _NO_EFFECT,
        "pull_refresh_after": "each deploy looks up the tag",
    },
    refused={
        "annotations": "Use labels.",
        "apparmor": "Use security_opt: [apparmor=NAME].",
        "cpu_count": "Use deploy.resources.limits.cpus.",
        "cpu_percent": "Use deploy.resources.limits.cpus.",
        "extends": "Use a YAML anchor (&name, <<: *name) or a second file (-c A -c B).",
        "label_file": "Write the labels into the file, under labels.",
        "models": _MODELS_REMEDY,
        "no_new_privileges": "Use security_opt: [no-new-privileges:true].",
        "profiles": "Put such services into a separate file: -c A -c B.",
        "provider": "Only container services are supported.",
        "pull_policy": "Remove it: a deploy looks up the tag, and a node pulls the image that it lacks.",
        "runtime": "There is only one runtime; request GPUs with gpus: 1.",
        "seccomp": "Use security_opt: [seccomp=FILE].",
        "use_api_socket": "Bind-mount the socket on the nodes that have one.",
        "volume_driver": "Name the driver with the volume, at the top of the file: `volumes: {NAME: {driver: local}}`.",
        "volumes_from": "Mount the same volume in both services.",
    },
    harmless={
        "cpu_count": ("0",),
        "cpu_percent": ("0",),
        "pull_policy": ("always", "daily", "if_not_present", "missing", "weekly"),
        "runtime": ("runc",),
        "use_api_socket": ("false",),
    },
)

SIDECAR = KnownKeys(
    _CONTAINER_KEYS | {"resources"},
    ignored=SERVICE.ignored,
    refused={
        **{key: remedy.replace("deploy.resources", "resources") for key, remedy in SERVICE.refused.items()},
        **dict.fromkeys(_TASK_KEYS, "Set it on the service: it applies to all containers of a task."),
        "post_start": "Only a task's main container has such hooks. Run it at the start of this container's command.",
        "deploy": "Set it on the service. For this container's limits and reservations, use resources.",
    },
    harmless=SERVICE.harmless,
)
"""An entry of `sidecars`, a pyswarm extension."""

PRE_START = replace(SIDECAR, supported=SIDECAR.supported | {"name", "per_replica", "inherit", "sidecar"})
"""A step of `pre_start`: an init container, or a sidecar that starts at this point in the sequence."""

SECRET_VARIABLE = KnownKeys(frozenset({"secret"}))
"""A value in `environment` that comes from a secret."""

HEALTHCHECK = KnownKeys(
    frozenset({"test", "interval", "timeout", "retries", "start_period", "start_interval", "disable", "headers"})
)
"""`healthcheck`, and `readiness`, a pyswarm extension."""

DEPENDENCY = KnownKeys(
    frozenset({"condition", "required"}),
    ignored={"restart": "running services are not restarted: use `pyswarm service update --force`"},
)
"""`depends_on` in the long syntax."""

ENV_FILE = KnownKeys(frozenset({"path", "required", "format"}))
"""`env_file` in the long syntax."""

LOGGING = KnownKeys(frozenset({"driver", "options"}))

ULIMIT = KnownKeys(frozenset({"soft", "hard"}))

POST_START = KnownKeys(frozenset({"command", "user", "privileged", "working_dir", "environment"}))

PRE_STOP = KnownKeys(
    frozenset({"command"}),
    refused={
        "user": "The hook is executed as the container's user.",
        "privileged": "The hook has the container's privileges.",
        "working_dir": "The hook is executed in the container's working directory.",
        "environment": "The hook has the container's environment: set it in the command.",
    },
)
"""A hook that is executed before the container is stopped."""

PAYLOAD = KnownKeys(
    frozenset({"file", "content", "content_base64", "environment", "external", "name", "labels", "template_driver"}),
    refused={
        "driver": "Plugins are not supported: use a file.",
        "driver_opts": "Plugins are not supported: use a file.",
    },
)
"""An entry of the top level's `secrets:` or `configs:`."""

PAYLOAD_USE = KnownKeys(frozenset({"source", "target", "uid", "gid", "mode", "propagation", "signal"}))
"""A service's reference to a secret or config, in the long syntax."""

DEPLOY = KnownKeys(
    frozenset(
        {"mode", "replicas", "max_concurrent", "labels", "resources", "restart_policy", "placement", "stable_slots"}
    )
    | {"update_config", "rollback_config", "move_config", "schedule", "endpoint_mode", "volume_policy", "autoscale"}
    | {"time_limit", "persistent", "member_group", "failover"}
)
RESOURCES = KnownKeys(frozenset({"limits", "reservations"}))
LIMITS = KnownKeys(frozenset({"cpus", "memory", "pids"}))
RESERVATIONS = KnownKeys(frozenset({"cpus", "memory", "pids", "generic_resources", "devices"}))
DEVICE = KnownKeys(frozenset({"source", "target", "permissions"}))
DEVICE_REQUEST = KnownKeys(frozenset({"capabilities", "count", "device_ids", "driver", "options"}))
BLKIO = KnownKeys(
    frozenset({"weight", "weight_device", "device_read_bps", "device_write_bps", "device_read_iops"})
    | {"device_write_iops"}
)
BLKIO_WEIGHT = KnownKeys(frozenset({"path", "weight"}))
BLKIO_RATE = KnownKeys(frozenset({"path", "rate"}))
GENERIC_RESOURCE = KnownKeys(frozenset({"discrete_resource_spec"}))
DISCRETE_RESOURCE = KnownKeys(frozenset({"kind", "value"}))
RESTART_POLICY = KnownKeys(frozenset({"condition", "delay", "max_attempts", "window", "max_delay"}))
PLACEMENT = KnownKeys(
    frozenset({"constraints", "preferences", "max_replicas_per_node", "affinities", "strategy", "priority"})
)
PREFERENCE = KnownKeys(frozenset({"spread"}))
UPDATE_CONFIG = KnownKeys(
    frozenset({"parallelism", "delay", "failure_action", "monitor", "max_failure_ratio", "order"})
    | {"progress_deadline", "canary"}
)
SCHEDULE = KnownKeys(
    frozenset({"cron", "time_zone", "concurrency", "missed_run_window", "keep_completed", "keep_failed", "suspend"})
)
AUTOSCALE = KnownKeys(frozenset({"min", "max", "cpu", "memory", "cpu_pressure", "scale_down_after"}))
MOVE_CONFIG = KnownKeys(frozenset({"parallelism", "order", "rebalance"}))
PORT = KnownKeys(
    frozenset({"name", "target", "published", "protocol", "mode", "host_ip"}),
    ignored={"app_protocol": "traffic is forwarded regardless of the application protocol"},
)
ROUTE = KnownKeys(
    frozenset({"host", "path", "exact_path", "target", "protocol", "certificate"})
    | {"redirect", "basic_auth", "allow", "strip_prefix", "sticky", "hsts", "response_headers", "compress"}
    | {"timeout", "websocket_timeout", "max_body_size", "backend", "inherit", "cors_preflight"},
    ignored={
        "name": "a route is named by its host and path",
        "app_protocol": "`backend` selects the protocol that the proxy speaks to the target",
    },
    refused=dict.fromkeys(
        ("published", "mode", "host_ip"),
        "Remove it: routes use ports 80 and 443. To publish a port instead, give no host, and the protocol tcp.",
    ),
)
_EXCLUSIVE = {"exclusive": "Write `x-exclusive: true`, which Docker tolerates."}
MOUNT = KnownKeys(
    frozenset({"type", "source", "target", "read_only", "tmpfs", "volume", "bind", "task", "image"}),
    ignored={"consistency": "it applies only to Docker Desktop"},
    refused=_EXCLUSIVE,
)
IMAGE_MOUNT = KnownKeys(frozenset({"subpath"}))
BIND = KnownKeys(frozenset({"propagation", "create_host_path", "recursive"}), ignored={"selinux": _NO_EFFECT})
TMPFS = KnownKeys(frozenset({"size", "mode"}))
TASK_VOLUME = KnownKeys(frozenset({"memory", "size"}))
VOLUME_OPTIONS = KnownKeys(frozenset({"nocopy", "subpath", "create_subpath"}), refused={"labels": _NOT_IMPLEMENTED})
VOLUME = KnownKeys(frozenset({"driver", "driver_opts", "external", "labels", "name"}), refused=_EXCLUSIVE)
"""An entry of the top level's `volumes:`."""

NETWORK = KnownKeys(
    frozenset({"name", "driver", "driver_opts", "ipam", "external", "internal", "attachable", "labels"})
    | {"enable_ipv4", "enable_ipv6"}
)
"""An entry of the top level's `networks:`."""
EXTERNAL = KnownKeys(frozenset({"name"}))
IPAM = KnownKeys(frozenset({"driver", "config", "options"}))
SUBNET = KnownKeys(frozenset({"subnet", "ip_range", "gateway", "aux_addresses"}))

_STATIC_ADDRESS_REASON = "each task is assigned an address, and is reached by its service's name"
_ORDER_REMEDY = "Remove it: a task's interfaces are numbered from eth0, in the order of their networks' names."

NETWORK_USE = KnownKeys(
    frozenset({"aliases", "ready_aliases", "task_aliases", "port_map", "driver_opts"}),
    ignored={
        "ipv4_address": "it needs a subnet of this file that contains it, `up` or deploy.persistent, and no dnsrr",
        "ipv6_address": _STATIC_ADDRESS_REASON,
    },
    refused={
        "gw_priority": "Remove it: the default route always goes through the node's bridge.",
        "interface_name": _ORDER_REMEDY,
        "link_local_ips": "Remove it: networks are routed, and carry no link-local addresses.",
        "mac_address": "Remove it: networks are routed, so no other container sees the MAC address.",
        "priority": _ORDER_REMEDY,
    },
    harmless={"gw_priority": ("0",), "priority": ("0",)},
)
"""A service's options for one of its networks."""

CREDENTIAL_SPEC = KnownKeys(
    frozenset({"file", "registry"}), refused={"config": "Store it on the nodes, and use file or registry."}
)
