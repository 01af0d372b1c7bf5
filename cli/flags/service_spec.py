"""Build a ServiceSpec from the flags of `service create`, or apply those of `service update` to one (pure)."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli.flags import service_options
from pyswarm.cli.flags.health import with_health
from pyswarm.cli.flags.host_config import with_host_config
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.merge import Flags, merged, merged_versions
from pyswarm.cli.flags.networks import with_networks
from pyswarm.cli.flags.option_table import given_fields, with_flags
from pyswarm.cli.flags.privileges import with_privileges
from pyswarm.cli.flags.publish import with_published, with_published_flags
from pyswarm.cli.flags.removal import resolve_removals
from pyswarm.cli.flags.shell_words import words_of
from pyswarm.cli.flags.update_order import default_update_order, with_default_order
from pyswarm.cli.flags.values import parse_config, parse_env, parse_mount, parse_preference, parse_secret
from pyswarm.common.specs.autoscale import parse_autoscale, scaled
from pyswarm.common.specs.constraint import label_preferences
from pyswarm.common.specs.devices.generic_resources import parse_reservation
from pyswarm.common.specs.inferred_settings import ORDER_LABEL, RESTART_LABEL, without_inferred
from pyswarm.common.specs.port_access import with_wildcards_as_label
from pyswarm.common.specs.storage.failover import FAILOVER_LABEL
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.resources import ResourceRequirements, Resources
from pyswarm.proto.model.spec import (
    ContainerSpec,
    CronSchedule,
    EndpointSpec,
    GlobalJob,
    GlobalMode,
    LogDriver,
    Placement,
    ReplicatedJob,
    ReplicatedMode,
    SecretReference,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import UpdateOrder, VolumePolicy


def new_spec(
    *, name: str, image: str, args: Sequence[str], flags: Flags, environment: Mapping[str, str]
) -> ServiceSpec:
    """Return the spec of a new service. Raises InvalidArgument."""
    container = ContainerSpec(
        image=image,
        args=tuple(args),
        env=parse_env(flags.get("env", ()), environment),
        labels=parse_labels(flags.get("container_label", ())),
        mounts=tuple(parse_mount(text) for text in flags.get("mount", ())),
        capability_add=tuple(flags.get("cap_add", ())),
        capability_drop=tuple(flags.get("cap_drop", ())),
        secrets=tuple(parse_secret(text) for text in flags.get("secret", ())),
        configs=tuple(parse_config(text) for text in flags.get("config", ())),
    )
    placement = Placement(
        constraints=tuple(flags.get("constraint", ())),
        preferences=label_preferences(map(parse_preference, flags.get("placement_pref", ()))),
        affinities=tuple(flags.get("affinity", ())),
    )
    generic = tuple(parse_reservation(text) for text in flags.get("generic_resource", ()))
    resources = ResourceRequirements(reservations=Resources(generic=generic))
    spec = ServiceSpec(
        name=name,
        labels=parse_labels(flags.get("label", ())),
        task_template=TaskSpec(container_spec=container, resources=resources, placement=placement),
        mode=_new_mode(flags),
        endpoint_spec=with_published(EndpointSpec(), added=flags.get("publish", ())),
    )
    spec = with_wildcards_as_label(spec)
    return _with_default_order(_with_autoscale(_with_shared_flags(spec, flags), flags), flags)


def changed_spec(
    spec: ServiceSpec, flags: Flags, environment: Mapping[str, str], *, current_replicas: int | None = None
) -> ServiceSpec:
    """Apply the flags of `service update` to `spec`. Raises InvalidArgument, and NotFound for removals.

    `current_replicas` is the count that `--no-autoscale` keeps.
    """
    flags = resolve_removals(flags, spec)
    if flags.get("autoscale") is not None and flags.get("replicas") is not None:
        raise InvalidArgument(
            "--autoscale cannot be combined with --replicas in an update: autoscaling starts from the current count",
            remedy="Remove --replicas. For more replicas at once, raise min.",
        )
    was_autoscaled, spec = spec.autoscale is not None, _with_autoscale(spec, flags)
    if was_autoscaled and spec.autoscale is None and current_replicas is not None:
        spec = scaled(spec, current_replicas)
    template, container = spec.task_template, spec.task_template.container_spec
    image, args = flags.get("image"), flags.get("args")
    container = replace(
        container,
        image=container.image if image is None else image,
        args=container.args if args is None else words_of("--args", args),
        env=_changed_env(container.env, flags, environment),
        labels=_changed_labels(container.labels, flags, "container_label"),
        mounts=merged(
            container.mounts,
            [parse_mount(text) for text in flags.get("mount_add", ())],
            flags.get("mount_rm", ()),
            lambda mount: mount.target,
        ),
        capability_add=_capabilities(container.capability_add, flags, "cap_add", "cap_drop"),
        capability_drop=_capabilities(container.capability_drop, flags, "cap_drop", "cap_add"),
        secrets=_changed_secrets(container.secrets, flags),
        configs=merged_versions(
            container.configs,
            [parse_config(text) for text in flags.get("config_add", ())],
            flags.get("config_rm", ()),
            lambda config: config.config_name,
        ),
    )
    placement = replace(
        template.placement,
        constraints=_changed_list(template.placement.constraints, flags, "constraint"),
        affinities=_changed_list(template.placement.affinities, flags, "affinity"),
        preferences=merged(
            template.placement.preferences,
            label_preferences(map(parse_preference, flags.get("placement_pref_add", ()))),
            [parse_preference(text) for text in flags.get("placement_pref_rm", ())],
            lambda key: key,
        ),
    )
    reserved = template.resources.reservations
    generic = merged(
        reserved.generic,
        [parse_reservation(text) for text in flags.get("generic_resource_add", ())],
        [text.partition("=")[0] for text in flags.get("generic_resource_rm", ())],
        lambda need: need.kind,
    )
    template = replace(
        template,
        container_spec=container,
        resources=replace(template.resources, reservations=replace(reserved, generic=generic)),
        placement=placement,
        force_update=template.force_update + (1 if flags.get("force") else 0),
    )
    changed = with_published_flags(spec, added=flags.get("publish_add", ()), removed=flags.get("publish_rm", ()))
    changed = replace(changed, labels=_changed_labels(changed.labels, flags, "label"), task_template=template)
    changed = _with_shared_flags(with_wildcards_as_label(changed), flags)
    # If start-first was the default order and no longer is, for example because a volume was added, reset the order. A
    # stored stop-first is kept, because the user may have chosen it.
    defaults = default_update_order(spec), default_update_order(changed)
    has_lost_default = changed.endpoint_spec.routes and defaults == (UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST)
    return _with_default_order(changed, flags) if has_lost_default else changed


def _with_default_order(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    return with_default_order(
        spec, for_update=flags.get("update_order") is None, for_rollback=flags.get("rollback_order") is None
    )


def _new_mode(flags: Flags) -> ServiceMode:
    name = flags.get("mode") or ("replicated-job" if flags.get("cron") else "replicated")
    replicas, concurrent = flags.get("replicas"), flags.get("max_concurrent")
    if name in ("global", "global-job") and replicas is not None:
        raise InvalidArgument(
            "replicas can only be used with replicated or replicated-job mode", remedy="Remove --replicas."
        )
    if name == "global":
        return ServiceMode(global_mode=GlobalMode())
    if name == "global-job":
        return ServiceMode(global_job=GlobalJob())
    if name == "replicated-job":
        total = 1 if replicas is None else replicas
        return ServiceMode(replicated_job=ReplicatedJob(total if concurrent is None else concurrent, total))
    return ServiceMode(replicated=ReplicatedMode())


def _with_autoscale(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    """Apply `--autoscale` or `--no-autoscale`. Settings that `--autoscale` does not mention are unchanged."""
    text = flags.get("autoscale")
    if text is not None and flags.get("no_autoscale"):
        raise InvalidArgument("--autoscale cannot be combined with --no-autoscale", remedy="Give one of them.")
    if text is not None:
        return replace(spec, autoscale=parse_autoscale(text, spec.autoscale))
    return replace(spec, autoscale=None) if flags.get("no_autoscale") else spec


def _schedule(schedule: CronSchedule | None, flags: Flags) -> CronSchedule | None:
    """Apply the cron flags to the schedule; an empty `--cron` removes it."""
    if flags.get("cron") == "":
        return None
    if schedule is None and flags.get("cron") is None:
        if given_fields(service_options.SCHEDULE, flags):
            raise InvalidArgument(
                "the --cron-* flags require a schedule", remedy='Set one, for example --cron "30 3 * * *".'
            )
        return None
    return with_flags(schedule or CronSchedule(), service_options.SCHEDULE, flags)


def _job_size(job: ReplicatedJob, flags: Flags) -> ReplicatedJob:
    sizes = {"max_concurrent": flags.get("max_concurrent"), "total_completions": flags.get("replicas")}
    return replace(job, **{name: size for name, size in sizes.items() if size is not None})


def _with_shared_flags(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    """Apply the flags that simply set one field, which create and update share."""
    if spec.mode.replicated_job is not None:
        spec = replace(spec, mode=ServiceMode(replicated_job=_job_size(spec.mode.replicated_job, flags)))
    elif flags.get("max_concurrent") is not None:
        raise InvalidArgument(
            "max-concurrent can only be used with replicated-job mode", remedy="Remove --max-concurrent."
        )
    elif flags.get("replicas") is not None:
        spec = scaled(spec, flags["replicas"])
    for flag, label in (("restart_condition", RESTART_LABEL), ("update_order", ORDER_LABEL)):
        if flags.get(flag) is not None:
            spec = without_inferred(spec, label)
    template = with_privileges(spec.task_template, flags)
    container = with_flags(template.container_spec, service_options.CONTAINER, flags)
    template = replace(
        template,
        container_spec=with_host_config(with_health(container, flags), flags),
        resources=ResourceRequirements(
            limits=with_flags(template.resources.limits, service_options.LIMITS, flags),
            reservations=with_flags(template.resources.reservations, service_options.RESERVATIONS, flags),
        ),
        log_driver=_with_log_driver(template.log_driver, flags),
        networks=with_networks(template.networks, flags),
        restart_policy=with_flags(template.restart_policy, service_options.RESTART_POLICY, flags),
        placement=with_flags(template.placement, service_options.PLACEMENT, flags),
    )
    return replace(
        with_flags(_with_failover(spec, flags), service_options.SERVICE, flags),
        task_template=template,
        update_config=with_flags(spec.update_config, service_options.UPDATE_CONFIG, flags),
        rollback_config=with_flags(spec.rollback_config, service_options.ROLLBACK_CONFIG, flags),
        endpoint_spec=replace(spec.endpoint_spec, mode=flags.get("endpoint_mode") or spec.endpoint_spec.mode),
        schedule=_schedule(spec.schedule, flags),
        move_config=with_flags(spec.move_config, service_options.MOVE_CONFIG, flags),
    )


def _with_failover(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    """`--failover` and `--volume-policy` are one setting, so each replaces what the other has stored."""
    if mode := flags.get("failover"):
        return replace(spec, labels={**spec.labels, FAILOVER_LABEL: mode}, volume_policy=VolumePolicy.UNSET)
    if flags.get("volume_policy") is not None:
        return replace(spec, labels={key: value for key, value in spec.labels.items() if key != FAILOVER_LABEL})
    return spec


def _with_log_driver(current: LogDriver, flags: Flags) -> LogDriver:
    """Return the log driver and options in the flags. Options without a driver apply to the current one."""
    name, options = flags.get("log_driver"), flags.get("log_opt", ())
    if name is None and not options:
        return current
    return LogDriver(name=current.name if name is None else name, options=parse_labels(options))


def _changed_labels(labels: Mapping[str, str], flags: Flags, prefix: str) -> dict[str, str]:
    removed = set(flags.get(f"{prefix}_rm", ()))
    return {
        **{name: value for name, value in labels.items() if name not in removed},
        **parse_labels(flags.get(f"{prefix}_add", ())),
    }


def _changed_env(env: Sequence[str], flags: Flags, environment: Mapping[str, str]) -> tuple[str, ...]:
    added = parse_env(flags.get("env_add", ()), environment)
    return merged(env, added, flags.get("env_rm", ()), lambda entry: entry.partition("=")[0])


def _changed_secrets(secrets: tuple[SecretReference, ...], flags: Flags) -> tuple[SecretReference, ...]:
    """`--secret-add` applies only to files. A secret in a variable is removed by `--secret-rm` or `--env-rm`."""
    added, removed = [parse_secret(text) for text in flags.get("secret_add", ())], flags.get("secret_rm", ())
    files = [secret for secret in secrets if not secret.variable]
    changed_files = merged_versions(files, added, removed, lambda secret: secret.secret_name)
    variables = [secret for secret in secrets if secret.variable]
    remaining = [s for s in variables if s.secret_name not in removed and s.variable not in flags.get("env_rm", ())]
    return secrets if (list(changed_files), remaining) == (files, variables) else (*changed_files, *remaining)


def _changed_list(values: Sequence[str], flags: Flags, prefix: str) -> tuple[str, ...]:
    return merged(values, flags.get(f"{prefix}_add", ()), flags.get(f"{prefix}_rm", ()), lambda text: text)


def _capabilities(values: Sequence[str], flags: Flags, add: str, opposite: str) -> tuple[str, ...]:
    """Return the changed list for the flag `add`, without the capabilities that the `opposite` flag names."""
    removed = {_capability(text) for text in flags.get(opposite, ())}
    remaining = [text for text in values if _capability(text) not in removed]
    existing = {_capability(text) for text in remaining}
    return (*remaining, *(text for text in flags.get(add, ()) if _capability(text) not in existing))


def _capability(text: str) -> str:
    return text.upper().removeprefix("CAP_")
