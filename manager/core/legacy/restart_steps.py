"""Read a restart as 0.7.0 spells it: by adding 1,000,000 to a persistent service's `force_update` (pure).

Its clients send that during a rolling upgrade, and it is stored until manager/migrations has converted the service.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import keeps_of
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import TaskSpec

_STEP: Final = 1_000_000


def with_restarts_apart(service: Service, template: TaskSpec) -> TaskSpec:
    """Return one of the service's stored templates with its restarts moved from `force_update` to `restarts`."""
    if template.force_update < _STEP or service.keeps is not None or not keeps_of(service).files:
        return template
    restarts, force_update = divmod(template.force_update, _STEP)
    return replace(template, force_update=force_update, restarts=template.restarts + restarts)


def is_restart_step(service: Service, requested: TaskSpec) -> bool:
    """Whether an update of a converted service is an older client's restart."""
    has_step = requested.force_update == service.spec.task_template.force_update + _STEP
    return has_step and service.keeps is not None and service.keeps.files
