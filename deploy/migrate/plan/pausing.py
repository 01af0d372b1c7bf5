"""Edit the spec of a pyswarm service to stop it while `finish` copies its volumes, and to start it again (pure).

The update that stops a service also stores what it replaces in a label of that service.
"""

import re
from collections.abc import Collection, Sequence
from fnmatch import fnmatchcase
from typing import Final

import msgspec
from msgspec.structs import replace

from pyswarm.common.specs.storage.volume_options import is_named_volume
from pyswarm.proto.model.objects import FIRST_START_LABEL, Task
from pyswarm.proto.model.spec import Autoscale, ReplicatedMode, ServiceMode, ServiceSpec, mounts_of
from pyswarm.proto.model.states import TaskState

PAUSED_LABEL: Final = "pyswarm.migrate.paused"
_NO_NODE: Final = "node.id==paused-by-migrate-finish"
_ANY_NODE: Final = "node.id!=paused-by-migrate-finish"


def mounted_volumes(spec: ServiceSpec, names: Collection[str]) -> set[str]:
    """Return those of the volumes that the service may mount. A placeholder in a mount's source matches any text."""
    sources = (mount.source for mount in mounts_of(spec.task_template) if is_named_volume(mount))
    patterns = [re.sub(r"\{\{[^{}]*+\}\}", "*", source) for source in sources]
    return {name for name in names if any(fnmatchcase(name, pattern) for pattern in patterns)}


def paused(spec: ServiceSpec, tasks: Sequence[Task] = ()) -> ServiceSpec:
    """A job and a service that has ended stay as they are, because they would run again. A restart delay continues."""
    live = [task for task in tasks if task.is_live]
    if spec.mode.is_job or (tasks and not live):
        return spec
    spec = resumed(spec)
    labels = {**spec.labels, PAUSED_LABEL: msgspec.json.encode((spec.mode, spec.autoscale)).decode()}
    if FIRST_START_LABEL in labels and live and all(task.desired_state is TaskState.READY for task in live):
        labels[FIRST_START_LABEL] = f"{min(task.start_after for task in live):.0f}"
    if spec.mode.is_per_node:
        return replace(_with_constraints(spec, (*spec.task_template.placement.constraints, _NO_NODE)), labels=labels)
    return replace(spec, labels=labels, mode=ServiceMode(replicated=ReplicatedMode(replicas=0)), autoscale=None)


def resumed(spec: ServiceSpec) -> ServiceSpec:
    labels = dict(spec.labels)
    if not (saved := labels.pop(PAUSED_LABEL, "")):
        return spec
    mode, autoscale = msgspec.json.decode(saved, type=tuple[ServiceMode, Autoscale | None])
    constraints = tuple(text for text in spec.task_template.placement.constraints if text != _NO_NODE)
    return replace(_with_constraints(spec, constraints), labels=labels, mode=mode, autoscale=autoscale)


def next_update_after_resume(spec: ServiceSpec, previous: ServiceSpec | None) -> ServiceSpec | None:
    """Return the next update that keeps a rollback from pausing the service again, or None. It restarts no task.

    The previous spec outlasts an update that changes nothing, and its task template may stay until the template changes
    again. So the service gets a constraint that every node meets, and then loses it.
    """
    constraints = spec.task_template.placement.constraints
    if _ANY_NODE in constraints:
        return _with_constraints(spec, tuple(text for text in constraints if text != _ANY_NODE))
    if previous is None:
        return None

    was_paused = PAUSED_LABEL in previous.labels or _NO_NODE in previous.task_template.placement.constraints
    return _with_constraints(spec, (*constraints, _ANY_NODE)) if was_paused else None


def _with_constraints(spec: ServiceSpec, constraints: tuple[str, ...]) -> ServiceSpec:
    placement = replace(spec.task_template.placement, constraints=constraints)
    return replace(spec, task_template=replace(spec.task_template, placement=placement))
