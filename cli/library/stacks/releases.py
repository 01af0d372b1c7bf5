"""Plan and make changes to a stack's releases: a rollback, an abort, and its lock. waits/releases.py follows them."""

from collections.abc import Iterator

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.releases import error_of
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.waits.releases import wait_for_end
from pyswarm.cli.records import StackResult
from pyswarm.cli.view.services.stack_plan import plan_text
from pyswarm.common.rules.releases import StackHistory, describe_lock, describe_release
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.releases import Phase, ReleaseStatus
from pyswarm.proto.v1 import control_pb2 as pb


class RollbackPlan(Plan, frozen=True, kw_only=True):
    """`version` is the release to return to, or 0 for the managers' choice."""

    stack: str
    planned: pb.StackPlan

    async def apply(self, client: ControlClient) -> StackResult:
        return await roll_back(client, self.stack, to=self.version)


class AbortPlan(Plan, frozen=True, kw_only=True):
    stack: str

    async def apply(self, client: ControlClient) -> int:
        """Return the number of the release that is being undone."""
        return await client.releases.abort(self.stack, self.version)


class LockPlan(Plan, frozen=True, kw_only=True):
    stack: str
    reason: str

    async def apply(self, client: ControlClient) -> None:
        await lock(client, self.stack, self.reason)


class UnlockPlan(Plan, frozen=True, kw_only=True):
    stack: str

    async def apply(self, client: ControlClient) -> None:
        await client.releases.unlock(self.stack)


async def plan_rollback(client: ControlClient, stack: str, *, to: int = 0) -> RollbackPlan:
    planned = await client.releases.plan_rollback(stack, to=to)
    target = f"release {to}" if to else "the last other release that worked"
    return RollbackPlan(
        effect=f"Its services return to {target}, also where they were changed by hand. No one-time step runs, and "
        "data stays as it is.",
        details=tuple(plan_text(planned).splitlines()),
        warnings=tuple(plan_warnings(planned)),
        version=to,
        stack=stack,
        planned=planned,
    )


async def roll_back(client: ControlClient, stack: str, *, to: int = 0) -> StackResult:
    result = await client.releases.rollback(stack, to=to)
    notices.warn_each(result.warnings)
    return result


async def promote(
    client: ControlClient, source: str, stack: str, *, release: int = 0, overwrites_hand_changes: bool = False
) -> StackResult:
    result = await client.releases.promote(source, stack, release=release, reverts_hand_changes=overwrites_hand_changes)
    notices.warn_each(result.warnings)
    return result


async def plan_abort(client: ControlClient, stack: str, number: int = 0) -> AbortPlan:
    """By default, undo the oldest unfinished release. If there is none, the managers refuse the plan."""
    unfinished = (await client.releases.history(stack)).unfinished
    number = number or min((status.number for status in unfinished), default=0)
    effect = (
        f"Release {number} is undone, and its one-time steps are stopped." if number else "No release is under way."
    )
    return AbortPlan(effect=effect, version=number, stack=stack)


async def wait_until_aborted(client: ControlClient, stack: str, number: int, progress: Progress) -> ReleaseStatus:
    """Raises FailedPrecondition if the undo fails."""
    status = await wait_for_end(client, stack, number, progress)
    has_failed_undo = status.phase == Phase.FAILED and status.stage and status.note
    if has_failed_undo and (error := error_of(stack, status)):
        raise error
    return status


async def plan_lock(client: ControlClient, stack: str, reason: str) -> LockPlan:
    history = await client.releases.history(stack)
    return LockPlan(
        effect="All deploys of the stack are refused. Only you may still roll it back, or change its services.",
        warnings=tuple(_unfinished_releases(stack, history)),
        stack=stack,
        reason=reason,
    )


async def lock(client: ControlClient, stack: str, reason: str) -> None:
    notices.warn_each(_unfinished_releases(stack, await client.releases.lock(stack, reason)))


async def plan_unlock(client: ControlClient, stack: str) -> UnlockPlan:
    current = (await client.releases.history(stack)).lock
    details = () if current is None else (f"The {describe_lock(stack, current)}",)
    return UnlockPlan(effect="Deploys of the stack are accepted again.", details=details, stack=stack)


def plan_warnings(planned: pb.StackPlan) -> Iterator[Problem]:
    yield from map(Problem, planned.warnings)
    for change in planned.reverted_changes:
        yield Problem(f"a change by hand would be overwritten: {change}")


def _unfinished_releases(stack: str, history: StackHistory) -> Iterator[Problem]:
    for status in history.unfinished:
        remedy = f"To undo it: `pyswarm stack abort {stack} {status.number}`."
        yield Problem(f"{describe_release(stack, status)}, and goes on.", remedy)
