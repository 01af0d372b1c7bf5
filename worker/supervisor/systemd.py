"""sd_notify(3): report readiness and watchdog keepalives to systemd. Does nothing without systemd."""

import asyncio
import os
import socket

from pyswarm.common.log import get_logger

log = get_logger(__name__)


class Systemd:
    def __init__(self) -> None:
        """Remove systemd's variables from the environment, so that daemons and containers cannot notify as pyswarmd."""
        address = os.environ.pop("NOTIFY_SOCKET", "")
        microseconds = os.environ.pop("WATCHDOG_USEC", "")
        watched = os.environ.pop("WATCHDOG_PID", str(os.getpid()))
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        is_watched = microseconds.isdecimal() and watched == str(os.getpid())
        self._watchdog_seconds = int(microseconds) / 1e6 if is_watched else 0.0

    @property
    def is_present(self) -> bool:
        """Whether systemd has started this process."""
        return bool(self._address)

    def notify(self, state: str) -> None:
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as notify_socket:
                notify_socket.sendto(state.encode(), self._address)
        except OSError as error:
            log.warning("failed to notify systemd", state=state, reason=str(error))

    async def keep_alive(self) -> None:
        """Send watchdog keepalives until cancelled, if there is a watchdog. Losing two in a row is tolerated."""
        while self._watchdog_seconds:
            self.notify("WATCHDOG=1")
            await asyncio.sleep(self._watchdog_seconds / 4)
