"""Specs: what the user asked for. The system never edits one.

Defaults are Docker Swarm's (docker/cli cli/command/service/opts.go). Times are in seconds.
Specs use tuples, not lists, and their mappings must not be modified: every snapshot that holds a spec shares it.
Every field of a service's spec has a declaration in its annotation; see fields.py.
"""

# ruff: noqa: RUF012 (msgspec gives each record its own copy of an empty default)

import posixpath
from collections.abc import Callable, Mapping
from functools import cache
from operator import add
from typing import Annotated, Final

from msgspec.structs import replace

from pyswarm.proto.model.confinement import Confinement, Tuning
from pyswarm.proto.model.fields import (
    OPERATOR,
    AdminOnly,
    ByValue,
    Ordinary,
    SpecField,
    declarations,
    nested_types,
)
from pyswarm.proto.model.networks import HOST, NetworkReference
from pyswarm.proto.model.resources import NO_RESOURCES, Platform, ResourceRequirements, Resources, combine
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.states import (
    Availability,
    CompanionKind,
    Concurrency,
    FailureAction,
    MountType,
    Persistence,
    PlacementStrategy,
    PublishMode,
    RestartCondition,
    Role,
    StableSlots,
    StartCondition,
    UpdateOrder,
    VolumePolicy,
)
from pyswarm.proto.model.strict import Struct

_BIND_OPTION: Final = AdminOnly("an option of bind mounts gives access to the node")


class VolumeSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    """How to create a volume on a node that lacks it.

    `options` select the file system, as in Docker (`specs/storage/volume_options.py`); without any, it is a local
    directory.
    """

    driver: ByValue[str] = ""
    options: ByValue[Mapping[str, str]] = {}
    labels: ByValue[Mapping[str, str]] = {}


class Mount(Struct, frozen=True, omit_defaults=True, gc=False):
    """`source` is a directory of the node, or a volume's name; an anonymous volume is removed with its container.
    A mount of type TASK is a directory that is removed with the task; its containers share it by naming one `source`.
    A mount of type IMAGE shows the files of the image `source`, and is read-only unless it is `writable`.

    A new volume is populated with what the image has at `target`, unless `no_copy` is set. With `rslave`, later mounts
    below the directory on the node are visible in the container.

    An operator may set any `source`, `target` and `subpath`: the runtime validates the first two again after
    templates, and resolves `subpath` inside the volume or image.
    """

    type: ByValue[MountType] = MountType.BIND
    source: Ordinary[str] = ""
    target: Ordinary[str] = ""
    read_only: Ordinary[bool] = False
    tmpfs_size_bytes: Ordinary[int] = 0
    no_copy: Ordinary[bool] = False
    rslave: Annotated[bool, SpecField(_BIND_OPTION)] = False
    volume: Ordinary[VolumeSpec | None] = None
    propagation: Annotated[str, SpecField(_BIND_OPTION)] = ""
    """For a bind mount, modes other than `rslave` and the default rprivate: private, slave, shared or rshared."""
    non_recursive: Annotated[bool, SpecField(_BIND_OPTION)] = False
    read_only_non_recursive: Annotated[bool, SpecField(_BIND_OPTION)] = False
    """`non_recursive` leaves submounts out. `read_only_non_recursive` keeps them writable in a read-only mount."""
    create_source: Annotated[bool, SpecField(_BIND_OPTION)] = False
    """Create the source directory if it is missing, as `-v` does."""
    subpath: Ordinary[str] = ""
    """A directory or file of the volume or image to mount instead of its root."""
    tmpfs_options: ByValue[tuple[str, ...]] = ()
    """In the syntax of mount(8): "mode=1777", "exec"."""
    exclusive: Ordinary[bool] = False
    """At most one task at a time has the source mounted for writing, whatever the update order."""
    create_subpath: Annotated[bool, SpecField(OPERATOR, agent="task-volumes")] = False
    """Create `subpath` if the volume lacks it."""
    in_memory: Ordinary[bool] = False
    """Make a task volume a tmpfs, limited to `tmpfs_size_bytes` if that is set."""
    writable: Annotated[bool, SpecField(OPERATOR, agent="image-mounts")] = False
    """Give an image mount a copy-on-write layer, which is removed with the container."""
    seed_image: Annotated[str, SpecField(OPERATOR, agent="volume-seeds")] = ""
    """The image whose files a `local` volume gets if it is created for this mount. Changing it restarts no task."""
    single_node: Annotated[bool, SpecField(OPERATOR, agent="single-node-volumes")] = False
    """The `local` volume has one copy in the cluster: all tasks with such a mount of it run on the same node."""
    merge_image: Annotated[str, SpecField(OPERATOR, agent="merged-folders")] = ""
    """The pinned image whose files the node merges into the `local` volume, at `subpath`, before a task starts."""
    merge_path: Annotated[str, SpecField(OPERATOR, agent="merged-folders")] = ""
    """The absolute path of the files in a `merge_image` without a manifest: that of a former writable image mount.

    The volume also gets what the replica's last task has written in that mount.
    """


PIPE_PREFIX = "\\\\.\\pipe\\"
"""A Windows named pipe is a bind mount whose source and target start with this."""


def is_named_pipe(path: str) -> bool:
    return path[: len(PIPE_PREFIX)].lower() == PIPE_PREFIX


class FileTarget(Struct, frozen=True, omit_defaults=True, gc=False):
    """Where a secret or config appears in a container: a path, or a name below the default directory.

    A new version reaches tasks by a rolling update or, with `in_place`, by atomically replacing the file in running
    tasks, which are then sent `signal` if it is set. The directory of such a file holds only secrets and configs: the
    image's content there is hidden. The files are on a tmpfs with nosuid and nodev, so any `mode` is safe.
    """

    name: Ordinary[str] = ""
    uid: Ordinary[str] = "0"
    gid: Ordinary[str] = "0"
    mode: Ordinary[int] = 0o444
    in_place: Ordinary[bool] = False
    signal: Ordinary[str] = ""


class SecretReference(Struct, frozen=True, omit_defaults=True, gc=False):
    """`secret_id` is filled in from the name when the service is written.

    With a `variable`, the container gets the secret as that environment variable, and no file.
    """

    secret_id: Ordinary[str] = ""
    secret_name: Ordinary[str] = ""
    file: Ordinary[FileTarget] = FileTarget()
    variable: Annotated[str, SpecField(OPERATOR, agent="container-variables")] = ""

    @property
    def path(self) -> str:
        """The file's path in the container."""
        return posixpath.join("/run/secrets", self.file.name or self.secret_name)


class ConfigReference(Struct, frozen=True, omit_defaults=True, gc=False):
    """`config_id` is filled in from the name when the service is written."""

    config_id: Ordinary[str] = ""
    config_name: Ordinary[str] = ""
    file: Ordinary[FileTarget] = FileTarget()

    @property
    def path(self) -> str:
        """The file's path in the container."""
        return posixpath.join("/", self.file.name or self.config_name)


class HealthConfig(Struct, frozen=True, omit_defaults=True, gc=False):
    """A probe of a running container. 0 means the image's value, or else Docker's default.

    `test` is as in Docker: empty (inherit from the image), ("NONE",), ("CMD", word, ...) or ("CMD-SHELL", line).
    pyswarm adds ("HTTP", "port/path"), ("HTTPS", "port/path"), ("TCP", "port") and ("GRPC", "port[/service]").
    `headers` are sent with HTTP and HTTPS requests, each as "Name: value".
    """

    test: Ordinary[tuple[str, ...]] = ()
    interval_seconds: Ordinary[float] = 0.0
    timeout_seconds: Ordinary[float] = 0.0
    retries: Ordinary[int] = 0
    start_period_seconds: Ordinary[float] = 0.0
    start_interval_seconds: Ordinary[float] = 0.0
    headers: Annotated[tuple[str, ...], SpecField(OPERATOR, agent="extended-probes")] = ()


def without_unused_headers(probe: HealthConfig) -> HealthConfig:
    """Return a probe whose test was changed, without its headers if the new test makes no HTTP request."""
    return probe if probe.test[:1] in (("HTTP",), ("HTTPS",)) else replace(probe, headers=())


class Ulimit(Struct, frozen=True, omit_defaults=True, gc=False):
    """A per-process limit. The name is in lower case, without RLIMIT_; -1 means no limit."""

    name: ByValue[str] = ""
    soft: Ordinary[int] = 0
    hard: Ordinary[int] = 0


HOST_GATEWAY = "host-gateway"
"""In `extra_hosts`, a placeholder for the address of the container's node."""

ISOLATION_MODES = ("process", "hyperv")


class Hook(Struct, frozen=True, omit_defaults=True, gc=False):
    """A command that is executed in a running container. `env` adds to the container's; the others replace its own."""

    command: Ordinary[tuple[str, ...]] = ()
    env: Ordinary[tuple[str, ...]] = ()
    dir: Ordinary[str] = ""
    user: Ordinary[str] = ""
    privileged: Annotated[bool, SpecField(AdminOnly("a privileged hook gives access to the node"))] = False


class ContainerSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    image: Ordinary[str] = ""
    command: Ordinary[tuple[str, ...]] = ()
    args: Ordinary[tuple[str, ...]] = ()
    env: Ordinary[tuple[str, ...]] = ()
    dir: Ordinary[str] = ""
    user: Ordinary[str] = ""
    hostname: Ordinary[str] = ""
    labels: ByValue[Mapping[str, str]] = {}
    mounts: Ordinary[tuple[Mount, ...]] = ()
    stop_signal: Ordinary[str] = ""
    stop_grace_period_seconds: Ordinary[float] = 10.0
    capability_add: ByValue[tuple[str, ...]] = ()
    capability_drop: Ordinary[tuple[str, ...]] = ()
    read_only: Ordinary[bool] = False
    init: Ordinary[bool] = False
    tty: Ordinary[bool] = False
    secrets: Ordinary[tuple[SecretReference, ...]] = ()
    configs: Ordinary[tuple[ConfigReference, ...]] = ()
    healthcheck: Ordinary[HealthConfig] = HealthConfig()
    readiness: Ordinary[HealthConfig] = HealthConfig()
    pre_stop: Ordinary[tuple[str, ...]] = ()
    drain_delay_seconds: Ordinary[float] = 0.0
    dns_servers: Ordinary[tuple[str, ...]] = ()
    dns_search: Ordinary[tuple[str, ...]] = ()
    dns_options: Ordinary[tuple[str, ...]] = ()
    extra_hosts: Ordinary[tuple[str, ...]] = ()
    sysctls: ByValue[Mapping[str, str]] = {}
    ulimits: Ordinary[tuple[Ulimit, ...]] = ()
    open_stdin: Ordinary[bool] = False
    groups: Ordinary[tuple[str, ...]] = ()
    oom_score_adj: ByValue[int] = 0
    new_privileges: Ordinary[bool] = False
    """Whether programs may gain rights that their user does not have, as sudo does.

    An operator may set it: it leads at most to root in the container, which `user` gives anyway.
    """
    domainname: Ordinary[str] = ""
    confinement: Ordinary[Confinement | None] = None
    tuning: Ordinary[Tuning | None] = None
    """`confinement` and `tuning` are None rather than empty when unused, so that equal specs compare equal."""
    expand_variables: Annotated[bool, SpecField(OPERATOR, agent="container-variables", switch="Expand Variables")] = (
        False
    )
    """`$(NAME)` in variables, command and arguments is replaced by that variable's value, as in Kubernetes."""
    run_as_non_root: Annotated[bool, SpecField(OPERATOR, agent="run-as-non-root", switch="Run As Non-Root")] = False
    """The container does not start if its user, or else the image's, is root."""
    isolation: Annotated[str, SpecField(OPERATOR, agent="isolation")] = ""
    """For Windows containers: one of ISOLATION_MODES. Empty is the Engine's default."""
    credential_spec: Annotated[
        str,
        SpecField(
            AdminOnly("a credential spec gives access to a domain account that the node may use"),
            agent="credential-spec",
        ),
    ] = ""
    """For Windows containers: the location of the gMSA credential spec on the node, "file:NAME" or "registry:NAME"."""
    post_start: Annotated[tuple[Hook, ...], SpecField(OPERATOR, agent="post-start-hooks")] = ()
    """For a task's main container: run in this order after its start. The task runs once all have succeeded."""
    user_namespace: Annotated[str, SpecField(OPERATOR, agent="user-namespaces")] = ""
    """With AUTO, the container's users, root included, have unprivileged IDs on the node."""
    layer_limit_bytes: Annotated[int, SpecField(OPERATOR, agent="layer-limits")] = 0
    """The most that the container's writable layer may hold; 0 means no limit."""


SWITCHES: Final = {name: field.switch for name, field in declarations(ContainerSpec).items() if field.switch}
"""The headings of a container's switches, by field name."""


def payload_id(reference: SecretReference | ConfigReference) -> str:
    """Return the id of the referenced secret or config."""
    return reference.secret_id if isinstance(reference, SecretReference) else reference.config_id


def files_of(container: ContainerSpec) -> tuple[SecretReference | ConfigReference, ...]:
    """Return the secrets and configs that a container gets as files."""
    return (*[secret for secret in container.secrets if not secret.variable], *container.configs)


def replaced_files(container: ContainerSpec) -> tuple[SecretReference | ConfigReference, ...]:
    return tuple([reference for reference in files_of(container) if reference.file.in_place])


class RestartPolicy(Struct, frozen=True, omit_defaults=True, gc=False):
    """`window_seconds` 0 counts attempts over the slot's whole history; `max_attempts` 0 never gives up.

    In a crash loop the delay doubles up to `max_delay_seconds`; 0 keeps the delay constant.
    """

    condition: Ordinary[RestartCondition] = RestartCondition.ANY
    delay_seconds: Ordinary[float] = 5.0
    max_attempts: Ordinary[int] = 0
    window_seconds: Ordinary[float] = 0.0
    max_delay_seconds: Ordinary[float] = 60.0


PRIORITY_MAX = 1000
"""The largest absolute value of a placement's priority."""


class Placement(Struct, frozen=True, omit_defaults=True, gc=False):
    """`affinities` name services to be near to or away from (common/specs/affinity.py).

    Among tasks that are pending at the same time, those with the highest `priority` are placed first. No running task
    is preempted.
    """

    constraints: Ordinary[tuple[str, ...]] = ()
    preferences: Ordinary[tuple[str, ...]] = ()
    max_replicas: Ordinary[int] = 0
    platforms: Ordinary[tuple[Platform, ...]] = ()
    affinities: Ordinary[tuple[str, ...]] = ()
    strategy: Ordinary[PlacementStrategy] = PlacementStrategy.SPREAD
    priority: Ordinary[int] = 0


LOG_DRIVERS = ("json-file", "local", "syslog", "journald", "gelf", "fluentd", "splunk", "none")
"""The names of the logging drivers."""


class LogDriver(Struct, frozen=True, omit_defaults=True, gc=False):
    """Where the output of tasks goes (common/specs/log_settings.py); without a name, the driver is json-file."""

    name: ByValue[str] = ""
    options: ByValue[Mapping[str, str]] = {}


COMPANIONS_MAX = 16

MAIN_CONTAINER = "main"
"""The name of a main container whose task does not give it one."""


class Companion(Struct, frozen=True, omit_defaults=True, gc=False):
    """An init container or sidecar. It shares the main container's networks, host name, DNS settings and /dev/shm."""

    name: Ordinary[str] = ""
    kind: Ordinary[CompanionKind] = CompanionKind.UNSET
    container_spec: Ordinary[ContainerSpec] = ContainerSpec()
    resources: Ordinary[ResourceRequirements] = ResourceRequirements()
    blocks_start: Ordinary[bool] = False
    """The next container waits for this sidecar's health check."""


class OneOff(Struct, frozen=True, omit_defaults=True, gc=False):
    """Marks a job that `compose run` has made from `service`. It runs at most once, and is then removed.

    It belongs to its stack, but to none of the stack's deployments. If it `is_attached`, it starts when a client has
    attached, and is stopped when that client has gone.
    """

    service: Ordinary[str] = ""
    is_attached: Ordinary[bool] = False
    auto_remove: Ordinary[bool] = False


class TaskSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    container_spec: Ordinary[ContainerSpec] = ContainerSpec()
    resources: Ordinary[ResourceRequirements] = ResourceRequirements()
    restart_policy: Ordinary[RestartPolicy] = RestartPolicy()
    placement: Ordinary[Placement] = Placement()
    force_update: Ordinary[int] = 0
    log_driver: Ordinary[LogDriver] = LogDriver()
    networks: Ordinary[tuple[NetworkReference, ...]] = ()
    """Sorted by name: the first is the container's eth0."""
    companions: Annotated[tuple[Companion, ...], SpecField(OPERATOR, agent="companions")] = ()
    """In the order in which they start, all before the main container. `resources` is the main container's alone."""
    main_container: Annotated[str, SpecField(OPERATOR, agent="companions")] = ""
    """A name for the main container among its companions."""
    fs_group: Annotated[str, SpecField(OPERATOR, agent="task-volumes")] = ""
    """The id of a group that all containers join and that may write the volumes. A string, to tell 0 from unset."""
    one_off: Annotated[OneOff | None, SpecField(OPERATOR, agent="one-off-tasks")] = None
    restarts: Annotated[int, SpecField(OPERATOR, since=8)] = 0
    """Counts restarts, as `force_update` counts recreations. Only the managers see it."""


def containers_of(task: TaskSpec) -> tuple[ContainerSpec, ...]:
    """Return all containers of a task, the main one first. A rule about a task's containers applies to each of them."""
    if not task.companions:
        return (task.container_spec,)
    return (task.container_spec, *(companion.container_spec for companion in task.companions))


def uses_host_network(task: TaskSpec) -> bool:
    return any(HOST in (network.network_id, network.network_name) for network in task.networks)


def map_containers(task: TaskSpec, change: Callable[[ContainerSpec], ContainerSpec]) -> TaskSpec:
    main = change(task.container_spec)
    companions = tuple(replace(c, container_spec=change(c.container_spec)) for c in task.companions)
    return replace(task, container_spec=main, companions=companions)


def container_names(task: TaskSpec) -> tuple[str, ...]:
    """Return the names of a task's containers, in the order of `containers_of`."""
    return (task.main_container or MAIN_CONTAINER, *(companion.name for companion in task.companions))


def named_containers(task: TaskSpec) -> dict[str, ContainerSpec]:
    return dict(zip(container_names(task), containers_of(task), strict=True))


def images_of(task: TaskSpec) -> tuple[str, ...]:
    """Return the distinct images that a task uses: its containers', the main one's first, then its mounts'."""
    if not task.companions and not task.container_spec.mounts:
        return (task.container_spec.image,)
    mounted = (image for mount in mounts_of(task) for image in (image_of_mount(mount), mount.merge_image) if image)
    return tuple(dict.fromkeys([*container_images_of(task), *mounted]))


def container_images_of(task: TaskSpec) -> tuple[str, ...]:
    """Return the distinct images that a task's containers run, the main one's first."""
    return tuple(dict.fromkeys(container.image for container in containers_of(task)))


def image_of_mount(mount: Mount) -> str:
    """Return the image that a mount shows or seeds its volume from, or "" if it has none."""
    return mount.source if mount.type is MountType.IMAGE else mount.seed_image


def map_mount_images(container: ContainerSpec, change: Callable[[str], str]) -> ContainerSpec:
    """Return the container with `change` applied to the images of its image mounts, volume seeds and merges."""

    def changed(mount: Mount) -> Mount:
        if mount.type is MountType.IMAGE:
            return replace(mount, source=change(mount.source))
        seed, merged = (image and change(image) for image in (mount.seed_image, mount.merge_image))
        return replace(mount, seed_image=seed, merge_image=merged)

    return replace(container, mounts=tuple(map(changed, container.mounts)))


def mounts_of(task: TaskSpec) -> tuple[Mount, ...]:
    """Return the mounts of all containers of a task. Several may have the same source or target."""
    if not task.companions:
        return task.container_spec.mounts
    return tuple(mount for container in containers_of(task) for mount in container.mounts)


def secrets_of(task: TaskSpec) -> tuple[SecretReference, ...]:
    """Return the secrets of all containers of a task, both files and variables."""
    if not task.companions:
        return task.container_spec.secrets
    return tuple(secret for container in containers_of(task) for secret in container.secrets)


def configs_of(task: TaskSpec) -> tuple[ConfigReference, ...]:
    if not task.companions:
        return task.container_spec.configs
    return tuple(config for container in containers_of(task) for config in container.configs)


def payload_ids_of(task: TaskSpec) -> list[str]:
    """Return the ids of the secrets and configs of all containers of a task."""
    ids: list[str] = []
    for container in containers_of(task):
        if container.secrets or container.configs:
            ids += [ref.secret_id for ref in container.secrets] + [ref.config_id for ref in container.configs]
    return ids


def reservations_of(task: TaskSpec) -> Resources:
    """Return what a task reserves on its node: for each resource, the peak need of its containers.

    That is the main container with all sidecars, or an init container with the sidecars that start before it.
    """
    if not task.companions:
        return task.resources.reservations
    peak = sidecars = NO_RESOURCES
    for companion in task.companions:
        running = combine(sidecars, companion.resources.reservations, add)
        if companion.kind is CompanionKind.SIDECAR:
            sidecars = running
        else:
            peak = combine(peak, running, max)
    return combine(peak, combine(sidecars, task.resources.reservations, add), max)


class ReplicatedMode(Struct, frozen=True, omit_defaults=True, gc=False):
    replicas: Ordinary[int] = 1


class Autoscale(Struct, frozen=True, omit_defaults=True, gc=False):
    """Bounds and targets for the replica count, which the leader then stores as a `Scale`.

    Targets are per replica, and 0 means none. CPU and memory are each either absolute or a percentage of the
    reservation, else of the limit. `cpu_pressure_percent` is the share of time that tasks wait for a CPU.
    """

    min_replicas: Ordinary[int] = 1
    max_replicas: Ordinary[int] = 0
    nano_cpus: Ordinary[int] = 0
    cpu_percent: Ordinary[float] = 0.0
    memory_bytes: Ordinary[int] = 0
    memory_percent: Ordinary[float] = 0.0
    cpu_pressure_percent: Ordinary[float] = 0.0
    scale_down_after_seconds: Ordinary[float] = 300.0

    def clamp(self, replicas: int) -> int:
        return max(self.min_replicas, min(replicas, self.max_replicas))


class GlobalMode(Struct, frozen=True, omit_defaults=True, gc=False):
    pass


class ReplicatedJob(Struct, frozen=True, omit_defaults=True, gc=False):
    """Tasks that run to completion: `total_completions` of them, at most `max_concurrent` (0: all) at once."""

    max_concurrent: Ordinary[int] = 1
    total_completions: Ordinary[int] = 1


class GlobalJob(Struct, frozen=True, omit_defaults=True, gc=False):
    """One task runs to completion on every node that matches."""


class ServiceMode(Struct, frozen=True, omit_defaults=True, gc=False):
    """Exactly one is set. (`global` is a keyword of Python, hence the suffix.)"""

    replicated: Ordinary[ReplicatedMode | None] = None
    global_mode: Ordinary[GlobalMode | None] = None
    replicated_job: Ordinary[ReplicatedJob | None] = None
    global_job: Ordinary[GlobalJob | None] = None

    @property
    def name(self) -> str:
        """The mode's name, as `--mode` takes it."""
        return next((mode for mode, value in zip(MODES, self._all, strict=True) if value is not None), "replicated")

    @property
    def count(self) -> int:
        """How many modes are set; a valid spec has one."""
        return sum(value is not None for value in self._all)

    @property
    def is_job(self) -> bool:
        return self.replicated_job is not None or self.global_job is not None

    @property
    def is_per_node(self) -> bool:
        """Whether its slots are nodes rather than numbers."""
        return self.global_mode is not None or self.global_job is not None

    @property
    def _all(self) -> tuple[object | None, ...]:
        return (self.replicated, self.global_mode, self.replicated_job, self.global_job)


MODES = ("replicated", "global", "replicated-job", "global-job")
"""The service modes, as named in flags and stack files."""


class CronSchedule(Struct, frozen=True, omit_defaults=True, gc=False):
    """When a job runs: five cron fields, read in a time zone.

    A run that could not start on time (no leader, no quorum) may start up to `missed_run_window_seconds` late. If
    several were missed, only the last one starts. Besides the last run, `keep_completed` completed and `keep_failed`
    failed runs are kept with their tasks.
    """

    expression: Ordinary[str] = ""
    time_zone: Ordinary[str] = "UTC"
    concurrency: Ordinary[Concurrency] = Concurrency.FORBID
    missed_run_window_seconds: Ordinary[float] = 300.0
    keep_completed: Ordinary[int] = 3
    keep_failed: Ordinary[int] = 1
    suspended: Ordinary[bool] = False


class UpdateConfig(Struct, frozen=True, omit_defaults=True, gc=False):
    """`parallelism` 0 updates all slots at once.

    A new task that does not run before the progress deadline (0: never) has failed. `canary` steps ("1", "25%") are how
    many slots are updated and must pass their monitor period before the update continues.
    """

    parallelism: Ordinary[int] = 1
    delay_seconds: Ordinary[float] = 0.0
    failure_action: Ordinary[FailureAction] = FailureAction.PAUSE
    monitor_seconds: Ordinary[float] = 5.0
    max_failure_ratio: Ordinary[float] = 0.0
    order: Ordinary[UpdateOrder] = UpdateOrder.STOP_FIRST
    progress_deadline_seconds: Ordinary[float] = 600.0
    canary: Ordinary[tuple[str, ...]] = ()


class MoveConfig(Struct, frozen=True, omit_defaults=True, gc=False):
    """The disruption budget for moving running tasks, in a drain or a rebalance.

    At most `parallelism` slots are disrupted at once, for any reason; 0 means a quarter, rounded up. The
    default order is start-first, except for a single replica that is updated stop-first, which may be unsafe to run
    twice. `rebalances`: rebalance automatically when a node joins or returns.
    """

    parallelism: Ordinary[int] = 0
    order: Ordinary[UpdateOrder] = UpdateOrder.UNSET
    rebalances: Ordinary[bool] = False


class PortConfig(Struct, frozen=True, omit_defaults=True, gc=False):
    """`published_port` 0 asks the allocator for one.

    `host_ip` is an address in 127.0.0.0/8 for a port that only the nodes' own processes may reach, and otherwise empty.
    A port that `is_private` admits only clients with private addresses, and the nodes. The managers set both in
    `Service.ports`, also from the service's labels (common/specs/port_access.py).
    """

    name: Ordinary[str] = ""
    protocol: Ordinary[str] = "tcp"
    target_port: Ordinary[int] = 0
    published_port: ByValue[int] = 0
    publish_mode: Ordinary[PublishMode] = PublishMode.INGRESS
    host_ip: Ordinary[str] = ""
    is_private: Annotated[bool, SpecField(OPERATOR, since=8)] = False

    @property
    def bound_protocol(self) -> str:
        """The protocol with its restriction: "tcp@127.0.0.1" or "tcp@private". Other programs get this form.

        An older version would drop a separate field, and so open the port to the network. It either passes an unknown
        protocol on unchanged or refuses it.
        """
        if self.host_ip:
            return f"{self.protocol}@{self.host_ip}"
        return self.protocol + PRIVATE_SUFFIX if self.is_private else self.protocol


PRIVATE_SUFFIX = "@private"


def is_private_protocol(bound_protocol: str) -> bool:
    return bound_protocol.endswith(PRIVATE_SUFFIX)


def without_privacy(bound_protocol: str) -> str:
    return bound_protocol.removesuffix(PRIVATE_SUFFIX)


def split_bound_protocol(bound_protocol: str) -> tuple[str, str]:
    """Return the protocol and the address in `PortConfig.bound_protocol`. A malformed text is all protocol."""
    bound_protocol = without_privacy(bound_protocol)
    protocol, _, host_ip = bound_protocol.partition("@")
    return (protocol, host_ip) if host_ip else (bound_protocol, "")


class EndpointSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    mode: Ordinary[str] = "vip"
    ports: Ordinary[tuple[PortConfig, ...]] = ()
    routes: Ordinary[tuple[Route, ...]] = ()


class Dependency(Struct, frozen=True, omit_defaults=True, gc=False):
    """Another service, by its full name, that must be up before this one starts for the first time.

    An optional dependency is skipped if it cannot start.
    """

    service: Ordinary[str] = ""
    condition: Ordinary[StartCondition] = StartCondition.UNSET
    is_optional: Ordinary[bool] = False


class ServiceSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    name: Ordinary[str] = ""
    labels: ByValue[Mapping[str, str]] = {}
    task_template: Ordinary[TaskSpec] = TaskSpec()
    mode: Ordinary[ServiceMode] = ServiceMode()
    update_config: Ordinary[UpdateConfig] = UpdateConfig()
    rollback_config: Ordinary[UpdateConfig] = UpdateConfig()
    endpoint_spec: Ordinary[EndpointSpec] = EndpointSpec()
    move_config: Ordinary[MoveConfig] = MoveConfig()
    schedule: Ordinary[CronSchedule | None] = None
    volume_policy: Ordinary[VolumePolicy] = VolumePolicy.UNSET
    depends_on: Ordinary[tuple[Dependency, ...]] = ()
    autoscale: Ordinary[Autoscale | None] = None
    """If set, the mode's `replicas` is only the initial count."""
    stable_slots: Ordinary[StableSlots] = StableSlots.UNSET
    time_limit_seconds: Ordinary[float] = 0.0
    """How long one run of a job may last, including its waits and retries; 0 for no limit."""
    persistence: Ordinary[Persistence] = Persistence.UNSET
    member_group: Ordinary[str] = ""
    """Names the services of a stack that form one clustered program. Empty leaves that to a guess; "none" opts out."""

    @property
    def replicas_max(self) -> int | None:
        """The maximum replica count without a change of spec; None unless the service is replicated."""
        if self.mode.replicated is None:
            return None
        return self.mode.replicated.replicas if self.autoscale is None else self.autoscale.max_replicas


_NEWER_VALUES: Final = {
    "FailureAction.RETRY": SpecField(OPERATOR),
    "MountType.TASK": SpecField(OPERATOR, agent="task-volumes"),
    "MountType.IMAGE": SpecField(OPERATOR, agent="image-mounts"),
}
"""Enum values that are newer than their field. The field's own declaration decides who may set them."""


@cache
def spec_fields() -> Mapping[str, SpecField]:
    """Return all declarations in a service's spec by full name, such as "TaskSpec.fs_group"."""
    records = (cls for cls in nested_types(ServiceSpec) if issubclass(cls, Struct))
    fields = {f"{cls.__name__}.{name}": field for cls in records for name, field in declarations(cls).items()}
    return fields | _NEWER_VALUES


class SecretSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    """`data` never crosses the API; it goes to the nodes whose tasks use it, and stays in their memory.

    With a template driver it is filled in for each task (common/template/payload_template.py).
    """

    name: str = ""
    labels: Mapping[str, str] = {}
    data: bytes = b""
    template_driver: str = ""

    def __repr__(self) -> str:
        return f"<SecretSpec {self.name}>"  # the data must never be logged


class ConfigSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    name: str = ""
    labels: Mapping[str, str] = {}
    data: bytes = b""
    template_driver: str = ""


DRAIN_TIMEOUT_SECONDS = 300.0
"""How long tasks may keep running on a drained node while their replacements start."""


class NodeSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    name: str = ""
    labels: Mapping[str, str] = {}
    role: Role = Role.WORKER
    availability: Availability = Availability.ACTIVE
    drain_timeout_seconds: float = DRAIN_TIMEOUT_SECONDS


class ClusterSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    task_history_retention_limit: int = 5
    heartbeat_period_seconds: float = 0.5
    node_cert_expiry_seconds: float = 90 * 24 * 3600.0
    autolock: bool = False
    """Whether a restarted manager needs the unlock key before it rejoins the others."""
    default_address_pools: tuple[str, ...] = ()
    subnet_size: int = 0
    data_path_port: int = 0
    """The three fields above are set when the cluster is created; networks.py has their defaults."""
    mesh_nodes: tuple[str, ...] = ()
    """Constraints that select the routing mesh's entry nodes. Without any, every node is one."""
    hidden_from_workers: bool = False
    """Whether services, tasks and nodes are hidden from workers (manager/api/discovery.py)."""
    remove_down_nodes_after_seconds: float = 0.0
    """How long a node may be down before it is removed; 0 means never (operations/dead_nodes.py)."""
    labels: Mapping[str, str] = {}
    without_effect: Mapping[str, str] = {}
    """Docker settings stored only so that its clients can read them back: JSON by path, as "Raft.ElectionTick"."""


def route_secret_names(spec: ServiceSpec) -> list[str]:
    """Return the names of the secrets that a service's routes use as certificates or for passwords."""
    routes = spec.endpoint_spec.routes
    return sorted({name for route in routes for name in (route.certificate, route.options.basic_auth) if name})


def map_mounts(spec: ServiceSpec, change: Callable[[Mount], Mount]) -> ServiceSpec:
    """Return the spec with `change` applied to the mounts of all its containers."""
    task = map_containers(spec.task_template, lambda item: replace(item, mounts=tuple(map(change, item.mounts))))
    return replace(spec, task_template=task)
