"""Recognize a renewal: an update that only restarts or recreates a service's tasks, with an unchanged spec (pure)."""

from msgspec.structs import replace

from pyswarm.proto.model.objects import PROJECT_LABEL, Service
from pyswarm.proto.model.spec import ServiceSpec


def was_only_renewed(service: Service) -> bool:
    """Whether the service's last update has started the same containers again."""
    if service.renewed_version == service.spec_version:
        return True
    return service.previous_spec is not None and has_same_containers(service.previous_spec, service.spec)


def has_same_containers(old: ServiceSpec, new: ServiceSpec) -> bool:
    old_template, new_template = (replace(spec.task_template, force_update=0, restarts=0) for spec in (old, new))
    return old_template == new_template and old.endpoint_spec == new.endpoint_spec


def stale_files_remedy(service: Service) -> str:
    """Return the advice for a persistent replica that crashes at each restart."""
    labels, name = service.spec.labels, service.spec.name
    if PROJECT_LABEL in labels:
        command = f"up --force-recreate {name.removeprefix(f'{labels[PROJECT_LABEL]}_')}"
    else:
        command = f"service update --force {name}"
    return (
        "Each restart continues with the container's files. If a stale one, such as a pid file, is the cause, "
        f"`pyswarm {command}` discards all files outside its volumes."
    )
