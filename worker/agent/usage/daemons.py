"""Read the memory and open files of this node's daemons from /proc. pyswarmd says which processes they are."""

import os
import resource
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from pyswarm.common.daemon.supervisor_client import request_supervisor
from pyswarm.common.dedicated_thread import run_in_dedicated_thread
from pyswarm.proto.v1.usage_pb2 import DaemonUsage

STATUS_SECONDS: Final = 2.0


async def sample_daemons(supervisor_socket: Path) -> list[DaemonUsage]:
    """Raises OSError, ValueError if pyswarmd's reply is not JSON, and RuntimeError if no thread can be started."""
    status = await request_supervisor(supervisor_socket, {"op": "status"}, seconds=STATUS_SECONDS)
    # In a thread, because a daemon that leaks files may have hundreds of thousands to list.
    return await run_in_dedicated_thread(partial(_read_daemons, status or {}), name="daemon-usage")


def _read_daemons(status: Mapping[str, Any]) -> list[DaemonUsage]:
    pids = {daemon["name"]: daemon["pid"] for daemon in status.get("daemons", ())} | status.get("other_pids", {})
    return [usage for name, pid in pids.items() if pid and (usage := _read_daemon(name, pid)) is not None]


def _read_daemon(name: str, pid: int) -> DaemonUsage | None:
    """Return None if the process has exited."""
    try:
        lines = Path(f"/proc/{pid}/status").read_bytes().splitlines()
        open_files = len(os.listdir(f"/proc/{pid}/fd"))
        limit, _ = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    except (FileNotFoundError, ProcessLookupError):
        return None
    # Leaked memory is never touched again, so it is the first to be swapped out.
    kilobytes = sum(int(line.split()[1]) for line in lines if line.startswith((b"RssAnon:", b"VmSwap:")))
    return DaemonUsage(name=name, pid=pid, memory_bytes=kilobytes * 1024, open_files=open_files, open_files_limit=limit)
