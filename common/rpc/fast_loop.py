"""uvloop with the fix from event_loop.py. A separate module, because uvloop and its OpenSSL take 2.5 MiB."""

from collections.abc import Callable
from typing import Any

import uvloop

from pyswarm.common.rpc.event_loop import Ts, draining_reader


class GrpcUvloop(uvloop.Loop):
    def add_reader(self, fd: Any, callback: Callable[[*Ts], Any], *args: *Ts) -> None:
        super().add_reader(fd, draining_reader(fd, callback), *args)
