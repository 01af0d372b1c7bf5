"""Entry point of the manager daemon: the composition root, which owns every long-lived task.

    python -m pyswarm.manager.main --root ROOT [--unlock-keys-on-stdin]

Startup: read the configuration; open the state; become a Raft member (by bootstrapping, by joining, or from disk);
serve the API on three listeners; run the leader's loops while this manager leads. A locked manager reads unlock keys
from standard input, one per line, and exits with LOCKED_EXIT_STATUS if none is correct.

SIGTERM transfers leadership, stops serving and closes the journal. A journal failure ends the process, and pyswarmd
restarts it.
"""

import asyncio
import faulthandler
import os
import signal
import sys
import threading
from collections.abc import Coroutine
from typing import Any

import uvloop

from pyswarm.common import log as logging
from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon.arguments import read_arguments
from pyswarm.common.daemon.loop_heartbeat import start_heartbeat
from pyswarm.common.interpreter import unset_daemon_variables
from pyswarm.common.node.settings_file import load_startup_settings
from pyswarm.common.pki.unlock_key import LOCKED_EXIT_STATUS, parse_unlock_key
from pyswarm.common.rpc.fast_loop import GrpcUvloop
from pyswarm.manager.config import load_config
from pyswarm.manager.daemon import ManagerDaemon
from pyswarm.manager.member.state_lock import lock_state
from pyswarm.manager.store.gc_tuning import set_up_collector
from pyswarm.proto.errors import Locked, SwarmError
from pyswarm.proto.paths import NodePaths

log = logging.get_logger(__name__)


SWITCH_SECONDS = 0.0005
"""The GIL switch interval: the longest that the disk and gRPC threads wait for the GIL. Every write waits for the disk
thread; with Python's default of 5 ms, one such wait took as long as ten writes.
"""


def main() -> None:
    unset_daemon_variables()
    options = {"--unlock-keys-on-stdin": {"action": "store_true", "help": "read unlock keys, one per line, until EOF"}}
    arguments = read_arguments("pyswarm-manager", "the manager daemon; pyswarmd starts it on managers", options)
    paths = NodePaths.from_environment(arguments.root)
    try:
        lock_state(paths)
        config = load_config(paths, load_startup_settings(paths, component="manager"))
        unlock_keys = _read_unlock_keys() if arguments.unlock_keys_on_stdin else []
        run(_run_until_signal(ManagerDaemon(config, unlock_keys)))
    except Locked as error:
        # Remove a stale socket left by a killed manager, so that `pyswarm` does not wait on it.
        paths.manager_socket.unlink(missing_ok=True)
        print(f"pyswarm-manager: {error}", file=sys.stderr)
        sys.exit(LOCKED_EXIT_STATUS)
    except SwarmError as error:
        sys.exit(f"pyswarm-manager: {error}")
    except ExceptionGroup as group:
        failure = first_error(group)
        if not isinstance(failure, SwarmError):
            raise
        log.exception("a part of the manager has failed")
        # pyswarmd passes this last message, with its remedy, on to `info` and `doctor`.
        sys.exit(f"pyswarm-manager: {failure}")


def _read_unlock_keys() -> list[bytes]:
    return [parse_unlock_key(text) for text in sys.stdin.read().split()]


def run(work: Coroutine[Any, Any, None]) -> None:
    """Run `work` with a manager's event loop and interpreter settings.

    uvloop's streams and TLS cost half as much as asyncio's, and every write passes through four streams.

    An uncaught exception in any thread ends the process, because callers waiting for that thread would hang.
    """
    faulthandler.enable()
    threading.excepthook = _exit_on_thread_crash
    set_up_collector()
    sys.setswitchinterval(SWITCH_SECONDS)
    repair_timeouts()
    uvloop.run(work, loop_factory=GrpcUvloop)


def _exit_on_thread_crash(crash: threading.ExceptHookArgs) -> None:
    """Exit immediately and let the supervisor restart the manager. Cleanup is skipped: it might wait for the thread."""
    threading.__excepthook__(crash)
    name = crash.thread.name if crash.thread is not None else "?"
    log.error("a manager thread crashed", thread=name, error=repr(crash.exc_value))
    sys.stderr.flush()
    os._exit(os.EX_SOFTWARE)


async def _run_until_signal(daemon: ManagerDaemon) -> None:
    start_heartbeat()
    stop_requested = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop_requested.set)
    daemon_task = asyncio.create_task(daemon.run(), name="manager")
    signal_task = asyncio.create_task(stop_requested.wait(), name="signal")
    await asyncio.wait({daemon_task, signal_task}, return_when=asyncio.FIRST_COMPLETED)
    signal_task.cancel()
    if not daemon_task.done():
        log.info("stopping")
        await daemon.hand_over()
        daemon_task.cancel()
    try:
        await daemon_task
    except asyncio.CancelledError:
        log.info("stopped")


if __name__ == "__main__":
    main()
