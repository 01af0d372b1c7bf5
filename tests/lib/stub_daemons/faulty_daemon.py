"""A daemon with a heartbeat and the runtime's socket, which misbehaves on request.

python -m lib.stub_daemons.faulty_daemon --root ROOT

The file ROOT/fault names a fault for the next start, and is removed by it. SIGUSR1 deadlocks the event loop, and
SIGUSR2 makes it spin.
"""

import asyncio
import os
import signal
import sys
import threading
from pathlib import Path

from pyswarm.common.daemon import loop_heartbeat
from pyswarm.proto.paths import NodePaths


def announce(state: str) -> None:
    """Unbuffered, `print` writes the newline separately, and a test may stop the process in between."""
    os.write(sys.stdout.fileno(), f"{state}\n".encode())


def deadlock() -> None:
    announce("deadlocked")
    threading.Event().wait()


def spin() -> None:
    announce("spinning")
    while True:
        pass


async def serve(paths: NodePaths, fault: str) -> None:
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGUSR1, deadlock)
    loop.add_signal_handler(signal.SIGUSR2, spin)
    loop_heartbeat.INTERVAL_SECONDS = 0.005  # type: ignore[misc]
    loop_heartbeat.start_heartbeat()
    if fault != "no-socket":
        paths.runtime_socket.unlink(missing_ok=True)
        await asyncio.start_unix_server(lambda _, writer: writer.close(), paths.runtime_socket)
    announce("serving")
    await asyncio.Event().wait()


def main() -> None:
    paths = NodePaths(Path(sys.argv[2]))
    fault_file = paths.root / "fault"
    fault = fault_file.read_text() if fault_file.exists() else ""
    if fault == "crash":
        raise RuntimeError("the store is corrupt")
    fault_file.unlink(missing_ok=True)
    if fault == "deadlock-in-import":
        deadlock()
    asyncio.run(serve(paths, fault))


if __name__ == "__main__":
    main()
