"""Machines that ask a leader's real dispatcher for a node's session and then send heartbeats, on a virtual clock."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from lib.scale.sessions import Leader

from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import types_pb2

PERIOD_SECONDS = 0.5


class FakeMachine:
    """One request for a session. It sends heartbeats until `is_silent`, which leaves its stream open."""

    def __init__(
        self,
        leader: Leader,
        address: str,
        instance_id: str,
        *,
        node_id: str = "n1",
        expires_at: float = float("inf"),
        **opening: Any,
    ) -> None:
        """`opening`: further fields of the OpenSessionRequest."""
        self.caller = Caller(node_id, Role.WORKER, peer=f"ipv4:{address}:4242", expires_at=expires_at)
        self.session_id = ""
        self.requests = 0
        self.is_silent = False
        self.is_duplicate = False
        self.error: SwarmError | None = None
        self.next_heartbeat = pb.HeartbeatRequest()
        path = types_pb2.DataPath(address=address, mtu=1500)
        description = types_pb2.NodeDescription(hostname=node_id, data_path=path, instance_id=instance_id)
        self._opening = pb.OpenSessionRequest(description=description, **opening)
        self._is_open = asyncio.Event()
        self._task = leader.start(self._run(leader))

    @property
    def has_session(self) -> bool:
        return bool(self.session_id) and not self._task.done()

    def disconnect(self) -> None:
        self._task.cancel()

    async def _run(self, leader: Leader) -> None:
        set_caller(self.caller)
        try:
            async for response in leader.servicer.Session(self._requests(), None):
                self.is_duplicate |= response.session.is_duplicate
                if response.session.session_id:
                    self.session_id = response.session.session_id
                    self._is_open.set()
        except SwarmError as error:
            self.error = error

    async def _requests(self) -> AsyncIterator[pb.SessionRequest]:
        yield pb.SessionRequest(open=self._opening)
        await self._is_open.wait()
        while True:
            await asyncio.sleep(PERIOD_SECONDS)
            if not self.is_silent:
                self.requests += 1
                heartbeat, self.next_heartbeat = self.next_heartbeat, pb.HeartbeatRequest()
                yield pb.SessionRequest(heartbeat=heartbeat)
