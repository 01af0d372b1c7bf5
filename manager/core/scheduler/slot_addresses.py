"""Decide whether a task may have its slot's own addresses yet (pure). orchestrator/identities.py assigns them.

A network has one route for each address, so the task is placed only once its predecessor has ended. A task on a lost
node does not count: if it still runs, no route leads to it (dispatcher/networks/views.py).
"""

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.tasks.conditions import cannot_have_started
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_users import is_fenced
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.reasons import ReasonCode, StateReason


def address_wait(snapshot: Snapshot, task: Task) -> StateReason | None:
    """Return why a pending task must wait for one of its slot's addresses; None if they are all free."""
    for address in addresses_in_use(snapshot, task):
        for user in snapshot.found_by(Task, "address", address):
            node, revision = snapshot.node(user.node_id), snapshot.revision_of(user)
            if node is None or is_lost(node) or cannot_have_started(user, node) or is_fenced(snapshot, user):
                continue
            owner = user.service_id if revision is None else revision.service_name
            activity = f"on node {node_name(node)} {'still uses it' if user.is_wanted else 'is still stopping'}"
            return ReasonCode.WRITER.of(storage=f"its address {address}", owner=owner, activity=activity)
    return None


def addresses_in_use(snapshot: Snapshot, task: Task) -> list[str]:
    """Return the addresses of a pending task's slot that other tasks still have."""
    own = task.identity.addresses.values() if task.identity is not None else ()
    return [address for address in own if snapshot.ids_by(Task, "address", address)]
