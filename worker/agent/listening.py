"""Give a program that was just started time to listen, before connections are dealt to it.

Without a health check nothing says when it is ready, and whoever came too early would be refused. The kernel's tables
are read, so the program sees no connection that no client made.
"""

import asyncio
from collections.abc import Callable, Collection
from pathlib import Path

WAIT_SECONDS_MAX = 3.0
"""Then connections are let in all the same: the program may never listen. A slower one needs a health check."""

_PAUSE_FIRST_SECONDS = 0.002
_PAUSE_MAX_SECONDS = 0.1

_LISTENS = "0A"
"""TCP_LISTEN, as proc_net_tcp prints it."""


async def until_listening(pid: int, ports: Collection[int], *, goes_on: Callable[[], bool]) -> None:
    """Return once the network of process `pid` has a listener on one of these TCP ports, or it is of no use to wait."""
    now = asyncio.get_running_loop().time
    deadline, pause = now() + WAIT_SECONDS_MAX, _PAUSE_FIRST_SECONDS
    while goes_on() and now() < deadline:
        try:
            if not _listened_on(Path(f"/proc/{pid}/net")).isdisjoint(ports):
                return
        except (FileNotFoundError, ProcessLookupError):
            return  # it has ended
        await asyncio.sleep(pause)
        pause = min(2 * pause, _PAUSE_MAX_SECONDS)


def _listened_on(tables: Path) -> set[int]:
    ports: set[int] = set()
    for suffix in ("", "6"):
        # Counting costs nothing; to list the sockets, the kernel goes through the buckets of the whole machine.
        counts = tables / f"sockstat{suffix}"
        if (suffix and not counts.exists()) or f"TCP{suffix}: inuse 0" in counts.read_text():
            continue
        with (tables / f"tcp{suffix}").open() as table:
            next(table)
            for line in table:
                _, local, _, state = line.split()[:4]
                if state != _LISTENS:
                    break  # listeners come first
                ports.add(int(local.rpartition(":")[2], 16))
    return ports
