"""Validate the specs of services, nodes and the cluster before they are stored (pure).

The rules are Swarm's (SwarmKit manager/controlapi/service.go), and all problems of a spec are reported at once. The API
checks whether names and ports are free, since that depends on the store. Containers are validated in
container.py and companions.py, and networks in network.py.
"""

from collections.abc import Iterator
from enum import IntEnum
from typing import Final

from pyswarm.common.problems import label_problems, negative_problems, problems_from, raise_if_any, size_problems
from pyswarm.common.rules.storage.persistence import PERSISTENT_LABEL, PERSISTENT_VALUES, requested_persistence
from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.common.specs.autoscale import autoscale_problems
from pyswarm.common.specs.canary import canary_problems
from pyswarm.common.specs.constraint import parse_constraint, parse_preference
from pyswarm.common.specs.devices.gpu_reservations import task_problems
from pyswarm.common.specs.log_settings import log_driver_problems
from pyswarm.common.specs.masking import masked_text_problems
from pyswarm.common.specs.metadata_access import metadata_label_problems
from pyswarm.common.specs.storage.backup_labels import default_label_problems
from pyswarm.common.specs.storage.restore_points import point_label_problems
from pyswarm.common.specs.storage.single_node_labels import single_node_label_problems
from pyswarm.common.template.spec_texts import ordinal_problems
from pyswarm.common.validation.companions import companions_problems
from pyswarm.common.validation.confinement import tuning_problems
from pyswarm.common.validation.container import container_problems
from pyswarm.common.validation.network import data_path_problems
from pyswarm.common.validation.network_attachments import reference_problems
from pyswarm.common.validation.port_labels import port_label_problems
from pyswarm.common.validation.resources import requirement_problems
from pyswarm.common.validation.routes import routes_problems
from pyswarm.common.validation.user_namespace import user_namespace_problems
from pyswarm.common.validation.volumes import (
    cluster_use_problems,
    failover_problems,
    single_node_problems,
    task_volume_problems,
)
from pyswarm.common.values.cron import check_schedule
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, NAME_REMEDY, is_object_name
from pyswarm.common.values.ports import is_loopback_ipv4
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.spec import (
    MODES,
    PRIORITY_MAX,
    ClusterSpec,
    EndpointSpec,
    MoveConfig,
    NodeSpec,
    Placement,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import FailureAction, Persistence, PlacementStrategy, PublishMode, UpdateOrder

GROUP_ID_MAX: Final = 2**32 - 2
MAX_REPLICAS: Final = 1_000_000
"""This is more than any cluster can run. It catches typos that would create a huge number of tasks."""

PORTS_MAX: Final = 2500
"""One Raft entry holds a service's ports several times: in its current and earlier specs, and in its stack's."""
MAX_SERVICE_BYTES: Final = 500 * 1024
"""A service is stored with its current and previous spec, and written with its revision. All of that must fit in one
Raft entry (manager/store/batch.py).
"""

MAX_NODE_BYTES: Final = 64 * 1024
"""The limit is low because managers write many nodes in one Raft entry."""

MIN_CERT_EXPIRY_SECONDS: Final = 3600.0
MIN_DOWN_SECONDS = 10.0
MIN_HEARTBEAT_SECONDS: Final = 0.1


def validate_service_spec(spec: ServiceSpec) -> None:
    """Raise `InvalidArgument` (or `InvalidReference`) that lists all problems of `spec`."""
    subject = f"service {spec.name}" if is_object_name(spec.name) else "service"
    raise_if_any(subject, service_problems(spec))


def validate_node_spec(spec: NodeSpec) -> None:
    """Raise `InvalidArgument` that lists all problems of `spec`."""
    raise_if_any("node", _node_problems(spec))


def validate_cluster_spec(spec: ClusterSpec) -> None:
    """Raise `InvalidArgument` that lists all problems of `spec`."""
    raise_if_any("cluster", _cluster_problems(spec))


def service_problems(spec: ServiceSpec) -> Iterator[Problem]:
    """Yield the problems of `spec` one by one, so that the stack file loader can add line numbers."""
    template = spec.task_template
    yield from _name_problems("service name", spec.name)
    yield from masked_text_problems(spec)
    yield from label_problems(spec.labels)
    yield from container_problems(template.container_spec)
    if template.container_spec.tuning is not None:
        yield from tuning_problems(template.container_spec.tuning, template.resources.limits)
    yield from task_problems(template)
    yield from requirement_problems(template.resources)
    yield from companions_problems(template)
    yield from user_namespace_problems(template)
    yield from task_volume_problems(template)
    yield from failover_problems(spec)
    yield from default_label_problems(spec.labels)
    yield from point_label_problems(spec.labels)
    yield from metadata_label_problems(spec.labels)
    yield from port_label_problems(spec)
    yield from cluster_use_problems(spec)
    yield from single_node_problems(spec)
    yield from single_node_label_problems(spec)
    yield from _fs_group_problems(template.fs_group)
    yield from _restart_problems(template.restart_policy)
    yield from _placement_problems(template.placement)
    yield from negative_problems("force_update", template.force_update)
    yield from log_driver_problems(template.log_driver)
    yield from _mode_problems(spec.mode)
    yield from autoscale_problems(spec, replicas_max=MAX_REPLICAS)
    yield from _job_problems(spec)
    yield from _stable_slot_problems(spec)
    yield from _persistence_problems(spec)
    yield from ordinal_problems(spec)
    yield from _update_problems("update", spec.update_config)
    yield from _update_problems("rollback", spec.rollback_config)
    yield from negative_problems("move parallelism", spec.move_config.parallelism)
    if spec.move_config != MoveConfig() and spec.mode.replicated is None:
        yield Problem("only replicated services are moved and rebalanced", "Remove the move configuration.")
    yield from _schedule_problems(spec)
    yield from _time_limit_problems(spec)
    if any(not dependency.service for dependency in spec.depends_on):
        yield Problem("a dependency has no service name", "Name the service that must start first.")
    if spec.rollback_config.failure_action is FailureAction.ROLLBACK:
        yield Problem(
            "a rollback that fails cannot roll back again",
            "Set the rollback failure action to pause, continue or retry.",
        )
    yield from _endpoint_problems(spec.endpoint_spec)
    yield from routes_problems(spec)
    if template.networks:
        yield from reference_problems(spec)
    if len(spec.endpoint_spec.ports) <= PORTS_MAX:
        yield from size_problems(spec, MAX_SERVICE_BYTES)


def _name_problems(what: str, name: str) -> Iterator[Problem]:
    if not name:
        yield Problem(f"the {what} is missing", f"Give it a {what}.")
    elif len(name) > NAME_CHARACTERS_MAX:
        yield Problem(f"the {what} is too long: {len(name)} characters", f"Use at most {NAME_CHARACTERS_MAX}.")
    elif not is_object_name(name):
        yield Problem(f"the {what} {name!r} is not valid as a DNS name component", NAME_REMEDY)


def _fs_group_problems(group: str) -> Iterator[Problem]:
    if group and whole_number(group, maximum=GROUP_ID_MAX) is None:
        yield Problem(f"invalid fs_group {group!r}", f"Give a numeric group ID from 0 to {GROUP_ID_MAX}.")


def _persistence_problems(spec: ServiceSpec) -> Iterator[Problem]:
    if requested_persistence(spec) is Persistence.PERSISTENT and spec.mode.is_job:
        yield Problem("a job cannot be persistent: each run starts anew", "Remove `persistent`, or mount a volume.")
    if (value := spec.labels.get(PERSISTENT_LABEL)) is not None and value not in PERSISTENT_VALUES:
        yield Problem(f"invalid value {value!r} of the label {PERSISTENT_LABEL}", "Write true or false.")
    if spec.member_group and not is_object_name(spec.member_group):
        yield Problem(f"invalid member_group {spec.member_group!r}", NAME_REMEDY)


def _stable_slot_problems(spec: ServiceSpec) -> Iterator[Problem]:
    if not spec.stable_slots:
        return
    if spec.mode.replicated is None:
        yield Problem("stable slots need a replicated service", "Remove stable_slots, or set the mode to replicated.")
    for what, order in (
        ("update", spec.update_config.order),
        ("rollback", spec.rollback_config.order),
        ("move", spec.move_config.order),
    ):
        if order is UpdateOrder.START_FIRST:
            yield Problem(
                f"the {what} order cannot be start-first: with stable slots, two tasks of one slot never run at once",
                "Use stop-first, or remove stable_slots.",
            )


def _restart_problems(policy: RestartPolicy) -> Iterator[Problem]:
    yield from _unset_problems("restart condition", policy.condition)
    yield from negative_problems("restart delay", policy.delay_seconds)
    yield from negative_problems("restart max attempts", policy.max_attempts)
    yield from negative_problems("restart window", policy.window_seconds)
    yield from negative_problems("restart max delay", policy.max_delay_seconds)


def _placement_problems(placement: Placement) -> Iterator[Problem]:
    for constraint in placement.constraints:
        yield from problems_from(parse_constraint, constraint)
    for preference in placement.preferences:
        yield from problems_from(parse_preference, preference)
    for affinity in placement.affinities:
        yield from problems_from(parse_affinity, affinity)
    yield from _unset_problems("placement strategy", placement.strategy)
    if placement.strategy is PlacementStrategy.BINPACK and placement.preferences:
        yield Problem(
            "placement preferences cannot be combined with bin packing",
            "Remove either the preferences or the strategy.",
        )
    if abs(placement.priority) > PRIORITY_MAX:
        yield Problem(f"invalid priority {placement.priority}", f"Give one from -{PRIORITY_MAX} to {PRIORITY_MAX}.")
    yield from negative_problems("max replicas per node", placement.max_replicas)


def _mode_problems(mode: ServiceMode) -> Iterator[Problem]:
    if mode.count != 1:
        modes = "no mode" if mode.count == 0 else f"{mode.count} modes"
        yield Problem(f"it has {modes}", f"Give it one of {', '.join(MODES)}.")
    if mode.replicated is not None and not 0 <= mode.replicated.replicas <= MAX_REPLICAS:
        yield Problem(f"invalid number of replicas: {mode.replicated.replicas}", f"Use 0 to {MAX_REPLICAS} replicas.")
    if (job := mode.replicated_job) is not None:
        if not 1 <= job.total_completions <= MAX_REPLICAS:
            yield Problem(
                f"invalid number of job completions: {job.total_completions}", f"Use 1 to {MAX_REPLICAS} replicas."
            )
        yield from negative_problems("max concurrent", job.max_concurrent)


def _job_problems(spec: ServiceSpec) -> Iterator[Problem]:
    """Reject update settings: a changed job is run again, not updated (SwarmKit controlapi/service.go)."""
    if spec.task_template.one_off is not None and (spec.mode.replicated_job != ReplicatedJob() or spec.schedule):
        yield Problem("a one-off job has one task and no schedule", "Set the mode to replicated-job, with one replica.")
    if not spec.mode.is_job:
        return
    # The progress deadline is allowed, because it also limits how long the CLI waits for a job.
    allowed = UpdateConfig(progress_deadline_seconds=spec.update_config.progress_deadline_seconds)
    if spec.update_config != allowed or spec.rollback_config != UpdateConfig():
        yield Problem("a job cannot have update or rollback settings", "Remove them: updating a job runs it again.")


def _time_limit_problems(spec: ServiceSpec) -> Iterator[Problem]:
    yield from negative_problems("time limit", spec.time_limit_seconds)
    if spec.time_limit_seconds and not spec.mode.is_job:
        yield Problem("only jobs can have a time limit", "Remove it, or set the mode to replicated-job or global-job.")


def _schedule_problems(spec: ServiceSpec) -> Iterator[Problem]:
    schedule = spec.schedule
    if schedule is None:
        return
    if not spec.mode.is_job:
        yield Problem("only jobs can have a schedule", "Set the mode to replicated-job or global-job.")
    try:
        check_schedule(schedule)
    except InvalidArgument as error:
        yield Problem(error.message, error.remedy)
    yield from _unset_problems("concurrency of runs", schedule.concurrency)
    yield from negative_problems("missed run window", schedule.missed_run_window_seconds)
    yield from negative_problems("number of completed runs to keep", schedule.keep_completed)
    yield from negative_problems("number of failed runs to keep", schedule.keep_failed)


def _update_problems(what: str, config: UpdateConfig) -> Iterator[Problem]:
    yield from _unset_problems(f"{what} failure action", config.failure_action)
    yield from _unset_problems(f"{what} order", config.order)
    yield from negative_problems(f"{what} parallelism", config.parallelism)
    yield from negative_problems(f"{what} delay", config.delay_seconds)
    yield from negative_problems(f"{what} monitor", config.monitor_seconds)
    yield from negative_problems(f"{what} progress deadline", config.progress_deadline_seconds)
    yield from canary_problems(what, config.canary)
    if not 0 <= config.max_failure_ratio <= 1:
        yield Problem(f"invalid {what} failure ratio {config.max_failure_ratio:g}", "Give a ratio from 0 to 1.")


def _endpoint_problems(endpoint: EndpointSpec) -> Iterator[Problem]:
    if endpoint.mode not in ("", "vip", "dnsrr"):
        yield Problem(f"endpoint mode {endpoint.mode!r} is unknown", "Endpoint modes are vip and dnsrr.")
    if len(endpoint.ports) > PORTS_MAX:
        yield Problem(
            f"it publishes {len(endpoint.ports):,} ports, and the maximum is {PORTS_MAX:,}",
            "Narrow the range in `ports` and in the program's settings. For a wider one, remove `ports` and run the "
            "service on the host's network, with `network_mode: host`.",
        )
        return
    published: set[tuple[str, int]] = set()
    for port in endpoint.ports:
        label = f"{port.published_port}:{port.target_port}/{port.protocol}"
        if port.protocol not in ("tcp", "udp", "sctp"):
            yield Problem(f"port {label}: unknown protocol {port.protocol!r}", "Protocols are tcp, udp and sctp.")
        if not 1 <= port.target_port <= 65535:
            yield Problem(f"port {label}: the target port is out of range", "Target ports are 1 to 65535.")
        if not 0 <= port.published_port <= 65535:
            yield Problem(f"port {label}: the published port is out of range", "Published ports are 1 to 65535.")
        if port.host_ip and not is_loopback_ipv4(port.host_ip):
            yield Problem(
                f"port {label}: {port.host_ip[:80]!r} is not an IPv4 loopback address",
                "Use 127.0.0.1 to keep the port off the network. Otherwise remove the address, and list the target in "
                "the service's label com.pyswarm.ports.private or com.pyswarm.ports.public.",
            )
        yield from _unset_problems(f"port {label}: publish mode", port.publish_mode)
        if endpoint.mode == "dnsrr" and port.publish_mode is PublishMode.INGRESS:
            yield Problem(
                f"port {label}: ingress needs a virtual IP, which dnsrr does not have",
                "Publish with mode host, or use endpoint mode vip.",
            )
        key = (port.protocol, port.published_port)
        if port.published_port and key in published:
            yield Problem(
                f"port {port.published_port}/{port.protocol} is published twice", "Publish each port once in a service."
            )
        published.add(key)


def _node_problems(spec: NodeSpec) -> Iterator[Problem]:
    if spec.name:
        yield from _name_problems("node name", spec.name)
    yield from label_problems(spec.labels)
    yield from _unset_problems("role", spec.role)
    yield from _unset_problems("availability", spec.availability)
    yield from negative_problems("drain timeout", spec.drain_timeout_seconds)
    yield from size_problems(spec, MAX_NODE_BYTES)


def _cluster_problems(spec: ClusterSpec) -> Iterator[Problem]:
    if not spec.node_cert_expiry_seconds >= MIN_CERT_EXPIRY_SECONDS:
        yield Problem(
            f"the certificate expiry is too short: {spec.node_cert_expiry_seconds:g} s", "Give at least one hour."
        )
    yield from negative_problems("certificate expiry", spec.node_cert_expiry_seconds)
    if not spec.heartbeat_period_seconds >= MIN_HEARTBEAT_SECONDS:
        yield Problem(
            f"the heartbeat period is too short: {spec.heartbeat_period_seconds:g} s",
            f"Give at least {MIN_HEARTBEAT_SECONDS:g} seconds.",
        )
    yield from negative_problems("heartbeat period", spec.heartbeat_period_seconds)
    yield from negative_problems("time after which nodes are removed", spec.remove_down_nodes_after_seconds)
    if 0 < spec.remove_down_nodes_after_seconds < MIN_DOWN_SECONDS:
        yield Problem(
            f"the delay before down nodes are removed is too short: {spec.remove_down_nodes_after_seconds:g} s",
            f"Give at least {MIN_DOWN_SECONDS:g} seconds, and more than a reboot takes; 0 disables removal.",
        )
    yield from data_path_problems(spec)
    yield from label_problems(spec.labels)
    yield from size_problems(spec, MAX_NODE_BYTES)


def _unset_problems(what: str, value: IntEnum) -> Iterator[Problem]:
    if not value:
        yield Problem(f"the {what} is not set", f"Set the {what}, or leave out the section it is part of.")
