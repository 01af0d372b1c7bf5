"""Submit, watch and inspect the releases of stacks. The leader carries them out, whatever becomes of the caller."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from pyswarm.cli.records import StackChange, StackDeploy, StackResult
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.services.releases import ObjectDiff, ReleaseProgress
from pyswarm.common import previous_release
from pyswarm.common.concurrency.retry import RECONNECT, Retries
from pyswarm.common.rules.convergence.model import Convergence, ServiceProgress, Slot
from pyswarm.common.rules.releases import StackHistory, data_advice, describe_failure
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import FailedPrecondition, NotFound, Remedy, Unavailable
from pyswarm.proto.model.releases import Phase, ReleaseOptions, ReleaseStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import control_pb2, types_pb2
from pyswarm.proto.v1 import releases_pb2 as pb
from pyswarm.proto.v1.registry_pb2 import RegistryLogin

if TYPE_CHECKING:
    from pyswarm.proto.v1 import control_pb2_grpc, releases_pb2_grpc

_CALL_SECONDS: Final = 30.0


class Releases:
    """Every method raises SwarmError."""

    def __init__(self, channel: Any) -> None:
        self._control: control_pb2_grpc.ControlAsyncStub = service_stub(channel, control_pb2, "Control")
        self._stub: releases_pb2_grpc.ReleasesAsyncStub = service_stub(channel, pb, "Releases")

    async def plan(self, deploy: StackDeploy) -> control_pb2.StackPlan:
        return await self._control.PlanStack(_apply_request(deploy), timeout=_CALL_SECONDS)

    async def submit(self, deploy: StackDeploy) -> StackResult:
        return _result(await self._control.ApplyStack(_apply_request(deploy), timeout=_CALL_SECONDS))

    async def plan_rollback(
        self, stack: str, *, to: int = 0, with_data: bool = False, point_id: str = ""
    ) -> control_pb2.StackPlan:
        request = control_pb2.RollbackStackRequest(name=stack, release=to, with_data=with_data, point_id=point_id)
        return await self._control.PlanRollbackStack(request, timeout=_CALL_SECONDS)

    async def rollback(self, stack: str, *, to: int = 0, with_data: bool = False, point_id: str = "") -> StackResult:
        """By default, return to the last release that worked and differs from the current one."""
        request = control_pb2.RollbackStackRequest(name=stack, release=to, with_data=with_data, point_id=point_id)
        return _result(await self._control.RollbackStack(request, timeout=_CALL_SECONDS))

    async def plan_promotion(self, source: str, stack: str, *, release: int = 0) -> control_pb2.StackPlan:
        request = control_pb2.PromoteStackRequest(name=stack, source=source, release=release)
        return await self._control.PlanPromoteStack(request, timeout=_CALL_SECONDS)

    async def promote(
        self, source: str, stack: str, *, release: int = 0, reverts_hand_changes: bool = False
    ) -> StackResult:
        """Deploy the images of a release of `source`, by default its current one, to `stack`."""
        request = control_pb2.PromoteStackRequest(
            name=stack, source=source, release=release, reverts_hand_changes=reverts_hand_changes
        )
        return _result(await self._control.PromoteStack(request, timeout=_CALL_SECONDS))

    async def wait(
        self, stack: str, number: int, on_progress: Callable[[ReleaseProgress], Awaitable[None]] | None = None
    ) -> ReleaseStatus:
        """Return a release's status once it has finished, in whatever way. A change of leader only delays that."""
        async for progress in self.follow(stack, number):
            if on_progress is not None:
                await on_progress(progress)
        return progress.status

    async def follow(self, stack: str, number: int) -> AsyncIterator[ReleaseProgress]:
        """Yield a release's progress at once and whenever it changes, until the release has finished."""
        request, retries = pb.WaitReleaseRequest(stack=stack, number=number), Retries(RECONNECT)
        submitted_at = None
        while True:
            try:
                response = await self._stub.WaitRelease(request, timeout=_CALL_SECONDS)
            except Unavailable as error:
                await retries.wait_or_raise(_lost_connection(stack, error))
                continue
            except NotFound as error:
                raise _removed(stack, number) from error
            retries.reset()

            status = from_message(response.status, ReleaseStatus)
            if submitted_at not in (None, status.submitted_at):
                raise _removed(stack, number)  # and deployed again, with the same numbers
            submitted_at, request.seen = status.submitted_at, response.digest

            yield ReleaseProgress(status, [_service_progress(each) for each in response.services])
            if status.is_finished:
                return

    async def history(self, stack: str) -> StackHistory:
        response = await self._stub.ListReleases(pb.ListReleasesRequest(stack=stack), timeout=_CALL_SECONDS)
        return from_message(response, StackHistory)

    async def diff(self, stack: str, old: int = 0, new: int = 0) -> list[ObjectDiff]:
        """`old` is the current release by default, and `new` what runs."""
        request = pb.DiffReleasesRequest(stack=stack, old=old, new=new)
        response = await self._stub.DiffReleases(request, timeout=_CALL_SECONDS)
        return [from_message(each, ObjectDiff) for each in response.objects]

    async def abort(self, stack: str, number: int = 0) -> int:
        """Have the leader undo an unfinished release, by default the oldest. Return its number."""
        request = pb.AbortReleaseRequest(stack=stack, number=number)
        return (await self._stub.AbortRelease(request, timeout=_CALL_SECONDS)).number

    async def lock(self, stack: str, reason: str) -> StackHistory:
        response = await self._stub.LockStack(pb.LockStackRequest(stack=stack, reason=reason), timeout=_CALL_SECONDS)
        return from_message(response, StackHistory)

    async def unlock(self, stack: str) -> None:
        await self._stub.UnlockStack(pb.UnlockStackRequest(stack=stack), timeout=_CALL_SECONDS)


def error_of(stack: str, status: ReleaseStatus, *, details: str = "") -> FailedPrecondition | None:
    """Return the error for a finished release, unless it has succeeded. `details` follow its note in the remedy."""
    if status.phase == Phase.SUCCEEDED:
        return None
    if status.failure is None:
        return FailedPrecondition(
            f"another command has deployed stack {stack} since, so this version may no longer run",
            remedy=f"{status.note} `pyswarm stack history {stack}` shows whose it is.",
        )
    lines = filter(None, (status.note, data_advice(stack, status), details, status.failure.remedy_with_options()))
    remedy = Remedy(*[part for line in lines for part in ("\n", line)][1:])
    if not status.failure.service:
        return FailedPrecondition(
            f"release {status.number} of stack {stack} failed: {status.failure.reason}", remedy=remedy
        )
    return FailedPrecondition(describe_failure(status.failure), remedy=remedy)


def _result(response: control_pb2.ApplyStackResponse) -> StackResult:
    changes = tuple(StackChange(change.id, change.name, change.action, change.kind) for change in response.changes)
    return StackResult(changes, tuple(response.warnings), response.release)


def _service_progress(message: pb.ServiceProgress) -> ServiceProgress:
    slots = tuple(
        Slot(each.name, TaskState(each.state) if each.HasField("state") else None, each.is_done, each.error, each.wait)
        for each in message.slots
    )
    outcome = Convergence(message.outcome)
    return ServiceProgress(
        message.name, message.done, message.desired, slots, message.note, outcome, target_state=message.target_state
    )


def _lost_connection(stack: str, error: Unavailable) -> Unavailable:
    return Unavailable(
        f"failed to follow the release: {error.message}",
        remedy=f"The managers carry it on. Run `pyswarm stack wait {stack}` once one of them responds.",
    )


def _removed(stack: str, number: int) -> FailedPrecondition:
    return FailedPrecondition(
        f"another command has removed stack {stack}, and release {number} with it", remedy="Deploy the stack again."
    )


def _options_message(options: ReleaseOptions | None) -> control_pb2.ReleaseOptions | None:
    is_default = options == ReleaseOptions()
    if options is None or (is_default and previous_release.MANAGERS_LACK_RELEASES):
        return None
    return to_message(options, control_pb2.ReleaseOptions)


def _apply_request(deploy: StackDeploy) -> control_pb2.ApplyStackRequest:
    return control_pb2.ApplyStackRequest(
        name=deploy.name,
        services=[to_message(spec, types_pb2.ServiceSpec) for spec in deploy.services],
        secrets=[control_pb2.NewSecret(spec=to_message(s, types_pb2.SecretSpec), data=s.data) for s in deploy.secrets],
        configs=[to_message(spec, types_pb2.ConfigSpec) for spec in deploy.configs],
        networks=[to_message(spec, types_pb2.NetworkSpec) for spec in deploy.networks],
        leaves_networks=deploy.leaves_networks,
        removes_route_options=previous_release.MANAGERS_NEED_CLIENT_FLAGS,
        kept_secrets=sorted(deploy.policy.kept_secrets),
        rotated_secrets=sorted(deploy.policy.rotated_secrets),
        rotates_configs=deploy.policy.rotates_configs and bool(deploy.configs),
        prune=deploy.prune,
        logins={registry: to_message(login, RegistryLogin) for registry, login in deploy.logins.items()},
        retained_services=sorted(deploy.retained_services),
        recreated_services=sorted(deploy.recreated_services),
        restarted_services=sorted(deploy.restarted_services),
        unchanged_since=deploy.unchanged_since,
        may_open_loopback_ports=True,
        has_port_labels=any(previous_release.managers_ignore_port_labels(spec.labels) for spec in deploy.services),
        joined_names=sorted(deploy.joined_names),
        options=_options_message(deploy.options),
        copy=None if deploy.copy is None else to_message(deploy.copy, control_pb2.CopyRequest),
    )
