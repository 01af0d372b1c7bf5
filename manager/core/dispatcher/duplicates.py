"""Decide which machine gets a node's session when more than one presents the node's certificate (pure).

A copy of a disk has everything that the original has, so the only proof is that the machine which holds the session
is still alive. A newcomer that may be another machine therefore waits until the holder either responds or times out.
The waiting is done in serving/identity_guard.py; the reasons are in docs/contributing/decisions/cloned-machines.md.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from msgspec import Struct

from pyswarm.proto.model.objects import NodeDescription

TAKEOVER_SECONDS: Final = 300.0
"""How long a node must be down before a machine that was refused as its copy may take its place. The original may only
be rebooting, and has the newer data in its volumes."""


class Verdict(Enum):
    ADMIT = "admit"
    WAIT = "wait"
    REFUSE = "refuse"


class Machine(Struct, frozen=True):
    """What is known of the machine behind a session. An empty field is unknown, as for a node that has never connected.
    `source`, the address that its connection comes from, is not stored."""

    instance_id: str = ""
    hostname: str = ""
    data_path_address: str = ""
    source: str = ""


class SessionClaim(Struct, frozen=True):
    """A request for a node's session. `previous_requests` counts the heartbeats and reports that the agent sent in its
    previous session; `was_refused` means that the machine has been refused as a duplicate since its boot.
    """

    machine: Machine
    previous_session_id: str = ""
    previous_requests: int = 0
    was_refused: bool = False


@dataclass(eq=False)
class SessionHolder:
    """The machine that last had a node's session. `is_gone` means that it has left or timed out."""

    machine: Machine
    session_id: str = ""
    is_connected: bool = False
    is_restarting: bool = False
    is_gone: bool = False
    heartbeats: int = 0
    reports: int = 0


def machine_of(description: NodeDescription, source: str = "") -> Machine:
    path = description.data_path
    if path is not None and path.local_address:
        # Behind NAT, a clone claims the original's public address, but cannot connect from it.
        return Machine(description.instance_id, description.hostname, path.local_address, source or path.address)
    address = path.address if path is not None else ""
    return Machine(description.instance_id, description.hostname, address, source)


def decide_claim(
    claim: SessionClaim, holder: SessionHolder, *, has_answered: bool, is_overdue: bool, down_seconds: float
) -> Verdict:
    """Decide on a claim.

    Args:
        has_answered: the holder has shown that it is alive since the claim arrived.
        is_overdue: the claim has waited for a heartbeat timeout since the holder was last heard.
        down_seconds: how long the node has been down; 0 if it is not.
    """
    new, old = claim.machine, holder.machine
    is_same_instance = bool(new.instance_id) and new.instance_id == old.instance_id
    if claim.was_refused and not is_same_instance:
        return Verdict.ADMIT if holder.is_gone and down_seconds >= TAKEOVER_SECONDS else Verdict.REFUSE
    if holder.is_gone or _continues_session(claim, holder):
        return Verdict.ADMIT
    if holder.is_connected:
        return Verdict.REFUSE if has_answered else Verdict.WAIT
    if is_same_instance or _is_same_machine(new, old):
        return Verdict.ADMIT
    # A worker that has announced a restart comes back as the same instance, and gets its full grace period.
    is_expected_back = holder.is_restarting and bool(old.instance_id and new.instance_id)
    return Verdict.ADMIT if is_overdue and not is_expected_back else Verdict.WAIT


def has_answered_since(holder: SessionHolder, heartbeats: int, reports: int) -> bool:
    """Return whether the holder was alive after its counters had these values.

    One heartbeat and one report may have been in transit from a process that is dead. An agent sends a second one only
    after it has read the answer to the first.
    """
    return holder.heartbeats >= heartbeats + 2 or holder.reports >= reports + 2


def _continues_session(claim: SessionClaim, holder: SessionHolder) -> bool:
    """Whether the claim resumes the holder's session. A VM clone knows the session id, but has a stale count."""
    is_same_session = bool(holder.session_id) and claim.previous_session_id == holder.session_id
    return is_same_session and claim.previous_requests >= holder.heartbeats + holder.reports


def _is_same_machine(new: Machine, old: Machine) -> bool:
    """Return whether the names and addresses known for both machines match, as they do after a reboot."""
    pairs = (new.hostname, old.hostname), (new.data_path_address, old.data_path_address), (new.source, old.source)
    return all(first == second or not first or not second for first, second in pairs)
