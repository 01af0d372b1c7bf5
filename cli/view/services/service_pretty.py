"""A service as `service inspect --pretty` shows it (pure)."""

from msgspec.structs import asdict

from pyswarm.cli.view.pretty import Field, render_fields
from pyswarm.cli.view.services.ports import restriction_of, route_destination, route_url
from pyswarm.cli.view.services.service_rows import job_total, ports_of
from pyswarm.common.docker_api.cluster.service_json import move_order
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.rules.node_support.windows import is_drive_path
from pyswarm.common.rules.storage.persistence import is_persistent
from pyswarm.common.specs.autoscale import format_autoscale
from pyswarm.common.specs.devices.device_text import device_text, request_text
from pyswarm.common.specs.devices.generic_resources import as_text
from pyswarm.common.specs.security_options import security_texts
from pyswarm.common.specs.storage.cluster_volumes import is_cluster_mount
from pyswarm.common.values.cron import next_run_time
from pyswarm.common.values.human import ago
from pyswarm.common.values.route_options import format_options
from pyswarm.common.values.units import format_bytes, format_duration, format_nano_cpus
from pyswarm.proto.model.confinement import CDI, Confinement, Tuning
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.objects import JobStatus, Service
from pyswarm.proto.model.resources import PIDS_MAX, ResourceRequirements, Resources
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import SWITCHES, Companion, ContainerSpec, Mount, UpdateConfig, container_names
from pyswarm.proto.model.states import (
    CompanionKind,
    MountType,
    PlacementStrategy,
    UpdateState,
    VolumePolicy,
    keyword_of,
)


def service_pretty(service: Service, *, now: float, replicas: int | None = None) -> str:
    return render_fields(service_fields(service, now=now, replicas=replicas))


def service_fields(service: Service, *, now: float, replicas: int | None = None) -> list[Field]:
    """`replicas` is the current count, which differs from the spec's if the service is autoscaled."""
    spec, template = service.spec, service.spec.task_template
    container, placement = template.container_spec, template.placement
    addresses = {item.network_id: item.address for item in service.virtual_addresses}
    if replicas is None and spec.mode.replicated is not None:
        replicas = spec.mode.replicated.replicas
    return [
        ("ID", service.id),
        ("Name", spec.name),
        ("Labels", dict(sorted(spec.labels.items()))),
        ("Service Mode", spec.mode.name.title()),
        ("Replicas", str(replicas) if spec.mode.replicated is not None else ""),
        ("Autoscale", format_autoscale(spec.autoscale) if spec.autoscale is not None else ""),
        ("Max Concurrent", str(spec.mode.replicated_job.max_concurrent) if spec.mode.replicated_job else ""),
        ("Total Completions", str(job_total(spec) or "")),
        ("JobStatus", _job_status(service, now)),
        ("Schedule", _schedule(service, now)),
        ("Earlier Runs", [_run(run, now) for run in service.runs]),
        ("UpdateStatus", _update_status(service, now)),
        (
            "Placement",
            {
                "Constraints": ", ".join(placement.constraints),
                "Preferences": ", ".join(f"spread={p}" for p in placement.preferences),
                "Max Replicas Per Node": str(placement.max_replicas or ""),
                "Affinities": ", ".join(placement.affinities),
                "Strategy": "binpack" if placement.strategy is PlacementStrategy.BINPACK else "",
                "Priority": str(placement.priority or ""),
            },
        ),
        ("UpdateConfig", {} if spec.mode.is_job else _update_config(spec.update_config)),
        ("RollbackConfig", {} if spec.mode.is_job else _update_config(spec.rollback_config)),
        (
            "MoveConfig",
            {
                "Parallelism": str(spec.move_config.parallelism or ""),
                "Order": move_order(spec.move_config),
                "Rebalance": "auto" if spec.move_config.rebalances else "",
            },
        ),
        ("Volume Policy", "" if spec.volume_policy is VolumePolicy.UNSET else spec.volume_policy.name.lower()),
        ("Depends On", [f"{item.service} ({item.condition.name.lower()})" for item in spec.depends_on]),
        ("Stable Slots", spec.stable_slots.name.lower() if spec.stable_slots else ""),
        ("Persistent", str(is_persistent(spec)).lower() if spec.persistence else ""),
        ("Member Group", spec.member_group),
        ("Time Limit", format_duration(spec.time_limit_seconds) if spec.time_limit_seconds else ""),
        ("FS Group", template.fs_group),
        ("Main Container", container_names(template)[0] if template.companions else ""),
        ("ContainerSpec", _container_fields(container)),
        *_container_lists(container).items(),
        ("Resources", _resource_fields(template.resources)),
        *map(_companion, template.companions),
        (
            "Log Driver",
            {
                "Name": template.log_driver.name,
                "LogOpts": " ".join(f"{key}={value}" for key, value in sorted(template.log_driver.options.items())),
            },
        ),
        ("Networks", [_network(use, addresses.get(use.network_id, "")) for use in template.networks]),
        ("Endpoint Mode", spec.endpoint_spec.mode),
        (
            "Ports",
            [
                f"{restriction_of(p) + ':' if restriction_of(p) else ''}"
                f"{p.published_port or '(any)'}:{p.target_port}/{p.protocol} {p.publish_mode.name.lower()}"
                for p in ports_of(service)
            ],
        ),
        ("Routes", [_route_line(route) for route in spec.endpoint_spec.routes]),
    ]


def _route_line(route: Route) -> str:
    exact = "  exact path" if route.is_exact_path else ""
    certificate = f"  certificate {route.certificate}" if route.certificate else ""
    options = ", ".join(format_options(route.options))
    return f"{route_url(route)} -> {route_destination(route)}{exact}{certificate}  {options}".rstrip()


def _companion(companion: Companion) -> Field:
    container = companion.container_spec
    lists = {name: ", ".join(items) for name, items in _container_lists(container).items()}
    kind = "Sidecar" if companion.kind is CompanionKind.SIDECAR else "Init Container"
    return f"{kind} {companion.name}", {
        **_container_fields(container),
        **lists,
        **_resource_fields(companion.resources),
        "Blocks Start": "true" if companion.blocks_start else "",
    }


def _container_fields(container: ContainerSpec) -> dict[str, str]:
    return {
        "Image": container.image,
        "Entrypoint": " ".join(container.command),
        "Args": " ".join(container.args),
        "Env": " ".join(container.env),
        "Dir": container.dir,
        "User": container.user,
        **{heading: "true" if getattr(container, name) else "" for name, heading in SWITCHES.items()},
        "Isolation": container.isolation,
        "Credential Spec": container.credential_spec,
        "Hostname": container.hostname,
        "Read Only": "true" if container.read_only else "",
        "User Namespace": container.user_namespace,
        "Layer Limit": format_bytes(container.layer_limit_bytes) if container.layer_limit_bytes else "",
        "Init": "true" if container.init else "",
        "Capabilities": " ".join(
            [f"+{c}" for c in container.capability_add] + [f"-{c}" for c in container.capability_drop]
        ),
        "New Privileges": "allowed" if container.new_privileges else "",
        "Health Headers": ", ".join(container.healthcheck.headers),
        "Ready Headers": ", ".join(container.readiness.headers),
        **_privilege_fields(container),
    }


def _container_lists(container: ContainerSpec) -> dict[str, list[str]]:
    return {
        "Secrets": [f"{f'${s.variable}' if s.variable else s.path}  {s.secret_name}" for s in container.secrets],
        "Configs": [
            f"{c.file.name if is_drive_path(c.file.name) else c.path}  {c.config_name}" for c in container.configs
        ],
        "Mounts": [_mount(mount) for mount in container.mounts],
        "Post Start": [" ".join(hook.command) for hook in container.post_start],
    }


def _resource_fields(resources: ResourceRequirements) -> dict[str, str]:
    return {"Reservations": _resources(resources.reservations), "Limits": _resources(resources.limits)}


def _privilege_fields(container: ContainerSpec) -> dict[str, str]:
    """Return the values by heading; unset ones are empty."""
    spec, tuning = container.confinement or Confinement(), container.tuning or Tuning()
    requests = [(request.driver == CDI, request_text(request)) for request in spec.device_requests]
    modes = asdict(spec).items()
    settings = [(name, value) for name, value in asdict(tuning).items() if name != "device_limits"]
    settings += [
        (f"{limit.path}:{n}", v) for limit in tuning.device_limits for n, v in asdict(limit).items() if n != "path"
    ]
    return {
        "Domainname": container.domainname,
        "Privileged": "true" if spec.privileged else "",
        "Devices": " ".join((*map(device_text, spec.devices), *(text for is_cdi, text in requests if is_cdi))),
        "Device Rules": ", ".join(spec.device_rules),
        "GPUs": " ".join(text for is_cdi, text in requests if not is_cdi),
        "Shm Size": format_bytes(spec.shm_size_bytes) if spec.shm_size_bytes else "",
        "Namespaces": " ".join(f"{n.partition('_')[0]}={v}" for n, v in modes if n.endswith("_namespace") and v),
        "Security": " ".join("seccomp=(a profile)" if "{" in text else text for text in security_texts(spec)),
        "Tuning": " ".join(
            f"{name.replace('_', '-')}={str(value).lower() if value is True else value}"
            for name, value in settings
            if value
        ),
    }


def _network(use: NetworkReference, address: str) -> str:
    lists = {
        "also as": use.aliases,
        "ready tasks as": use.ready_aliases,
        "each task as": use.task_aliases,
        "maps": tuple(map(str, use.port_map)),
    }
    details = (f"{label} {', '.join(values)}" for label, values in lists.items() if values)
    return "  ".join(filter(None, (use.network_name, address, *details)))


def _job_status(service: Service, now: float) -> dict[str, str]:
    status = service.job_status
    if not service.spec.mode.is_job:
        return {}
    return {
        "Run": str(status.iteration),
        "State": status.state.name.lower(),
        "Started": ago(status.started_at, now) if status.started_at else "",
        "Ended": ago(status.ended_at, now) if status.ended_at else "",
        "Message": status.message,
    }


def _schedule(service: Service, now: float) -> dict[str, str]:
    schedule, status = service.spec.schedule, service.cron
    if schedule is None:
        return {}
    return {
        "Cron": schedule.expression,
        "Time Zone": schedule.time_zone,
        "Concurrency": schedule.concurrency.name.lower(),
        "Missed Run Window": format_duration(schedule.missed_run_window_seconds),
        "Suspended": "yes" if schedule.suspended else "",
        "Next Run": "" if schedule.suspended or service.is_stopped else rfc3339_micros(next_run_time(schedule, now)),
        "Last Moment": f"{rfc3339_micros(status.last_at)} {status.message}".rstrip() if status.last_at else "",
    }


def _run(run: JobStatus, now: float) -> str:
    ended = f", ended {ago(run.ended_at, now)}" if run.ended_at else ""
    return f"{run.iteration}  {run.state.name.lower()}{ended}{': ' + run.message if run.message else ''}"


def _update_status(service: Service, now: float) -> dict[str, str]:
    status = service.update_status
    if status.state is UpdateState.UNSET:
        return {}
    return {
        "State": status.state.name.lower(),
        "Started": ago(status.started_at, now) if status.started_at else "",
        "Completed": ago(status.completed_at, now) if status.completed_at else "",
        "Message": status.message,
        "Target Version": str(service.spec_version) if service.fallback_version else "",
        "Last Working Version": str(service.fallback_version or ""),
    }


def _update_config(config: UpdateConfig) -> dict[str, str]:
    return {
        "Parallelism": str(config.parallelism),
        "Delay": format_duration(config.delay_seconds) if config.delay_seconds else "",
        "On failure": config.failure_action.name.lower(),
        "Monitoring Period": format_duration(config.monitor_seconds),
        "Max failure ratio": f"{config.max_failure_ratio:g}",
        "Update order": keyword_of(config.order),
    }


def _resources(resources: Resources) -> str:
    parts = [
        f"{format_nano_cpus(resources.nano_cpus)} CPUs" if resources.nano_cpus else "",
        f"{format_bytes(resources.memory_bytes)} memory" if resources.memory_bytes else "",
        f"{resources.pids if resources.pids < PIDS_MAX else 'any number of'} processes" if resources.pids else "",
        *map(as_text, resources.generic),
    ]
    return ", ".join(part for part in parts if part)


def _mount(mount: Mount) -> str:
    source = f" {mount.source}" if mount.source else ""
    access = " (read-only)" if mount.read_only else " (exclusive)" if mount.exclusive else ""
    kind = "task volume" if mount.type is MountType.TASK else mount.type.name.lower()
    kind = "cluster volume" if is_cluster_mount(mount) else kind
    notes = " (in memory)" * mount.in_memory + f" (creates subpath {mount.subpath})" * mount.create_subpath
    notes += " (single node)" * mount.single_node
    if mount.type is MountType.IMAGE:
        access = " (writable, private to the task)" if mount.writable else " (read-only)"
        notes += f" (subpath {mount.subpath})" * bool(mount.subpath)
    notes += f" (seeded from {mount.seed_image})" * bool(mount.seed_image)
    notes += f" (merged from {mount.merge_image})" * bool(mount.merge_image)
    return f"{mount.target} from {kind}{source}{access}{notes}"
