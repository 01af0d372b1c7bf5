"""Ask pyswarmd to start or stop `pyswarm-names`. pyswarmd decides by the names file; this only triggers its check."""

import asyncio
import socket

from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.paths import NodePaths

START_SECONDS = 15.0
"""Longer than it takes to restart pyswarmd."""
RETRY_SECONDS = 0.25
WITHDRAW_SECONDS = 2.0

_CHECK_REQUEST = {"op": "names"}


class ServerActivation:
    def __init__(self, paths: NodePaths) -> None:
        self._paths = paths
        self._served = 0
        """The inode of the overlay namespace in which the server listens."""
        self._lock = asyncio.Lock()

    async def ensure_started(self) -> None:
        """Return once queries are queued for the server or answered. Raises Unavailable."""
        namespace = self._paths.overlay_namespace.stat().st_ino
        if self._served == namespace:
            return
        try:
            async with asyncio.timeout(START_SECONDS), self._lock:
                while self._served != namespace:
                    if await self._is_started():
                        self._served = namespace
                    else:
                        await asyncio.sleep(RETRY_SECONDS)
        except TimeoutError as error:
            raise Unavailable(
                "failed to start the containers' DNS server: pyswarmd does not respond",
                remedy="Start it: `systemctl start pyswarmd`.",
            ) from error

    async def withdraw(self) -> None:
        """If pyswarmd misses the request, it checks by itself when it starts."""
        async with self._lock:
            self._served = 0
            await notify_supervisor(self._paths.supervisor_socket, _CHECK_REQUEST, seconds=WITHDRAW_SECONDS)

    async def _is_started(self) -> bool:
        response = await notify_supervisor(self._paths.supervisor_socket, _CHECK_REQUEST)
        if response is None:
            return self._is_server_listening()
        if not response["ok"]:
            raise Unavailable(
                f"failed to start the containers' DNS server: {response.get('message')}",
                remedy=f"See {self._paths.logs}/, and restart pyswarmd; containers keep running.",
            )
        return True

    def _is_server_listening(self) -> bool:
        with socket.socket(socket.AF_UNIX) as caller:
            caller.setblocking(False)
            return caller.connect_ex(str(self._paths.names_socket)) == 0
