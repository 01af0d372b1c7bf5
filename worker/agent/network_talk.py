"""Report network state within one session: receipts for applied updates, and connectivity problems.

Neither is sent unless the managers request it, which older ones never do. Neither blocks tasks or heartbeats.
"""

import asyncio
from collections.abc import Awaitable, Callable

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.agent.stream import SessionStream

LOOK_SECONDS = 1.0
"""How often the node's network problems are checked for changes."""

Troubles = Callable[[], tuple[NetworkTrouble, ...]]


class NetworkTalk:
    def __init__(
        self, stream: SessionStream, *, in_force: Callable[[], Awaitable[None]], troubles: Troubles | None
    ) -> None:
        """`in_force` returns once all updates that the agent has received are applied."""
        self._stream = stream
        self._in_force = in_force
        self._troubles = troubles
        self._owed = 0
        """The sequence number of the latest assignments that still need a receipt."""

    def heard(self, group: asyncio.TaskGroup, *, has_place: bool, receipt: int) -> None:
        """The agent has taken assignments; `receipt` is their number if one is wanted. `group` is the session's."""
        if receipt:
            if not self._owed:
                group.create_task(self._give_receipts(), name="receipts")
            self._owed = receipt
        if has_place and self._troubles is not None:
            troubles, self._troubles = self._troubles, None
            group.create_task(self._tell_troubles(troubles), name="troubles")

    async def _give_receipts(self) -> None:
        while sequence := self._owed:
            await self._in_force()
            self._stream.mention(pb.SessionRequest(receipt=pb.Receipt(sequence=sequence)))
            if self._owed == sequence:
                self._owed = 0

    async def _tell_troubles(self, troubles: Troubles) -> None:
        told = None
        while True:
            if (now := troubles()) != told:
                told = now
                said = pb.NetworkTroubles(troubles=[to_message(each, types_pb2.NetworkTrouble) for each in now])
                self._stream.mention(pb.SessionRequest(troubles=said))
            await asyncio.sleep(LOOK_SECONDS)
