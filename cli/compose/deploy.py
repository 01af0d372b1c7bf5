"""The `deploy:` section of a service: mode, resources, restart, placement, update and rollback."""

from dataclasses import dataclass
from functools import partial

from pyswarm.cli.compose.container_limits import with_container_limits
from pyswarm.cli.compose.document import Scalar, Table, failure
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
from pyswarm.common.rules.platforms import parse_platforms
from pyswarm.common.specs.autoscale import with_setting
from pyswarm.common.specs.constraint import label_preferences, preference_warnings
from pyswarm.common.values.units import whole_number
from pyswarm.proto.model.resources import PIDS_MAX, GenericResource, ResourceRequirements, Resources
from pyswarm.proto.model.spec import (
    MODES,
    PRIORITY_MAX,
    Autoscale,
    CronSchedule,
    GlobalJob,
    GlobalMode,
    MoveConfig,
    Placement,
    ReplicatedJob,
    ReplicatedMode,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
)
from pyswarm.proto.model.states import (
    Concurrency,
    FailureAction,
    PlacementStrategy,
    RestartCondition,
    StableSlots,
    UpdateOrder,
    VolumePolicy,
)

_MODES = {name: name for name in MODES}
_CONDITIONS = {
    "none": RestartCondition.NONE,
    "on-failure": RestartCondition.ON_FAILURE,
    "any": RestartCondition.ANY,
}
_RESTARTS = {
    "no": RestartCondition.NONE,
    "always": RestartCondition.ANY,
    "unless-stopped": RestartCondition.ANY,
    "on-failure": RestartCondition.ON_FAILURE,
}
MAX_ATTEMPTS = 2**31 - 1
_ACTIONS = {
    "pause": FailureAction.PAUSE,
    "continue": FailureAction.CONTINUE,
    "rollback": FailureAction.ROLLBACK,
    "retry": FailureAction.RETRY,
}
_CONCURRENCIES = {"forbid": Concurrency.FORBID, "allow": Concurrency.ALLOW, "replace": Concurrency.REPLACE}
_STRATEGIES = {"spread": PlacementStrategy.SPREAD, "binpack": PlacementStrategy.BINPACK}
_VOLUME_POLICIES = {"wait": VolumePolicy.WAIT, "empty": VolumePolicy.EMPTY}
_STABLE_SLOTS = {"ordered": StableSlots.ORDERED, "parallel": StableSlots.PARALLEL}
_ORDERS = {"stop-first": UpdateOrder.STOP_FIRST, "start-first": UpdateOrder.START_FIRST}


@dataclass(frozen=True)
class Deployment:
    """The parsed `deploy:` section, ready to go into a ServiceSpec."""

    mode: ServiceMode
    resources: ResourceRequirements
    restart_policy: RestartPolicy
    endpoint_mode: str
    placement: Placement
    update_config: UpdateConfig
    rollback_config: UpdateConfig
    move_config: MoveConfig
    schedule: CronSchedule | None
    volume_policy: VolumePolicy
    autoscale: Autoscale | None
    stable_slots: StableSlots
    time_limit_seconds: float


def deployment_of(service: Section, warnings: Warnings) -> Deployment:
    """Return the service's deployment, with Swarm's defaults for missing keys. Raises InvalidStackFile."""
    deploy = service.section("deploy")
    deploy.check_keys(DEPLOY, warnings)
    return Deployment(
        mode=_mode(service, deploy),
        resources=resources_of(deploy, service, warnings),
        restart_policy=_restart_policy(service, deploy, warnings),
        endpoint_mode=deploy.choice("endpoint_mode", {"vip": "vip", "dnsrr": "dnsrr"}, "vip"),
        placement=_placement(service, deploy, warnings),
        update_config=_update_config(deploy, "update_config", warnings),
        rollback_config=_update_config(deploy, "rollback_config", warnings),
        move_config=_move_config(deploy, warnings),
        schedule=_schedule(deploy, warnings),
        volume_policy=deploy.choice("volume_policy", _VOLUME_POLICIES, VolumePolicy.UNSET),
        autoscale=_autoscale(deploy, warnings),
        stable_slots=deploy.choice("stable_slots", _STABLE_SLOTS, StableSlots.UNSET),
        time_limit_seconds=deploy.duration("time_limit", 0.0),
    )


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
    section = deploy.section("autoscale")
    section.check_keys(AUTOSCALE, warnings)
    autoscale = Autoscale()
    for key in section.table.entries:
        if key in AUTOSCALE.all_keys:
            autoscale = section.parsed(key, partial(with_setting, autoscale, key), autoscale)
    return autoscale


def resources_of(parent: Section, container: Section, warnings: Warnings) -> ResourceRequirements:
    """Parse the `resources` of `deploy` or of a companion, and the limits of `container`. Raises InvalidStackFile."""
    resources = parent.section("resources")
    resources.check_keys(RESOURCES, warnings)
    limits, reservations = resources.section("limits"), resources.section("reservations")
    limits.check_keys(LIMITS, warnings)
    reservations.check_keys(RESERVATIONS, warnings)
    own_limits = Resources(limits.cpus("cpus"), limits.size("memory"), _pids_limit(limits))
    return ResourceRequirements(
        limits=with_container_limits(own_limits, container, limits.path),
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
    for item in reservations.items("generic_resources"):
        if not isinstance(item, Table):
            raise reservations.type_error(
                "generic_resources", item, "a list of `discrete_resource_spec: {kind, value}`"
            )
        entry = Section(item, reservations.name("generic_resources"))
        entry.check_keys(GENERIC_RESOURCE, warnings)
        discrete = entry.section("discrete_resource_spec")
        discrete.check_keys(DISCRETE_RESOURCE, warnings)
        resources.append(GenericResource(discrete.text("kind"), discrete.integer("value", 1)))
    return tuple(resources)


def has_restart_setting(service: Section) -> bool:
    return not service.is_blank("restart") or service.section("deploy").get("restart_policy") is not None


def _restart_policy(service: Section, deploy: Section, warnings: Warnings) -> RestartPolicy:
    if deploy.get("restart_policy") is None:
        return _restart(service)
    if (restart := service.get("restart")) is not None:
        warnings.ignore(restart.location, service.name("restart"), "deploy.restart_policy takes precedence")
    policy = deploy.section("restart_policy")
    policy.check_keys(RESTART_POLICY, warnings)
    default = RestartPolicy()
    return RestartPolicy(
        condition=policy.choice("condition", _CONDITIONS, default.condition),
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
    placement = deploy.section("placement")
    placement.check_keys(PLACEMENT, warnings)
    preferences = []
    for item in placement.items("preferences"):
        if not isinstance(item, Table):
            raise placement.type_error("preferences", item, "a list of `spread: node.labels.NAME`")
        preference = Section(item, placement.name("preferences"))
        preference.check_keys(PREFERENCE, warnings)
        preferences.append(preference.text("spread"))
        for warning in preference_warnings(preferences[-1:]):
            warnings.add(preference.location, "", warning)
    return Placement(
        constraints=(*placement.texts("constraints"), *_platform_constraints(service)),
        preferences=label_preferences(preferences),
        max_replicas=placement.integer("max_replicas_per_node"),
        affinities=placement.texts("affinities"),
        strategy=placement.choice("strategy", _STRATEGIES, Placement().strategy),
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
    config = deploy.section(key)
    config.check_keys(UPDATE_CONFIG, warnings)
    default = UpdateConfig()
    action = config.choice("failure_action", _ACTIONS, default.failure_action)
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
        order=config.choice("order", _ORDERS, default.order),
        progress_deadline_seconds=config.duration("progress_deadline", default.progress_deadline_seconds),
        canary=config.texts("canary"),
    )


def _move_config(deploy: Section, warnings: Warnings) -> MoveConfig:
    config = deploy.section("move_config")
    config.check_keys(MOVE_CONFIG, warnings)
    default = MoveConfig()
    return MoveConfig(
        parallelism=config.integer("parallelism", default.parallelism),
        order=config.choice("order", _ORDERS, default.order),
        rebalances=config.choice("rebalance", {"auto": True, "manual": False}, default.rebalances),
    )


def _schedule(deploy: Section, warnings: Warnings) -> CronSchedule | None:
    if deploy.get("schedule") is None:
        return None
    schedule = deploy.section("schedule")
    schedule.check_keys(SCHEDULE, warnings)
    default = CronSchedule()
    return CronSchedule(
        expression=schedule.text("cron"),
        time_zone=schedule.text("time_zone", default.time_zone),
        concurrency=schedule.choice("concurrency", _CONCURRENCIES, default.concurrency),
        missed_run_window_seconds=schedule.duration("missed_run_window", default.missed_run_window_seconds),
        keep_completed=schedule.integer("keep_completed", default.keep_completed),
        keep_failed=schedule.integer("keep_failed", default.keep_failed),
        suspended=schedule.flag("suspend"),
    )
