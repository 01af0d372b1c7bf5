"""Reconcile this node's role: have pyswarmd start or stop the manager after a promotion or demotion.

The latest desired role is sent repeatedly until pyswarmd responds: a response can be lost although the change was made,
and sessions end exactly when roles change, because managers stop then. For the same reason a node may miss a demotion
that was reverted at once. The managers therefore also send the node's promotion count. If that has increased, the
running manager is no longer a Raft member, and a new one has to join in its place.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from pyswarm.common.backoff import Backoff
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.proto.model.states import Role

log = get_logger(__name__)

BACKOFF = Backoff(first_seconds=0.2, cap_seconds=5.0)


@dataclass(frozen=True)
class RoleState:
    """A node's role; `promotions` counts how often it became a manager after it had joined."""

    role: Role
    promotions: int = 0


class NodeRole:
    def __init__(self, state: RoleState, *, apply: Callable[[RoleState], Awaitable[bool]], entropy: Entropy) -> None:
        """`apply` asks pyswarmd to apply a role, and returns whether it has."""
        self._applied: RoleState | None = state
        """None while a request to pyswarmd is unanswered."""
        self._desired = state
        self._desired_changed = asyncio.Event()
        self._apply = apply
        self._entropy = entropy

    @property
    def may_be_manager(self) -> bool:
        """Whether a manager that is a Raft member may be running here."""
        return self._applied is None or self._applied.role is Role.MANAGER

    def set_desired(self, state: RoleState) -> None:
        """Set the desired role, replacing any that has not been applied yet."""
        if state != self._desired:
            log.info("desired role changed", role=state.role.name.lower(), promotions=state.promotions)
            self._desired = state
        self._desired_changed.set()

    async def run(self) -> None:
        """Reconcile until cancelled."""
        attempt = 0
        while True:
            if self._applied == self._desired:
                attempt = 0
                self._desired_changed.clear()
                await self._desired_changed.wait()
                continue
            desired, self._applied = self._desired, None
            if await self._apply(desired):
                self._applied = desired
            else:
                await asyncio.sleep(BACKOFF.delay_seconds(attempt, self._entropy.uniform(0, 1)))
                attempt += 1
