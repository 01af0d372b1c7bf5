"""Repair the node's rules as soon as the kernel reports that an nftables table was deleted, as by a firewall reload.

Other changes, and deletions that are missed, are left to the periodic checks.
"""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.worker.kernel import netlink, netlink_socket, nftnetlink

log = get_logger(__name__)

PAUSE_SECONDS = 0.1
"""The pause after each repair, so that a program that flushes in a loop cannot keep the worker busy."""

_NFNLGRP_NFTABLES = 7


async def repair_on_table_deletion(*repairs: Callable[[], Awaitable[None]]) -> None:
    """Call `repairs` after each deletion in the calling thread's network namespace, until cancelled."""
    try:
        monitor = _subscribe()
    except OSError as error:
        log.warning("cannot monitor nftables: deleted rules are restored by the periodic check", reason=str(error))
        return
    with monitor:
        while True:
            await _wait_for_deletion(monitor)
            for repair in repairs:
                try:
                    await repair()
                except (SwarmError, OSError) as error:
                    log.warning("cannot restore the node's rules after a table was deleted", reason=str(error))
                except Exception:  # as in the periodic check: a bug in a repair must not end the worker
                    log.exception("restoring the node's rules failed unexpectedly: please report this")
            await asyncio.sleep(PAUSE_SECONDS)


def _subscribe() -> socket.socket:
    monitor = netlink_socket.new_socket()
    try:
        monitor.bind((0, 1 << (_NFNLGRP_NFTABLES - 1)))
    except OSError:
        monitor.close()
        raise
    monitor.setblocking(False)
    return monitor


async def _wait_for_deletion(monitor: socket.socket) -> None:
    """Return once a table was deleted, with all notifications up to then consumed."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(monitor, is_readable.set)
    try:
        while not _drain(monitor):
            is_readable.clear()
            await is_readable.wait()
    finally:
        loop.remove_reader(monitor)


def _drain(monitor: socket.socket) -> bool:
    """Read all pending notifications; return whether one of them reports a deleted table, or may have been lost."""
    is_deleted = False
    while True:
        try:
            datagram = monitor.recv(netlink_socket.RESPONSE_BYTES)
        except BlockingIOError:
            return is_deleted
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            is_deleted = True
        else:
            is_deleted |= any(kind == nftnetlink.TABLE_DELETED for kind, _, _ in netlink.messages(datagram))
