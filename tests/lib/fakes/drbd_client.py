"""A stand-in for `Drbd` that calls drbd_server.py. Lab daemons import it, so it imports little."""

import json
import os
import socket
from pathlib import Path
from typing import Any

import msgspec

from pyswarm.agent_runtime.pool.devices.drbd_state import DrbdState
from pyswarm.proto.errors import FailedPrecondition

SOCKET = "socket"


class FakeDrbd:
    """`server` is the server's directory, and `host` the machine on which this resource is."""

    def __init__(self, directory: Path, name: str, minor: int, *, server: Path, host: str) -> None:
        self.path = str(server / "dev" / f"{host}-drbd{minor}")
        self._server, self._host, self._name, self._minor = server, host, name, minor

    def state(self) -> DrbdState | None:
        state = self._call("state")
        return None if state is None else msgspec.convert(state, DrbdState)

    def create_metadata(self, metadata: Path, data_bytes: int) -> None:
        self._call("create_metadata", metadata=str(metadata.absolute()), data_bytes=data_bytes)

    def attach(self, data: Path, metadata: Path) -> None:
        self._call("attach", data=str(data.absolute()), metadata=str(metadata.absolute()), path=self.path)

    def connect(self, *, own_address: str, peer_address: str, port: int, discard: bool) -> None:
        self._call("connect", address=f"{own_address}:{port}", peer=f"{peer_address}:{port}", discard=discard)

    def disconnect(self) -> None:
        self._call("disconnect")

    def promote(self, *, is_alone: bool = False, is_new: bool = False) -> None:
        self._call("promote", is_alone=is_alone, is_new=is_new)

    def resume(self) -> None:
        self._call("resume")

    def demote(self) -> None:
        self._call("demote")

    def extend(self, data: Path, metadata: Path) -> None:
        self._call("extend", data_bytes=data.stat().st_size)

    def resize(self) -> None:
        self._call("resize")

    def down(self) -> None:
        self._call("down")

    def _call(self, method: str, **arguments: Any) -> Any:
        return call(self._server, method, host=self._host, resource=self._name, **arguments)


def call(server: Path, method: str, **arguments: Any) -> Any:
    directory = os.open(server, os.O_PATH)  # the full path may be too long for a socket's address
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(60)
            connection.connect(f"/proc/self/fd/{directory}/{SOCKET}")
            connection.sendall(json.dumps({"method": method, **arguments}).encode() + b"\n")
            with connection.makefile() as stream:
                response = json.loads(stream.readline())
    finally:
        os.close(directory)
    if "error" in response:
        raise FailedPrecondition(response["error"], remedy="See `dmesg | grep drbd` on that node.")
    return response["result"]
