"""Promote and demote nodes to the role in their spec, one at a time.

This runs as a separate loop, so a manager that cannot be removed yet does not delay decisions on services. Nor
does it delay other role changes: each is tried once before any is retried.

The order matters (swarm-pitfalls.md, 50). In a promotion the role is stored first; the node then renews its
certificate and joins the Raft group. In a demotion the node is removed from the group first, then its role changes,
then its certificate. A leader that is being demoted transfers leadership and leaves the rest to its successor.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.watch import Subscription
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.states import Role

log = get_logger(__name__)

RETRY_SECONDS = 0.5


def check_demotion(snapshot: Snapshot, node_id: str, reachable: Collection[str]) -> None:
    """Raise FailedPrecondition when the managers that stay could not form a quorum of reachable members.

    `reachable` are raft ids. Only the members left after the removal count (swarm-pitfalls.md, 11).
    """
    managers = [n for n in snapshot.managers() if n.spec.role is Role.MANAGER]
    others = [n for n in managers if n.id != node_id]
    if not others:
        raise FailedPrecondition(
            "can't demote the last manager of the cluster",
            remedy="Promote another node first: `pyswarm node promote NODE`.",
        )
    alive = sum(1 for n in others if n.manager_status is not None and n.manager_status.raft_id in reachable)
    if alive < len(others) // 2 + 1:
        raise FailedPrecondition(
            f"can't demote this manager: only {alive} of the {len(others)} remaining managers are reachable: no quorum",
            remedy="Bring the unreachable managers back, or demote those first.",
        )


def next_role_change(snapshot: Snapshot, *, tried: Collection[str] = ()) -> Node | None:
    """Return a node whose role differs from its spec, and whose id is not in `tried`.

    Promotions come first, so that demotions find a quorum.
    """
    differing = [n for n in snapshot.nodes() if _needs_role_change(n) and n.id not in tried]
    return min(differing, key=lambda n: (n.spec.role is not Role.MANAGER, n.id), default=None)


def _needs_role_change(node: Node) -> bool:
    return node.spec.role not in (Role.UNSET, node.role)


class RoleChanges:
    """The leader's loop that gives nodes the role in their spec."""

    def __init__(self, *, store: Store, writer: Writer, consensus: Consensus) -> None:
        self._store = store
        self._writer = writer
        self._consensus = consensus

    async def run(self, _failures: LoopFailures) -> None:
        with self._store.view_and_watch({"node"})[1] as commits:
            while True:
                is_done = await self._try_each()
                await _wait_for_role_change(commits, seconds=None if is_done else RETRY_SECONDS)

    async def _try_each(self) -> bool:
        """Try each pending role change once, in sequence. Return whether all of them succeeded."""
        tried: set[str] = set()
        is_done = True
        # Searched again each time, because a requested change may have been reverted meanwhile.
        while (node := next_role_change(self._store.view, tried=tried)) is not None:
            tried.add(node.id)
            try:
                await change_role(node, consensus=self._consensus, writer=self._writer)
            except SwarmError as error:
                log.warning("role change is waiting", node=node.id, reason=error.message)
                is_done = False
        return is_done


async def _wait_for_role_change(commits: Subscription, *, seconds: float | None) -> None:
    """Wait until a node needs a role change, for at most `seconds`."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while True:
                for commit in await commits.next_batch():
                    if any(isinstance(e.object, Node) and _needs_role_change(e.object) for e in commit.events):
                        return


async def change_role(node: Node, *, consensus: Consensus, writer: Writer) -> None:
    """Take the step that this node's role change needs now. Raises SwarmError when it must be tried again."""
    if node.spec.role is Role.MANAGER:
        await writer.update(lambda snapshot: _with_role(snapshot, node.id, Role.MANAGER))
        log.info("node promoted", node=node.id)
        return
    member = next((m for m in consensus.members() if m.node_id == node.id), None)
    if member is not None and member.raft_id == consensus.self_member.raft_id:
        await consensus.transfer_leadership()
        return
    if member is not None:
        await consensus.remove_member(member.raft_id)
    await writer.update(lambda snapshot: _with_role(snapshot, node.id, Role.WORKER))
    log.info("node demoted", node=node.id)


def _with_role(snapshot: Snapshot, node_id: str, role: Role) -> Plan:
    node = snapshot.node(node_id)
    if node is None or node.role is role:
        return Plan()
    changed = (
        replace(node, role=role, promotions=node.promotions + 1)
        if role is Role.MANAGER
        else replace(node, role=role, manager_status=None)
    )
    return Plan((Update(changed),), why=f"the role in its spec is {role.name.lower()}")
