"""Outdated tasks: which ones an update must replace, and whether they stop before or after their successors (pure).

rolling_update.py decides when a slot has its turn.
"""

from pyswarm.common.rules.storage.mount_claims import has_exclusive_mount
from pyswarm.common.rules.tasks.task_waits import current_update_config
from pyswarm.manager.core.orchestrator.slots import Slot
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.core.orchestrator.updates.restarts import is_recreated_to_free_disk, is_restarted_with_files
from pyswarm.manager.core.tasks.overlap import must_run_alone
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.states import TaskState, UpdateOrder


class Outdated:
    """Whether a live task must be replaced for the service's present spec.

    A change of placement alone restarts nothing that still fits where it is (swarm-pitfalls.md, 37), nor does a new
    version of a file that is replaced in place. The result is cached for each earlier spec and each node.
    """

    def __init__(self, snapshot: Snapshot, service: Service) -> None:
        self._snapshot = snapshot
        self._service = service
        self._specs: dict[int, bool] = {}
        self._nodes: dict[str, bool] = {}

    def __call__(self, task: Task) -> bool:
        version = task.spec_version
        if version == self._service.spec_version:
            return False
        has_changed = self._specs.get(version)
        if has_changed is None:
            has_changed = self._specs[version] = self._has_changed_spec(task)
        if has_changed:
            return True
        is_excluded = self._nodes.get(task.node_id)
        if is_excluded is None:
            is_excluded = self._nodes[task.node_id] = self._violates_constraints(task.node_id)
        return is_excluded

    def _has_changed_spec(self, task: Task) -> bool:
        old = self._snapshot.revision_of(task)
        return old is None or not differs_only_in_placement(old, self._service)

    def _violates_constraints(self, node_id: str) -> bool:
        node = self._snapshot.node(node_id)
        return node is not None and not satisfies(node, self._service.spec.task_template.placement.constraints)


def superseded(snapshot: Snapshot, service: Service, slot: Slot) -> tuple[Task, ...]:
    """Return the tasks that may be stopped now, because another task of the slot runs the service's current spec."""
    if len(slot.live) < 2:
        return ()
    running = [t for t in slot.live if t.state is TaskState.RUNNING]
    if any(t.spec_version == service.spec_version for t in running):
        return tuple(t for t in slot.live if t.spec_version < service.spec_version)
    must_be_replaced = Outdated(snapshot, service)
    outdated = tuple(t for t in slot.live if must_be_replaced(t))
    return outdated if any(t not in outdated for t in running) else ()


def updates_start_first(snapshot: Snapshot, service: Service, slot: Slot) -> bool:
    """Whether a slot's old task runs on until the new one does.

    If either has an exclusive mount the new task could never start, so the slot is updated stop-first. So is the
    restart of a persistent replica, whose new task needs the old one's files, and a recreation on a full disk.
    """
    is_start_first = current_update_config(service).order is UpdateOrder.START_FIRST
    if service.spec.stable_slots or not is_start_first or has_exclusive_mount(service.spec.task_template):
        return False
    if must_run_alone(snapshot, service) or any(is_restarted_with_files(snapshot, service, task) for task in slot.live):
        return False
    if any(is_recreated_to_free_disk(snapshot, service, task) for task in slot.live):
        return False
    revisions = (snapshot.revision_of(task) for task in slot.live)
    return not any(revision is not None and has_exclusive_mount(revision.task_template) for revision in revisions)
