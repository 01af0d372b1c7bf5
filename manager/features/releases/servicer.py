"""The Releases service: read a stack's history, watch or abort a release, and lock a stack."""

import asyncio
import hashlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Unpack

from msgspec.structs import replace

from pyswarm.common.rules.convergence.model import ServiceProgress
from pyswarm.manager.api.access.checks import authorize, check_may_force_undo
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.caller import caller_name, caller_rights, if_visible, in_callers_thread
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.operations.cluster_images import lost_images
from pyswarm.manager.core.releases.comparison import compare
from pyswarm.manager.core.releases.hand_changes import changed_services
from pyswarm.manager.core.releases.history import require_release, require_stack, rollback_target, status_of
from pyswarm.manager.core.releases.operator_requests import abort_release, lock_stack, unlock_stack
from pyswarm.manager.features.releases.progress_board import ProgressBoard
from pyswarm.manager.store.changes import Delete, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import check_understood, to_message
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import ReleaseStatus, Stack, StackLock
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.v1 import releases_pb2 as pb
from pyswarm.proto.v1 import releases_pb2_grpc

WAIT_SECONDS: Final = 5.0

SLOTS_SHOWN_MAX: Final = 200
"""Of each service. Those that are not done come first."""


class ReleasesServicer(StoreServicer, releases_pb2_grpc.ReleasesServicer):
    def __init__(self, *, board: ProgressBoard, **access: Unpack[StoreAccess]) -> None:
        super().__init__(**access)
        self._board = board

    async def ListReleases(self, request: pb.ListReleasesRequest, context: Any) -> pb.StackHistory:
        return await in_callers_thread(_history, await self._read(), request.stack)

    async def WaitRelease(self, request: pb.WaitReleaseRequest, context: Any) -> pb.ReleaseProgress:
        await self._consensus.read_barrier()
        with self._board.watching(request.stack) as changed, suppress(TimeoutError):
            async with asyncio.timeout(WAIT_SECONDS):
                while (progress := self._progress(request)).digest == request.seen:
                    await changed.wait()
                    changed.clear()
                return progress
        return self._progress(request)

    async def DiffReleases(self, request: pb.DiffReleasesRequest, context: Any) -> pb.ReleaseDiff:
        snapshot, rights = await self._read(), caller_rights()
        stack = require_stack(if_visible(snapshot, request.stack), request.stack)

        def redact(spec: ServiceSpec) -> ServiceSpec:
            return rights.redact(Service("", spec=spec)).spec

        def diff() -> pb.ReleaseDiff:
            objects = compare(snapshot, stack, old=request.old or stack.current, new=request.new, redact=redact)
            return pb.ReleaseDiff(objects=[pb.ObjectDiff(**each._asdict()) for each in objects])

        return await in_callers_thread(diff)

    async def AbortRelease(self, request: pb.AbortReleaseRequest, context: Any) -> pb.ReleaseStatus:
        check_understood(request)
        status = ReleaseStatus()

        def decide(snapshot: Snapshot) -> Plan:
            nonlocal status
            plan, number = abort_release(snapshot, request.stack, request.number, user=caller_name())
            stack = require_stack(snapshot, request.stack)
            status = status_of(stack, number)
            _check_may_undo(snapshot, stack)
            return plan

        await self._write(request.stack, decide)
        return _status_message(status, caller_rights())

    async def LockStack(self, request: pb.LockStackRequest, context: Any) -> pb.StackHistory:
        check_understood(request)
        lock = StackLock(caller_name(), request.reason, self._clock.now())
        await self._write(request.stack, lambda snapshot: lock_stack(snapshot, request.stack, lock))
        return _history(self._store.view, request.stack)

    async def UnlockStack(self, request: pb.UnlockStackRequest, context: Any) -> pb.StackHistory:
        check_understood(request)
        await self._write(request.stack, lambda snapshot: unlock_stack(snapshot, request.stack))
        return _history(self._store.view, request.stack)

    async def _write(self, stack: str, decide: Callable[[Snapshot], Plan]) -> None:
        async with self._writer.serialized():
            await self._writer.update(lambda snapshot: decide(if_visible(snapshot, stack)))

    def _progress(self, request: pb.WaitReleaseRequest) -> pb.ReleaseProgress:
        snapshot, rights = if_visible(self._store.view, request.stack), caller_rights()
        stack = require_stack(snapshot, request.stack)
        release = require_release(snapshot, stack.id, request.number)
        message = pb.ReleaseProgress(
            status=_status_message(status_of(stack, release.number), rights),
            services=[_progress_message(each, rights) for each in self._board.progress(stack.id, release.number)],
        )
        message.digest = hashlib.sha256(message.SerializeToString(deterministic=True)).digest()
        return message


def _check_may_undo(snapshot: Snapshot, stack: Stack) -> None:
    """The leader writes the undo, so the caller must not get it to change a service that only an admin may."""
    services = (snapshot.service_by_name(former.name) for former in (stack.baseline.services if stack.baseline else ()))
    removals = [Delete("service", service.id) for service in services if service is not None]
    authorize(caller_rights(), snapshot, removals)
    check_may_force_undo(caller_rights(), snapshot, stack.baseline)


def _history(snapshot: Snapshot, name: str) -> pb.StackHistory:
    stack, rights = require_stack(if_visible(snapshot, name), name), caller_rights()
    return pb.StackHistory(
        releases=[_status_message(_with_lost_images(snapshot, name, status), rights) for status in stack.history],
        current=stack.current,
        rollback_target=rollback_target(snapshot, stack),
        changed_services=[to_message(each, pb.ChangedService) for each in changed_services(snapshot, name)],
        lock=None if stack.lock is None else to_message(stack.lock, pb.StackLock),
    )


def _with_lost_images(snapshot: Snapshot, stack: str, status: ReleaseStatus) -> ReleaseStatus:
    return replace(status, lost_images=lost_images(snapshot, require_release(snapshot, stack, status.number).services))


def _status_message(status: ReleaseStatus, rights: Rights) -> pb.ReleaseStatus:
    return to_message(rights.redact_release(status), pb.ReleaseStatus)


def _progress_message(progress: ServiceProgress, rights: Rights) -> pb.ServiceProgress:
    slots = progress.slots
    if len(slots) > SLOTS_SHOWN_MAX:
        slots = tuple(sorted(slots, key=lambda slot: slot.is_done)[:SLOTS_SHOWN_MAX])
    return pb.ServiceProgress(
        name=progress.name,
        done=progress.done,
        desired=progress.desired,
        slots=[
            pb.SlotProgress(
                name=s.name, state=s.state, is_done=s.is_done, error=rights.mask(s.error), wait=rights.mask(s.wait)
            )
            for s in slots
        ],
        note=rights.mask(progress.note),
        outcome=progress.outcome.value,
        target_state=progress.target_state,
    )
