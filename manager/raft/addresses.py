"""Member addresses: those in the log, overridden by newer ones that members have advertised.

A member advertises its address in the authenticated Hello of every stream that it dials. A peer that receives a new
address dials there from then on. The leader commits it to the log, one change at a time, so that all members learn it
and it survives restarts. The set of voters does not change, so the precautions for membership changes do not apply.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from pyswarm.common.log import get_logger
from pyswarm.manager.raft.disk.state import Members
from pyswarm.manager.raft.guard.core import FAIL_REASON, Callback
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.watchable import Watchable

log = get_logger(__name__)


class Links(Protocol):
    def move_peer(self, member: Member) -> None:
        """Dial `member` at its new address, if it is dialled at all."""


class AddressBook:
    """Used by engine.py, on its event loop."""

    def __init__(
        self,
        *,
        own: Member,
        members: Members,
        links: Links,
        submit: Callable[[Member, Callback], None],
    ) -> None:
        """`submit` appends an address change to this leader's log."""
        self._members = members
        self._links = links
        self._submit = submit
        self._logged = members.present()
        self._advertised: dict[str, Member] = {}
        """Advertised addresses that are not in the log yet."""
        self._is_proposing = False
        self.watchable: Watchable[tuple[Member, ...]] = Watchable(self._sorted())
        self.record_advertised(own)

    def find(self, raft_id: str) -> Member | None:
        """Return the member, with its most recently known address."""
        return self._advertised.get(raft_id) or self._members.known(raft_id)

    def record_advertised(self, member: Member) -> None:
        """Record the address that an authenticated member has advertised."""
        logged = self._logged.get(member.raft_id)
        if logged is None or logged == member:
            self._advertised.pop(member.raft_id, None)
        elif self._advertised.get(member.raft_id) != member:
            log.info("member has moved", node=member.node_id, addr=member.raft_addr, before=logged.raft_addr)
            self._advertised[member.raft_id] = member

    def log_changed(self) -> None:
        """Reload the members from the log, which may have changed."""
        before, self._logged = self._logged, self._members.present()
        for raft_id, member in self._logged.items():
            if self._advertised.get(raft_id) == member:
                del self._advertised[raft_id]
            if before.get(raft_id, member) != member and raft_id not in self._advertised:
                self._links.move_peer(member)
        for raft_id in self._advertised.keys() - self._logged.keys():
            del self._advertised[raft_id]
        self.watchable.publish(self._sorted())

    def propose_pending(self) -> None:
        """Propose one pending address change, if there is any. Called on a ready leader."""
        if self._is_proposing or not self._advertised:
            return
        member = next(iter(self._advertised.values()))
        self._is_proposing = True
        self._submit(member, partial(self._on_proposal_done, member))

    def leadership_changed(self) -> None:
        """Forget the in-flight change: its callback may never run, because a snapshot can replace its entry."""
        self._is_proposing = False

    def _on_proposal_done(self, member: Member, _result: Any, reason: int) -> None:
        self._is_proposing = False
        if reason == FAIL_REASON.SUCCESS:
            log.info("member's address changed", node=member.node_id, addr=member.raft_addr)

    def _sorted(self) -> tuple[Member, ...]:
        return tuple(member for _, member in sorted(self._logged.items()))
