"""Every field of a service's spec has a complete declaration (docs/contributing/extending.md)."""

from collections.abc import Iterable

from msgspec import Struct

from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.model.fields import AdminOnly, names_used, nested_types, plain_fields
from pyswarm.proto.model.spec import (
    SWITCHES,
    Companion,
    ContainerSpec,
    Mount,
    ServiceSpec,
    TaskSpec,
    spec_fields,
)
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2, types_pb2

RELEASED = """
    Autoscale: min_replicas max_replicas nano_cpus cpu_percent memory_bytes memory_percent cpu_pressure_percent
    Autoscale: scale_down_after_seconds
    Companion: name kind container_spec resources blocks_start
    ConfigReference: config_id config_name file
    Confinement: privileged devices device_rules device_requests shm_size_bytes pid_namespace ipc_namespace
    Confinement: uts_namespace cgroup_namespace seccomp apparmor own_paths masked_paths read_only_paths
    ContainerSpec: image command args env dir user hostname labels mounts stop_signal stop_grace_period_seconds
    ContainerSpec: capability_add capability_drop read_only init tty secrets configs healthcheck readiness pre_stop
    ContainerSpec: drain_delay_seconds dns_servers dns_search dns_options extra_hosts sysctls ulimits open_stdin
    ContainerSpec: groups oom_score_adj new_privileges domainname confinement tuning expand_variables run_as_non_root
    ContainerSpec: isolation credential_spec post_start user_namespace layer_limit_bytes
    CronSchedule: expression time_zone concurrency missed_run_window_seconds keep_completed keep_failed suspended
    Dependency: service condition is_optional
    Device: source target permissions
    DeviceLimits: path weight read_bytes written_bytes reads writes
    DeviceRequest: driver count ids capabilities options
    EndpointSpec: mode ports routes
    FailureAction: RETRY
    FileTarget: name uid gid mode in_place signal
    GenericResource: kind count name
    HealthConfig: test interval_seconds timeout_seconds retries start_period_seconds start_interval_seconds headers
    Hook: command env dir user privileged
    LogDriver: name options
    Mount: type source target read_only tmpfs_size_bytes no_copy rslave volume propagation non_recursive
    Mount: read_only_non_recursive create_source subpath tmpfs_options exclusive create_subpath in_memory writable
    Mount: seed_image single_node merge_image merge_path
    MountType: TASK IMAGE
    MoveConfig: parallelism order rebalances
    NetworkReference: network_id network_name aliases options ready_aliases task_aliases port_map
    OneOff: service is_attached auto_remove
    Placement: constraints preferences max_replicas platforms affinities strategy priority
    Platform: architecture os
    PortConfig: name protocol target_port published_port publish_mode host_ip
    PortMapping: port target_port protocol
    ReplicatedJob: max_concurrent total_completions
    ReplicatedMode: replicas
    ResourceRequirements: limits reservations
    Resources: nano_cpus memory_bytes pids generic swap_bytes
    ResponseHeader: name value
    RestartPolicy: condition delay_seconds max_attempts window_seconds max_delay_seconds
    Route: host path target_port protocol certificate is_exact_path options
    RouteOptions: redirect basic_auth allow strip_prefix sticky hsts_seconds response_headers compress timeout_seconds
    RouteOptions: websocket_timeout_seconds max_body_bytes backend inherit cors_preflight
    SecretReference: secret_id secret_name file variable
    ServiceMode: replicated global_mode replicated_job global_job
    ServiceSpec: name labels task_template mode update_config rollback_config endpoint_spec move_config schedule
    ServiceSpec: volume_policy depends_on autoscale stable_slots time_limit_seconds persistence member_group
    TaskSpec: container_spec resources restart_policy placement force_update log_driver networks companions
    TaskSpec: main_container fs_group one_off
    Tuning: cpu_shares cpu_quota_us cpu_period_us cpu_realtime_runtime_us cpu_realtime_period_us cpuset_cpus
    Tuning: cpuset_mems memory_reservation_bytes swappiness oom_kill_disable blkio_weight device_limits cgroup_parent
    Ulimit: name soft hard
    UpdateConfig: parallelism delay_seconds failure_action monitor_seconds max_failure_ratio order
    UpdateConfig: progress_deadline_seconds canary
    VolumeSpec: driver options labels
"""
"""The fields and enum values of the previous release. Add the new ones at each release, and remove their `since`."""

RELEASED_NAMES = {
    f"{record}.{name}"
    for record, _, names in (line.strip().partition(":") for line in RELEASED.splitlines())
    for name in names.split()
}
UNRELEASED = {name: field for name, field in spec_fields().items() if name not in RELEASED_NAMES}
RUNTIME_FIELDS = {*runtime_pb2.ContainerConfig.DESCRIPTOR.fields_by_name, *types_pb2.Mount.DESCRIPTOR.fields_by_name}


def defaults_in(root: type[Struct]) -> dict[str, object]:
    return {
        f"{record.__name__}.{field.name}": field.default_factory() if callable(field.default_factory) else field.default
        for record in nested_types(root)
        if issubclass(record, Struct)
        for field in plain_fields(record)
    }


def in_released_records(names: Iterable[str]) -> list[str]:
    """The fields of a new record are covered by the new field that holds it."""
    records = {name.partition(".")[0] for name in RELEASED_NAMES}
    return [name for name in names if name.partition(".")[0] in records]


def test_every_field_is_declared() -> None:
    assert defaults_in(ServiceSpec).keys() - spec_fields().keys() == set(), "add a SpecField to its annotation"


def test_every_manager_can_store_the_released_fields() -> None:
    assert [name for name in RELEASED_NAMES if spec_fields()[name].since] == []


def test_a_new_field_declares_the_unreleased_format() -> None:
    assert [name for name in in_released_records(UNRELEASED) if UNRELEASED[name].since != FORMAT] == []


def test_a_new_field_of_a_task_declares_a_new_agent_feature() -> None:
    """An older agent refuses a task with a field that it does not know, so the scheduler must choose another node."""
    released = {spec_fields()[name].agent for name in RELEASED_NAMES}
    new = in_released_records(UNRELEASED.keys() & defaults_in(TaskSpec).keys())
    new.remove("TaskSpec.restarts")  # it is not sent
    assert [name for name in new if UNRELEASED[name].agent in released] == []


def test_only_what_a_task_holds_declares_an_agent_feature() -> None:
    """The scheduler looks nowhere else."""
    owners = {name.partition(".")[0] for name, field in spec_fields().items() if field.agent}
    assert owners <= {each.__name__ for each in nested_types(TaskSpec)}


def test_a_switch_is_a_boolean_of_a_container_with_the_same_name_in_the_runtime() -> None:
    assert {name for name, field in spec_fields().items() if field.switch} == {f"ContainerSpec.{n}" for n in SWITCHES}
    assert set(SWITCHES) <= RUNTIME_FIELDS
    assert all(getattr(ContainerSpec(), name) is False for name in SWITCHES)


def test_a_field_for_admins_is_empty_by_default() -> None:
    """Its rule lets operators write the empty value."""
    defaults = defaults_in(ServiceSpec)
    assert [
        name for name, field in spec_fields().items() if isinstance(field.access, AdminOnly) and defaults[name]
    ] == []


def test_names_are_found_at_any_depth() -> None:
    names = frozenset({"TaskSpec.companions", "Companion", "MountType.TASK", "ContainerSpec.tty", "Mount.subpath"})
    sidecar = Companion(container_spec=ContainerSpec(mounts=(Mount(), Mount(MountType.TASK)), tty=True))
    assert not names_used(ServiceSpec(task_template=TaskSpec(ContainerSpec(mounts=(Mount(),)))), names)
    assert list(names_used(ServiceSpec(task_template=TaskSpec(companions=(sidecar,))), names)) == [
        "TaskSpec.companions",
        "Companion",
        "MountType.TASK",
        "ContainerSpec.tty",
    ]
