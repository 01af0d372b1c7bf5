"""Translate a service that has ended or waits for its next run, so that the switch does not run it (pure)."""

from collections.abc import Sequence
from datetime import UTC, datetime

from msgspec.structs import replace

from pyswarm.deploy.migrate.plan.records import CRONJOB_ENABLE_LABEL, DockerService, program_names
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import FIRST_START_LABEL
from pyswarm.proto.model.spec import CronSchedule, GlobalJob, ReplicatedMode, ServiceMode, ServiceSpec


def without_early_run(
    spec: ServiceSpec, service: DockerService, others: Sequence[DockerService]
) -> tuple[ServiceSpec, str]:
    """Return the spec, and a note if it has changed. Raises FailedPrecondition."""
    if service.is_in_a_run:
        raise FailedPrecondition("it is in one of its periodic runs", remedy="Wait until that has ended.")
    if service.due_at:
        when = datetime.fromtimestamp(service.due_at, UTC)
        note = f"runs next at {when:%Y-%m-%d %H:%M} UTC, as in Docker; after `back`, Docker runs it at once"
        return replace(spec, labels={**spec.labels, FIRST_START_LABEL: str(service.due_at)}), note
    if not service.has_ended:
        return spec, ""
    if not spec.mode.is_per_node:
        note = "has ended, so it gets 0 replicas" + " until swarm-cronjob starts it" * service.is_cronjob
        return replace(spec, mode=ServiceMode(replicated=ReplicatedMode(0))), note
    # A global service cannot be scaled to 0.
    schedule = _schedule(spec.labels.get("swarm.cronjob.schedule", ""), others)
    labels, mode = {**spec.labels, CRONJOB_ENABLE_LABEL: "false"}, ServiceMode(global_job=GlobalJob())
    note = f"becomes a global job that pyswarm itself runs at {schedule.expression} ({schedule.time_zone})"
    return replace(spec, labels=labels, mode=mode, schedule=schedule), note


def _schedule(text: str, services: Sequence[DockerService]) -> CronSchedule:
    """swarm-cronjob allows a time zone before the fields and seconds as the first field, and defaults to its own TZ."""
    schedulers = (s for s in services if "swarm-cronjob" in program_names(s.image, s.labels))
    variables = (item for scheduler in schedulers for item in scheduler.container_spec.texts("Env"))
    words = [*(item for item in variables if item[:3] == "TZ="), *text.split()]
    zones = [word.partition("=")[2] for word in words if "TZ=" in word]
    fields = [word for word in words if "TZ=" not in word]
    return CronSchedule(" ".join(fields[-5:]).replace("?", "*"), zones[-1] if zones else "UTC")
