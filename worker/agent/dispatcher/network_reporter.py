"""Report network state within one session: receipts for applied updates, connectivity problems, the floating address.

None is sent unless the managers request it. None blocks tasks or heartbeats.
"""

import asyncio
from collections.abc import Awaitable, Callable

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.networks import FloatingStatus, NetworkTrouble
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.agent.dispatcher.stream import SessionStream

POLL_SECONDS = 1.0
"""How often the node's network problems are checked for changes."""

GetProblems = Callable[[], tuple[NetworkTrouble, ...]]
GetFloatingStatus = Callable[[], FloatingStatus | None]


class NetworkReporter:
    def __init__(
        self,
        stream: SessionStream,
        *,
        wait_applied: Callable[[], Awaitable[None]],
        problems: GetProblems | None,
        floating: GetFloatingStatus = lambda: None,
    ) -> None:
        """`wait_applied` returns once all updates that the agent has received are applied."""
        self._stream = stream
        self._wait_applied = wait_applied
        self._problems = problems
        self._floating = floating
        self._pending_receipt = 0
        """The sequence number of the latest assignments that still need a receipt."""

    def on_assignments(self, group: asyncio.TaskGroup, *, has_node_view: bool, receipt: int) -> None:
        """Handle applied assignments. `receipt` is their number if a receipt is requested; `group` is the session's."""
        if receipt:
            if not self._pending_receipt:
                group.create_task(self._send_receipts(), name="receipts")
            self._pending_receipt = receipt
        if has_node_view and self._problems is not None:
            get_problems, self._problems = self._problems, None
            group.create_task(self._report_problems(get_problems), name="network-problems")

    async def _send_receipts(self) -> None:
        while sequence := self._pending_receipt:
            await self._wait_applied()
            self._stream.send_one_way(pb.SessionRequest(receipt=pb.Receipt(sequence=sequence)))
            if self._pending_receipt == sequence:
                self._pending_receipt = 0

    async def _report_problems(self, problems: GetProblems) -> None:
        reported = None
        while True:
            if (report := (problems(), self._floating())) != reported:
                current, floating = reported = report
                message = pb.NetworkProblems(troubles=[to_message(item, types_pb2.NetworkTrouble) for item in current])
                if floating is not None:
                    message.floating.CopyFrom(to_message(floating, types_pb2.FloatingStatus))
                self._stream.send_one_way(pb.SessionRequest(troubles=message))
            await asyncio.sleep(POLL_SECONDS)
