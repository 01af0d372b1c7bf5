"""Abort a release, and lock or unlock a stack (pure). api/access/stack_locks.py guards a locked one's services."""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.releases import describe_lock
from pyswarm.manager.core.releases.data_switch import switch_advice
from pyswarm.manager.core.releases.history import require_stack, write_stack
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.releases import StackLock

REASON_CHARACTERS_MAX: Final = 500


def abort_release(snapshot: Snapshot, name: str, number: int, *, user: str) -> tuple[Plan, int]:
    """Ask the leader to end a release, by default the oldest unfinished one. Also return its number."""
    stack = require_stack(snapshot, name)
    if stack.rollout is not None and number in (0, stack.rollout.number):
        if stack.rollout.data.stopped:
            raise FailedPrecondition(
                f"the rollback of stack {name} has begun to restore its data, on which the newer version must not run",
                remedy=switch_advice(snapshot, stack),
            )
        number, stack = stack.rollout.number, replace(stack, rollout=replace(stack.rollout, aborted_by=user))
    elif stack.waiting is not None and number in (0, stack.waiting.number):
        number, stack = stack.waiting.number, replace(stack, waiting=replace(stack.waiting, aborted_by=user))
    else:
        raise FailedPrecondition(
            f"release {number} of stack {name} is not under way"
            if number
            else f"stack {name} has no release under way",
            remedy=f"`pyswarm stack rollback {name}` takes back one that has finished.",
        )
    return Plan((Update(stack),), why=f"release {number} of stack {name} was aborted"), number


def lock_stack(snapshot: Snapshot, name: str, lock: StackLock) -> Plan:
    """Its holder may lock it again, with another reason."""
    if not lock.reason.strip() or len(lock.reason) > REASON_CHARACTERS_MAX:
        raise InvalidArgument(
            f"a lock needs a reason of at most {REASON_CHARACTERS_MAX} characters",
            remedy="Say what those who deploy should know, such as the incident.",
        )
    stack = require_stack(snapshot, name)
    if stack.lock is not None and stack.lock.user != lock.user:
        raise FailedPrecondition(
            describe_lock(name, stack.lock), remedy=f"To take the lock over, first run `pyswarm stack unlock {name}`."
        )
    return Plan(tuple(write_stack(snapshot, replace(stack, lock=lock))), why=f"stack {name} was locked")


def unlock_stack(snapshot: Snapshot, name: str) -> Plan:
    stack = require_stack(snapshot, name)
    if stack.lock is None:
        return Plan()
    unlocked = replace(stack, lock=None)
    change = Delete("stack", name, stack.version) if unlocked.is_blank else Update(unlocked)
    return Plan((change,), why=f"stack {name} was unlocked")
