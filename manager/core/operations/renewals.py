"""Express the requests for new tasks of an unchanged service in its spec (pure).

A restart counts in `restarts`, and keeps the containers' files. A recreation counts in Docker's `force_update`, and
discards them. A job has no container to keep, so either runs it again; only an update runs a scheduled one (cron.py).
"""

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec


def restarted(spec: ServiceSpec) -> ServiceSpec:
    if spec.mode.is_job:
        return recreated(spec)
    return _with_counters(spec, restarts=spec.task_template.restarts + 1)


def recreated(spec: ServiceSpec) -> ServiceSpec:
    return _with_counters(spec, force_update=spec.task_template.force_update + 1)


def with_counters_of(spec: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Stack files carry neither counter, and a deploy must not replace tasks for that."""
    template = stored.task_template
    return _with_counters(spec, force_update=template.force_update, restarts=template.restarts)


def spec_of_update(service: Service, requested: ServiceSpec, *, is_restart: bool) -> ServiceSpec:
    """Return the spec that an update asks for. Clients send `force_update`, but never see `restarts`."""
    if is_restart or _is_restart_step(service, requested.task_template):
        return restarted(with_counters_of(requested, service.spec))
    return _with_counters(requested, restarts=service.spec.task_template.restarts)


def _with_counters(spec: ServiceSpec, **counters: int) -> ServiceSpec:
    return replace(spec, task_template=replace(spec.task_template, **counters))


def _is_restart_step(service: Service, requested: TaskSpec) -> bool:
    """Whether an update is a restart as the previous release's clients send it."""
    step = requested.force_update - service.spec.task_template.force_update
    return service.keeps.files and step == previous_release.RESTART_STEP
