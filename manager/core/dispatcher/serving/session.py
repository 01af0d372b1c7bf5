"""One open agent session: handles all messages on its bidirectional stream.

Reading requests, computing assignments and writing responses run concurrently, so neither a report that waits for the
disk nor an agent that reads slowly delays a heartbeat response. At most one message of each kind is queued; the
producer of the next one waits.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterable
from typing import Any

from pyswarm.common.rpc.identity import Caller, check_caller
from pyswarm.manager.core.dispatcher.duplicates import SessionHolder
from pyswarm.manager.core.dispatcher.networks.data_paths import sanitize_problems
from pyswarm.manager.core.dispatcher.reports import Report
from pyswarm.manager.core.dispatcher.serving.assigner import Assigner
from pyswarm.manager.core.dispatcher.serving.descriptions import conditions_in
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.node_watch import SessionEnd
from pyswarm.manager.core.dispatcher.trust_reports import is_report_due
from pyswarm.manager.core.tasks.node_reboots import reboot_request
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import FloatingStatus, NetworkTrouble
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import dispatcher_pb2 as pb


class Session:
    def __init__(
        self,
        dispatcher: Dispatcher,
        caller: Caller,
        holder: SessionHolder,
        end: SessionEnd,
        opening: pb.OpenSessionRequest,
    ) -> None:
        self._dispatcher = dispatcher
        self._caller = caller
        self._holder = holder
        self._id = holder.session_id
        self._end = end
        held = dict(opening.held.digests)
        self._assigner = Assigner(
            dispatcher, caller.node_id, self._id, frozenset(opening.kinds), opening.layers_port, held
        )
        self._waiting: dict[str, pb.SessionResponse] = {}
        self._woken = asyncio.Event()
        self._written = asyncio.Event()
        self._may_have_update = True
        self._last_update: pb.SessionResponse | None = None
        """The last session message that was sent."""
        self._is_agent_gone = False
        self._failure: BaseException | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def messages(self, requests: AsyncIterator[pb.SessionRequest]) -> AsyncGenerator[pb.SessionResponse, None]:
        """Answer `requests` and send updates until the session is over."""
        stops = (
            self._dispatcher.listen_to_session_updates(self._caller.node_id, self._on_update),
            self._end.subscribe(self._woken),
        )
        self._spawn(self._listen(requests))
        self._spawn(self._assigner.run(self._assign))
        try:
            while not self._end.is_over:
                self._woken.clear()
                if (answer := self._take("heartbeat") or self._take("reports")) is not None:
                    yield answer
                elif self._failure is not None:
                    raise self._failure
                elif self._is_agent_gone:
                    return
                elif (message := self._next_update() or self._take("assignments")) is not None:
                    yield message
                else:
                    await self._woken.wait()
        finally:
            for stop in stops:
                stop()
            for task in self._tasks:
                task.cancel()

    def _on_update(self) -> None:
        self._may_have_update = True
        self._woken.set()

    def _next_update(self) -> pb.SessionResponse | None:
        """Return the session message, if it differs from the last one sent."""
        if not self._may_have_update:
            return None
        self._may_have_update = False
        update = _session_message(self._dispatcher, self._caller.node_id, self._id)
        update.session.observed_addr = self._holder.machine.source
        if update == self._last_update:
            return None
        self._last_update = update
        return update

    def _take(self, kind: str) -> pb.SessionResponse | None:
        """Dequeue and return the waiting message of this kind, if there is one."""
        message = self._waiting.pop(kind, None)
        if message is not None:
            self._written.set()
        return message

    async def _send(self, kind: str, message: pb.SessionResponse) -> None:
        """Queue a message; waits while another of its kind is queued."""
        await self._until_written(kind)
        self._waiting[kind] = message
        self._woken.set()

    async def _until_written(self, kind: str) -> None:
        while kind in self._waiting:
            self._written.clear()
            await self._written.wait()

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a part of the session as a task. If it fails, the session ends with its error."""
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (failure := task.exception()) is not None:
            self._failure = self._failure or failure
            self._woken.set()

    # -- requests from the agent

    async def _listen(self, requests: AsyncIterator[pb.SessionRequest]) -> None:
        is_answered = asyncio.Event()
        is_answered.set()
        async for request in requests:
            check_caller()  # the auth interceptor checks only before responses, and some requests get none
            self._dispatcher.count_heartbeat(self._caller, self._id)
            kind = request.WhichOneof("what")
            if kind == "heartbeat":
                self._holder.heartbeats += 1
                self._record_node_status(request.heartbeat)
                answer = pb.HeartbeatResponse(period_seconds=self._dispatcher.nodes.period_seconds)
                await self._send(kind, pb.SessionResponse(heartbeat=answer))
            elif kind == "reports":
                self._holder.reports += 1
                self._record_node_status(request.reports)
                await is_answered.wait()
                is_answered.clear()
                self._spawn(self._report(request.reports.reports, is_answered))
            elif kind == "receipt":
                self._assigner.received(request.receipt.sequence)
            elif kind == "troubles":
                reported = (from_message(problem, NetworkTrouble) for problem in request.troubles.troubles)
                self._dispatcher.nodes.node_writer.note_network_problems(
                    self._caller.node_id, sanitize_problems(reported)
                )
                has_floating = request.troubles.HasField("floating")
                floating = from_message(request.troubles.floating, FloatingStatus) if has_floating else None
                self._dispatcher.nodes.node_writer.note_floating_status(self._caller.node_id, floating)
            else:
                raise InvalidArgument(f"unexpected message of kind {kind} on an open session")
        await is_answered.wait()
        self._is_agent_gone = True
        self._woken.set()

    def _record_node_status(self, request: pb.HeartbeatRequest | pb.UpdateTaskStatusRequest) -> None:
        self._dispatcher.nodes.identities.wake(self._caller.node_id)
        self._dispatcher.nodes.clocks.note_time(self._caller.node_id, request.time)
        if usage := request.usage:
            self._dispatcher.on_usage(self._caller.node_id, usage)
        if request.HasField("conditions"):
            self._dispatcher.nodes.node_writer.report_conditions(
                self._caller.node_id, conditions_in(request.conditions)
            )

    async def _report(self, reports: Iterable[pb.TaskStatusReport], is_answered: asyncio.Event) -> None:
        node_id, dispatcher = self._caller.node_id, self._dispatcher
        await dispatcher.reports.write(
            [Report(node_id, r.task_id, from_message(r.status, TaskStatus)) for r in reports]
        )
        answer = pb.UpdateTaskStatusResponse(
            period_seconds=dispatcher.nodes.period_seconds, apart_seconds=dispatcher.report_interval_seconds
        )
        await self._send("reports", pb.SessionResponse(reports=answer))
        is_answered.set()

    # -- assignments

    async def _assign(self, part: pb.SessionResponse, is_last: bool) -> None:
        await self._send("assignments", part)
        if is_last:
            await self._until_written("assignments")


def _session_message(dispatcher: Dispatcher, node_id: str, session_id: str) -> pb.SessionResponse:
    snapshot = dispatcher.store.view
    cluster, node = snapshot.cluster, snapshot.node(node_id)
    update = pb.SessionMessage(
        session_id=session_id,
        managers=dispatcher.managers,
        heartbeat_period_seconds=dispatcher.nodes.period_seconds,
        desired_role=int(node.role) if node is not None else 0,  # type: ignore[arg-type]
        promotions=node.promotions if node is not None else 0,
        root_ca_pem=cluster.root_ca.bundle_pem if cluster is not None else "",
        trust_due_version=cluster.version if cluster and is_report_due(snapshot, node_id, Role.WORKER) else 0,
    )
    if (step := reboot_request(snapshot, node_id)) is not None:
        update.reboot.CopyFrom(pb.RebootRequest(id=step.request_id, instance_id=step.instance_id))
    return pb.SessionResponse(session=update)
