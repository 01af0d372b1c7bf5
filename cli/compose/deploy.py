"""The `deploy:` section of a service: mode, resources, restart, placement, update and rollback.

Compose's `cpus`, `mem_limit`, `memswap_limit` and `pids_limit` are other spellings of `resources.limits`.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from pyswarm.cli.compose.document import Scalar, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import (
    AUTOSCALE,
    DEPLOY,
    DISCRETE_RESOURCE,
    GENERIC_RESOURCE,
    LIMITS,
    MOVE_CONFIG,
    PLACEMENT,
    PREFERENCE,
    RESERVATIONS,
    RESOURCES,
    RESTART_POLICY,
    SCHEDULE,
    UPDATE_CONFIG,
)
from pyswarm.cli.compose.reader import Section
from pyswarm.common.rules.node_support.platforms import parse_platforms
from pyswarm.common.rules.tasks.member_groups import NO_GROUP
from pyswarm.common.specs.autoscale import with_setting
from pyswarm.common.specs.constraint import label_preferences, preference_warnings
from pyswarm.common.specs.storage.failover import FAILOVER_LABEL, FAILOVER_MODES
from pyswarm.common.values.units import whole_number
from pyswarm.proto.model.resources import PIDS_MAX, GenericResource, ResourceRequirements, Resources
from pyswarm.proto.model.spec import (
    MODES,
    PRIORITY_MAX,
    Autoscale,
    CronSchedule,
    EndpointSpec,
    GlobalJob,
    GlobalMode,
    MoveConfig,
    Placement,
    ReplicatedJob,
    ReplicatedMode,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import (
    Concurrency,
    FailureAction,
    Persistence,
    PlacementStrategy,
    RestartCondition,
    StableSlots,
    UpdateOrder,
    VolumePolicy,
    keywords,
)

_MODES = {name: name for name in MODES}
_RESTARTS = {
    "no": RestartCondition.NONE,
    "always": RestartCondition.ANY,
    "unless-stopped": RestartCondition.ANY,
    "on-failure": RestartCondition.ON_FAILURE,
}
MAX_ATTEMPTS = 2**31 - 1

_UNLIMITED = -1


def deployment_of(service: Section, warnings: Warnings) -> ServiceSpec:
    """Return a spec with only what `deploy:` sets, and Swarm's defaults for missing keys. Raises InvalidStackFile."""
    deploy = service.checked_section("deploy", DEPLOY, warnings)
    return ServiceSpec(
        mode=_mode(service, deploy),
        task_template=TaskSpec(
            resources=resources_of(deploy, service, warnings),
            restart_policy=_restart_policy(service, deploy, warnings),
            placement=_placement(service, deploy, warnings),
        ),
        endpoint_spec=EndpointSpec(deploy.choice("endpoint_mode", {"vip": "vip", "dnsrr": "dnsrr"}, "vip")),
        update_config=_update_config(deploy, "update_config", warnings),
        rollback_config=_update_config(deploy, "rollback_config", warnings),
        move_config=_move_config(deploy, warnings),
        schedule=_schedule(deploy, warnings),
        volume_policy=deploy.choice("volume_policy", keywords(VolumePolicy), VolumePolicy.UNSET),
        autoscale=_autoscale(deploy, warnings),
        stable_slots=deploy.choice("stable_slots", keywords(StableSlots), StableSlots.UNSET),
        time_limit_seconds=deploy.duration("time_limit", 0.0),
        persistence=_persistence(deploy),
        member_group=deploy.text("member_group"),
    )


def with_failover_label(labels: dict[str, str], deploy: Section) -> dict[str, str]:
    """Return the service's labels with the one that stores `deploy.failover`. Raises InvalidStackFile."""
    mode = deploy.choice("failover", FAILOVER_MODES, "")
    if not mode:
        return labels
    if labels.get(FAILOVER_LABEL, mode) != mode:
        problem = f"{deploy.path}.failover contradicts the label {FAILOVER_LABEL}"
        raise failure(deploy.location, problem, "Remove the label, which is the same setting.")
    return {**labels, FAILOVER_LABEL: mode}


def warn_about_member_groups(services: Sequence[Section], specs: Sequence[ServiceSpec], warnings: Warnings) -> None:
    """Warn about each `deploy.member_group` that has no effect. `specs` are the parsed `services`."""
    replicas: Counter[str] = Counter()
    for spec in specs:
        if spec.mode.replicated is not None:
            replicas[spec.member_group] += spec.replicas_max or 0

    for service, spec in zip(services, specs, strict=True):
        deploy, group = service.section("deploy"), spec.member_group
        if deploy.get("member_group") is None or group == NO_GROUP:
            continue
        if spec.mode.replicated is None:
            reason = "only replicated services can be members. Use one service for each member"
        elif not group:
            reason = f"it is empty. Name a group, or write `{NO_GROUP}` to keep the service out of all groups"
        elif replicas[group] == 1:
            reason = f"no other replica of this file is in group {group}. Give all members the same group"
        else:
            continue
        deploy.ignore("member_group", reason, warnings)


def _persistence(deploy: Section) -> Persistence:
    if deploy.is_blank("persistent"):
        return Persistence.UNSET
    return Persistence.PERSISTENT if deploy.flag("persistent") else Persistence.DISPOSABLE


def _mode(service: Section, deploy: Section) -> ServiceMode:
    # A service with a schedule is a job.
    mode = deploy.choice("mode", _MODES, "replicated" if deploy.get("schedule") is None else "replicated-job")
    owner, key = _replicas_key(service, deploy)
    replicas = owner.get(key)
    if mode in ("global", "global-job") and replicas is not None:
        raise failure(
            replicas.location,
            f"{owner.name(key)} requires mode: replicated or replicated-job",
            f"A global service runs once on every node: remove {key}.",
        )
    if mode != "replicated-job" and (concurrent := deploy.get("max_concurrent")) is not None:
        raise failure(
            concurrent.location,
            f"{deploy.name('max_concurrent')} requires mode: replicated-job",
            "Remove it, or set the mode.",
        )
    if mode == "global":
        return ServiceMode(global_mode=GlobalMode())
    if mode == "global-job":
        return ServiceMode(global_job=GlobalJob())
    count = owner.integer(key, 1)
    if mode == "replicated-job":
        max_concurrent = deploy.integer("max_concurrent", count)
        return ServiceMode(replicated_job=ReplicatedJob(max_concurrent=max_concurrent, total_completions=count))
    return ServiceMode(replicated=ReplicatedMode(replicas=count))


def _replicas_key(service: Section, deploy: Section) -> tuple[Section, str]:
    """Return where the number of replicas is written: in `deploy.replicas`, or in Compose's `scale`."""
    if service.get("scale") is None:
        return deploy, "replicas"
    if deploy.integer("replicas", scale := service.integer("scale")) != scale:
        message = f"{service.name('scale')} contradicts {deploy.name('replicas')}"
        raise failure(service.table.keys["scale"], message, "Remove one of the two.")
    return service, "scale"


def _autoscale(deploy: Section, warnings: Warnings) -> Autoscale | None:
    if deploy.get("autoscale") is None:
        return None
    section = deploy.checked_section("autoscale", AUTOSCALE, warnings)
    autoscale = Autoscale()
    for key in section.table.entries:
        if key in AUTOSCALE.all_keys:
            autoscale = section.parsed(key, partial(with_setting, autoscale, key), autoscale)
    return autoscale


def resources_of(parent: Section, container: Section, warnings: Warnings) -> ResourceRequirements:
    """Parse the `resources` of `deploy` or of a companion, and the limits of `container`. Raises InvalidStackFile."""
    resources = parent.checked_section("resources", RESOURCES, warnings)
    limits, reservations = resources.section("limits"), resources.section("reservations")
    limits.check_keys(LIMITS, warnings)
    reservations.check_keys(RESERVATIONS, warnings)
    own_limits = Resources(limits.cpus("cpus"), limits.size("memory"), _pids_limit(limits))
    return ResourceRequirements(
        limits=_with_container_limits(own_limits, container, limits.path),
        reservations=Resources(
            reservations.cpus("cpus"),
            reservations.size("memory"),
            reservations.integer("pids"),
            _generic_resources(reservations, warnings),
        ),
    )


def _pids_limit(limits: Section) -> int:
    """Return the PID limit, or 0 if it is unset. In the file, 0 and -1 both mean no limit."""
    if limits.get("pids") is None:
        return 0
    return max(limits.integer("pids", minimum=-1), 0) or PIDS_MAX


def _generic_resources(reservations: Section, warnings: Warnings) -> tuple[GenericResource, ...]:
    resources = []
    expected = "`discrete_resource_spec: {kind, value}`"
    for entry in reservations.checked_items("generic_resources", GENERIC_RESOURCE, warnings, expected=expected):
        discrete = entry.checked_section("discrete_resource_spec", DISCRETE_RESOURCE, warnings)
        resources.append(GenericResource(discrete.text("kind"), discrete.integer("value", 1)))
    return tuple(resources)


def has_restart_setting(service: Section) -> bool:
    return not service.is_blank("restart") or service.section("deploy").get("restart_policy") is not None


def _restart_policy(service: Section, deploy: Section, warnings: Warnings) -> RestartPolicy:
    if deploy.get("restart_policy") is None:
        return _restart(service)
    if (restart := service.get("restart")) is not None:
        warnings.ignore(restart.location, service.name("restart"), "deploy.restart_policy takes precedence")
    policy = deploy.checked_section("restart_policy", RESTART_POLICY, warnings)
    default = RestartPolicy()
    return RestartPolicy(
        condition=policy.choice("condition", keywords(RestartCondition), default.condition),
        delay_seconds=policy.duration("delay", default.delay_seconds),
        max_attempts=policy.integer("max_attempts", default.max_attempts),
        window_seconds=policy.duration("window", default.window_seconds),
        max_delay_seconds=policy.duration("max_delay", default.max_delay_seconds),
    )


def _restart(service: Section) -> RestartPolicy:
    """Parse `restart`: `no`, `always`, `unless-stopped`, `on-failure` or `on-failure:3`."""
    if service.is_blank("restart"):
        return RestartPolicy()
    node = service.table.entries["restart"]
    text = node.text if isinstance(node, Scalar) else ""
    name, colon, count = text.partition(":")
    attempts = whole_number(count, maximum=MAX_ATTEMPTS) if colon else 0
    if name not in _RESTARTS or attempts is None or (colon and name != "on-failure"):
        raise service.type_error("restart", node, f"one of {', '.join(_RESTARTS)}, on-failure:COUNT")
    return RestartPolicy(condition=_RESTARTS[name], max_attempts=attempts)


def _placement(service: Section, deploy: Section, warnings: Warnings) -> Placement:
    placement = deploy.checked_section("placement", PLACEMENT, warnings)
    preferences = []
    for preference in placement.checked_items(
        "preferences", PREFERENCE, warnings, expected="`spread: node.labels.NAME`"
    ):
        preferences.append(preference.text("spread"))
        for warning in preference_warnings(preferences[-1:]):
            warnings.add(preference.location, "", warning)
    return Placement(
        constraints=(*placement.texts("constraints"), *_platform_constraints(service)),
        preferences=label_preferences(preferences),
        max_replicas=placement.integer("max_replicas_per_node"),
        affinities=placement.texts("affinities"),
        strategy=placement.choice("strategy", keywords(PlacementStrategy), Placement().strategy),
        priority=placement.integer("priority", minimum=-PRIORITY_MAX),
    )


def _platform_constraints(service: Section) -> tuple[str, ...]:
    """Turn `platform` into placement constraints. Compose would emulate it, but a cluster picks matching nodes."""
    if service.is_blank("platform"):
        return ()
    platforms = parse_platforms([service.text("platform")])
    if not platforms:
        raise service.type_error("platform", service.table.entries["platform"], "OS/ARCHITECTURE, such as linux/amd64")
    return f"node.platform.os=={platforms[0].os}", f"node.platform.arch=={platforms[0].architecture}"


def _update_config(deploy: Section, key: str, warnings: Warnings) -> UpdateConfig:
    config = deploy.checked_section(key, UPDATE_CONFIG, warnings)
    default = UpdateConfig()
    action = config.choice("failure_action", keywords(FailureAction), default.failure_action)
    if key == "rollback_config" and action is FailureAction.ROLLBACK:
        action = FailureAction.PAUSE
        predicate = "rollback is treated as pause, as in Docker: a rollback is never rolled back"
        warnings.add(config.table.keys["failure_action"], f"{config.name('failure_action')}:", predicate)
    return UpdateConfig(
        parallelism=config.integer("parallelism", default.parallelism),
        delay_seconds=config.duration("delay", default.delay_seconds),
        failure_action=action,
        monitor_seconds=config.duration("monitor", default.monitor_seconds),
        max_failure_ratio=config.ratio("max_failure_ratio"),
        order=config.choice("order", keywords(UpdateOrder), default.order),
        progress_deadline_seconds=config.duration("progress_deadline", default.progress_deadline_seconds),
        canary=config.texts("canary"),
    )


def _move_config(deploy: Section, warnings: Warnings) -> MoveConfig:
    config = deploy.checked_section("move_config", MOVE_CONFIG, warnings)
    default = MoveConfig()
    return MoveConfig(
        parallelism=config.integer("parallelism", default.parallelism),
        order=config.choice("order", keywords(UpdateOrder), default.order),
        rebalances=config.choice("rebalance", {"auto": True, "manual": False}, default.rebalances),
    )


def _schedule(deploy: Section, warnings: Warnings) -> CronSchedule | None:
    if deploy.get("schedule") is None:
        return None
    if isinstance(deploy.get("schedule"), Scalar):
        return CronSchedule(deploy.text("schedule"))
    schedule = deploy.checked_section("schedule", SCHEDULE, warnings)
    default = CronSchedule()
    return CronSchedule(
        expression=schedule.text("cron"),
        time_zone=schedule.text("time_zone", default.time_zone),
        concurrency=schedule.choice("concurrency", keywords(Concurrency), default.concurrency),
        missed_run_window_seconds=schedule.duration("missed_run_window", default.missed_run_window_seconds),
        keep_completed=schedule.integer("keep_completed", default.keep_completed),
        keep_failed=schedule.integer("keep_failed", default.keep_failed),
        suspended=schedule.flag("suspend"),
    )


def _with_container_limits(limits: Resources, container: Section, limits_path: str) -> Resources:
    """Merge the container's limits into those from `limits_path`; 0 means unset. Raises InvalidStackFile."""

    def merge(key: str, value: int, other: int) -> int:
        if value and other and value != other:
            message = f"{container.name(key)} contradicts {limits_path}"
            raise failure(container.table.keys[key], message, "Remove one of the two.")
        return value or other

    pids = container.integer("pids_limit", minimum=_UNLIMITED)
    memory_bytes = merge("mem_limit", container.size("mem_limit"), limits.memory_bytes)
    return replace(
        limits,
        nano_cpus=merge("cpus", container.cpus("cpus"), limits.nano_cpus),
        memory_bytes=memory_bytes,
        pids=merge("pids_limit", PIDS_MAX if pids == _UNLIMITED else pids, limits.pids),
        swap_bytes=_swap_bytes(container, memory_bytes),
    )


def _swap_bytes(container: Section, memory_bytes: int) -> int:
    """Return the swap limit alone. `memswap_limit` is the sum of memory and swap."""
    if container.text("memswap_limit") == str(_UNLIMITED):
        return _UNLIMITED if memory_bytes else 0
    total_bytes = container.size("memswap_limit")
    if not total_bytes:
        return 0
    if not 0 < memory_bytes <= total_bytes:
        raise failure(
            container.table.keys["memswap_limit"],
            f"{container.name('memswap_limit')} must be at least the memory limit, which must be set too",
            "Set mem_limit, and give the sum of memory and swap here.",
        )
    return total_bytes - memory_bytes
