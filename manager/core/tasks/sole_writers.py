"""Which earlier tasks a sole writer's next task must outwait (pure).

The scheduler gives such a task no node while one of them is on a lost node (scheduler/mounts/writers.py). A task that
has got its node before that loss is held back by the orchestrator.
"""

from collections.abc import Iterable

from pyswarm.common.rules.storage.host_data import is_reachable_from_other_nodes
from pyswarm.common.rules.storage.mount_claims import Claim, claims_of, slot_values
from pyswarm.manager.core.tasks.conditions import may_run
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.spec import mounts_of


def unconfirmed_writers(snapshot: Snapshot, service: Service, task: Task, others: Iterable[Task]) -> list[Task]:
    """Return the tasks of `task`'s slot that were asked to stop, and may still write its storage."""
    if not service.keeps.is_sole_writer:
        return []

    claims = _reachable_claims(snapshot, task)
    unwanted = (old for old in others if old.slot == task.slot and not old.is_wanted)
    stopping = (old for old in unwanted if may_run(old, snapshot.node(old.node_id)))
    return [
        old
        for old in stopping
        if any(claim.overlaps(held) for held in _reachable_claims(snapshot, old) for claim in claims)
    ]


def _reachable_claims(snapshot: Snapshot, task: Task) -> list[Claim]:
    revision = snapshot.revision_of(task)
    if revision is None:
        return []
    claims = claims_of(mounts_of(revision.task_template), slot_values(revision.service_name, task.slot))
    return list(filter(is_reachable_from_other_nodes, claims))
