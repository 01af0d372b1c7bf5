"""Recognize a renewal: an update that only restarts or recreates a service's tasks, with an unchanged spec (pure)."""

from msgspec.structs import replace

from pyswarm.proto.model.objects import PROJECT_LABEL, Service


def was_only_renewed(service: Service) -> bool:
    """Whether a rollback of the service's last update would start the same containers again."""
    previous, current = service.previous_spec, service.spec
    if previous is None or previous.endpoint_spec != current.endpoint_spec:
        return False
    old, new = (replace(spec.task_template, force_update=0, restarts=0) for spec in (previous, current))
    return old == new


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
