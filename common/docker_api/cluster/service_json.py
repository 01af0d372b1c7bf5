"""A service as Docker's JSON: its field names, nanoseconds and RFC 3339 timestamps, and no empty fields."""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.meta_json import Json, meta_json, without_empty
from pyswarm.common.docker_api.cluster.network_json import with_prefix
from pyswarm.common.docker_api.cluster.template_json import template_json
from pyswarm.common.docker_api.field_tables import FieldTable, to_json
from pyswarm.common.docker_api.times import nanoseconds, rfc3339_micros
from pyswarm.common.values.route_options import format_options
from pyswarm.proto.model.objects import JobStatus, Network, Service
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import MoveConfig, PortConfig, ServiceMode, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, Persistence, UpdateOrder, UpdateState, VolumePolicy, keyword_of

PORT_CONFIG: Final[FieldTable] = {
    "Name": "name",
    "Protocol": lambda port: port.bound_protocol,
    "TargetPort": "target_port",
    "PublishedPort": "published_port",
    "PublishMode": "publish_mode",
}


def service_json(
    service: Service,
    networks: Mapping[str, Network],
    *,
    replicas: int | None = None,
    specs: tuple[Json, Json | None] | None = None,
) -> Json:
    """Return the service in the format of `GET /services/ID`; `networks` are those of its virtual IPs, by id.

    `replicas` is the current count, which differs from the spec's if the service is autoscaled. If `specs` are given,
    they are shown as the current and the previous spec.
    """
    if specs is None:
        specs = spec_json(service.spec), None if service.previous_spec is None else spec_json(service.previous_spec)
    spec, previous_spec = specs
    if replicas is not None and service.spec.mode.replicated is not None:
        spec["Mode"]["Replicated"]["Replicas"] = replicas

    result: Json = {
        **meta_json(service),
        "Spec": spec,
        "PreviousSpec": previous_spec,
        "Endpoint": {"Spec": _endpoint(service.spec), "Ports": published_json(service.ports)},
    }
    if service.virtual_addresses:
        result["Endpoint"]["VirtualIPs"] = [
            {"NetworkID": item.network_id, "Addr": with_prefix(item.address, networks.get(item.network_id))[0]}
            for item in service.virtual_addresses
        ]
    status = service.update_status
    if status.state is not UpdateState.UNSET:
        result["UpdateStatus"] = without_empty(
            {
                "State": status.state.name.lower(),
                "StartedAt": rfc3339_micros(status.started_at),
                "CompletedAt": rfc3339_micros(status.completed_at) if status.completed_at else None,
                "Message": status.message,
            }
        )
    job = service.job_status
    if service.spec.mode.is_job:
        result["JobStatus"] = _job_run(job)
    if service.spec.schedule is not None:
        cron = service.cron
        result["CronStatus"] = without_empty(
            {"LastMoment": rfc3339_micros(cron.last_at) if cron.last_at else None, "Message": cron.message}
        )
        result["EarlierRuns"] = [_job_run(run) for run in service.runs]
    return without_empty(result)


def _job_run(run: JobStatus) -> Json:
    return without_empty(
        {
            "JobIteration": {"Index": run.iteration},
            "LastExecution": rfc3339_micros(run.started_at) if run.started_at else None,
            "ScheduledAt": rfc3339_micros(run.scheduled_at) if run.scheduled_at else None,
            "State": run.state.name.lower(),
            "EndedAt": rfc3339_micros(run.ended_at) if run.ended_at else None,
            "Message": run.message,
        }
    )


def spec_json(spec: ServiceSpec) -> Json:
    """Return a service's spec. A mode is written even when it has no fields; a job has no update settings."""
    result: Json = {
        "Name": spec.name,
        "Labels": dict(spec.labels),
        "TaskTemplate": template_json(spec.task_template),
        "Mode": _mode(spec.mode),
        "UpdateConfig": _update(spec.update_config),
        "RollbackConfig": _update(spec.rollback_config),
        "EndpointSpec": _endpoint(spec),
    }
    if spec.endpoint_spec.routes:
        result["EndpointSpec"]["Routes"] = [_route(route) for route in spec.endpoint_spec.routes]
    if (schedule := spec.schedule) is not None:
        result["Schedule"] = without_empty(
            {
                "Cron": schedule.expression,
                "TimeZone": schedule.time_zone,
                "Concurrency": schedule.concurrency.name.lower(),
                "MissedRunWindow": nanoseconds(schedule.missed_run_window_seconds),
                "KeepCompleted": schedule.keep_completed,
                "KeepFailed": schedule.keep_failed,
                "Suspended": schedule.suspended,
            }
        )
    if spec.move_config != MoveConfig():
        result["MoveConfig"] = without_empty(
            {
                "Parallelism": spec.move_config.parallelism,
                "Order": move_order(spec.move_config),
                "Rebalance": "auto" if spec.move_config.rebalances else "",
            }
        )
    if spec.volume_policy is not VolumePolicy.UNSET:
        result["VolumePolicy"] = spec.volume_policy.name.lower()
    if spec.stable_slots:
        result["StableSlots"] = spec.stable_slots.name.lower()
    if spec.persistence:
        result["Persistent"] = spec.persistence is Persistence.PERSISTENT
    if spec.member_group:
        result["MemberGroup"] = spec.member_group
    if spec.time_limit_seconds:
        result["TimeLimit"] = nanoseconds(spec.time_limit_seconds)
    if spec.depends_on:
        result["DependsOn"] = {
            item.service: {"Condition": item.condition.name.lower(), "Required": not item.is_optional}
            for item in spec.depends_on
        }
    if (autoscale := spec.autoscale) is not None:
        result["Autoscale"] = without_empty(
            {
                "MinReplicas": autoscale.min_replicas,
                "MaxReplicas": autoscale.max_replicas,
                "NanoCPUs": autoscale.nano_cpus,
                "CPUPercent": autoscale.cpu_percent,
                "MemoryBytes": autoscale.memory_bytes,
                "MemoryPercent": autoscale.memory_percent,
                "CPUPressurePercent": autoscale.cpu_pressure_percent,
            }
        ) | {"ScaleDownAfter": nanoseconds(autoscale.scale_down_after_seconds)}
    if spec.mode.is_job:
        del result["UpdateConfig"], result["RollbackConfig"]
    return result


def _mode(mode: ServiceMode) -> Json:
    if mode.global_mode is not None:
        return {"Global": {}}
    if mode.global_job is not None:
        return {"GlobalJob": {}}
    if (job := mode.replicated_job) is not None:
        return {"ReplicatedJob": {"MaxConcurrent": job.max_concurrent, "TotalCompletions": job.total_completions}}
    return {"Replicated": {"Replicas": mode.replicated.replicas}} if mode.replicated is not None else {}


def _update(config: UpdateConfig) -> Json:
    # Docker's clients validate the action, and do not know `retry`.
    retries = config.failure_action is FailureAction.RETRY
    return {
        "Parallelism": config.parallelism,
        "Delay": nanoseconds(config.delay_seconds),
        "FailureAction": "pause" if retries else config.failure_action.name.lower(),
        **({"RetriesFailedTasks": True} if retries else {}),
        "Monitor": nanoseconds(config.monitor_seconds),
        "MaxFailureRatio": config.max_failure_ratio,
        "Order": keyword_of(config.order),
        "ProgressDeadline": nanoseconds(config.progress_deadline_seconds),
        **({"Canary": list(config.canary)} if config.canary else {}),
    }


def _route(route: Route) -> Json:
    return without_empty(
        {
            "Host": route.host,
            "Path": route.path,
            "ExactPath": route.is_exact_path,
            "TargetPort": route.target_port,
            "Protocol": route.protocol,
            "Certificate": route.certificate,
            "Options": format_options(route.options),
        }
    )


def _endpoint(spec: ServiceSpec) -> Json:
    return without_empty({"Mode": spec.endpoint_spec.mode, "Ports": ports_json(spec.endpoint_spec.ports)})


def published_json(ports: Sequence[PortConfig]) -> list[Json]:
    """Tools look for the protocol "tcp" among the published ports, and send none of them back."""
    plain = ports_json([replace(port, is_private=False) for port in ports])
    return [entry | {"Private": True} if port.is_private else entry for port, entry in zip(ports, plain, strict=True)]


def ports_json(ports: Sequence[PortConfig]) -> list[Json]:
    return [without_empty(to_json(port, PORT_CONFIG)) for port in ports]


def move_order(config: MoveConfig) -> str:
    return "" if config.order is UpdateOrder.UNSET else keyword_of(config.order)
