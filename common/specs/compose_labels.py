"""Make a task look like a container of Compose in Docker's API: its labels, name and exposed ports (pure).

`up` and `migrate` record a container's part of the Compose file in labels of its spec. The agent derives the rest for
each task. docs/contributing/decisions/compose-containers.md has the reasons.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from pyswarm.common.values.container_name import COMPOSE_NAME_LABEL, EXPOSE_LABEL
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, Service
from pyswarm.proto.model.spec import containers_of

SERVICE_LABEL: Final = "com.pyswarm.compose.service"
NAME_LABEL: Final = "com.pyswarm.compose.container-name"
CONFIG_HASH_LABEL: Final = "com.docker.compose.config-hash"
"""Compose selects containers by this label, together with PROJECT_LABEL."""

_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}")


def spec_labels(service: str, *, container_name: str = "", expose: Iterable[str] = ()) -> dict[str, str]:
    """`service` is the key in the Compose file. `container_name` may contain `{{.Task.Slot}}`."""
    labels = {SERVICE_LABEL: service, NAME_LABEL: container_name, EXPOSE_LABEL: ",".join(expose)}
    return {key: value for key, value in labels.items() if value}


def task_labels(labels: Mapping[str, str], *, slot: int, published: Iterable[str]) -> dict[str, str]:
    """Return what a task's container gets in addition to its spec's `labels`. `published` are its target ports.

    The project is the stack, because the managers check that label against a user's scope.
    """
    project, service, number = labels.get(STACK_LABEL), labels.get(SERVICE_LABEL), str(slot or 1)
    if not project or not service:
        return {}
    name = labels.get(NAME_LABEL, f"{project}-{service}-{number}").replace("{{.Task.Slot}}", number)
    return {
        PROJECT_LABEL: project,
        f"{PROJECT_LABEL}.config_files": "",
        "com.docker.compose.service": service,
        "com.docker.compose.container-number": number,
        "com.docker.compose.oneoff": "False",
        CONFIG_HASH_LABEL: "",
        COMPOSE_NAME_LABEL: name if _NAME.fullmatch(name) else "",
        EXPOSE_LABEL: ",".join(filter(None, (*published, labels.get(EXPOSE_LABEL)))),
    }


def names_by_stem(service: Service) -> dict[str, str]:
    """Return the names of a service's containers in slot 1, each by the part that all slots have in common."""
    template = service.spec.task_template
    containers = containers_of(template) if template.one_off is None else ()
    labels = (task_labels({STACK_LABEL: service.stack, **c.labels}, slot=1, published=()) for c in containers)
    return {name.rstrip("0123456789"): name for each in labels if (name := each.get(COMPOSE_NAME_LABEL))}


def is_stacks_own_name(name: str, stack: str) -> bool:
    """Whether a scoped user or a preview may give a container this name. Others could be meant for any container."""
    return name.startswith((f"{stack}-", f"{stack}_"))
