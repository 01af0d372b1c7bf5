"""Use the system's ssh: as a tunnel for one connection to a manager, and to run a command on a manager.

ssh only carries bytes. The manager and the user authenticate each other by TLS inside the tunnel, so the ssh account
needs no privileges, and another local user who connects to the tunnel's loopback port gains nothing.
"""

import asyncio
import os
import signal
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from subprocess import PIPE
from typing import Any, Final

from pyswarm.cli.contexts.addresses import Address, SshDestination
from pyswarm.cli.settings import CREDENTIALS_VARIABLE
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.proto.errors import FailedPrecondition, Unreachable

LOGIN_SECONDS: Final = 120.0
"""How long ssh may take if it can ask for a password. sshd's default LoginGraceTime is the same."""

_CONNECT_TIMEOUT: Final = ("-o", "ConnectTimeout=10")
_SSH_FAILED: Final = 255
_EXIT_SECONDS: Final = 2.0
_SHOW_MESSAGES_AFTER_SECONDS: Final = 1.0
_MESSAGE_BYTES_MAX: Final = 8192
_CHUNK_BYTES: Final = 1 << 16

_FORWARDING_FAILED: Final = ("open failed", "stdio forwarding failed", "Stdio forwarding request failed")
"""OpenSSH's messages for a login that succeeded but could not reach the target. It exits with 255 on any failure."""


class SshLoginFailed(Unreachable):
    """ssh could not connect to its destination or log in there, so no other manager can be reached either."""

    was_sent = False


class Tunnel:
    """Relays the first connection to a loopback port through `ssh -W`.

    Later connections are refused, so that gRPC's automatic reconnection cannot cause a series of logins.
    """

    def __init__(self, destination: SshDestination, target: Address, *, notify: Callable[[str], None]) -> None:
        self._destination = destination
        self._target = target
        self._notify = notify
        self._messages = b""
        self._has_relayed = False
        self._has_failed = False

    async def open(self, tasks: asyncio.TaskGroup, *, may_prompt: bool) -> Address:
        """Start relaying in a task of `tasks`, and return the loopback address. Raises FailedPrecondition."""
        self._listening: asyncio.Future[Address] = asyncio.get_running_loop().create_future()
        self._task = tasks.create_task(self._run(may_prompt=may_prompt))
        return await self._listening

    def close(self) -> None:
        self._task.cancel()

    async def failure(self) -> Unreachable | None:
        """Return the error that ssh reported for a failed connection, or None if the tunnel worked."""
        if self._has_relayed:
            return None
        await asyncio.wait([self._task], timeout=_EXIT_SECONDS)
        messages = self._messages.decode(errors="replace")
        if any(mark in messages for mark in _FORWARDING_FAILED):
            return Unreachable(
                f"cannot reach {self._target} from {self._destination}: {_one_line(messages)}",
                remedy="Check that a manager listens there, and that sshd allows TCP forwarding to it.",
            )
        return _login_failed(self._destination, messages) if self._has_failed else None

    async def _run(self, *, may_prompt: bool) -> None:
        accepted: asyncio.Future[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Future()

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if accepted.done():
                writer.close()
            else:
                accepted.set_result((reader, writer))

        batch_mode = () if may_prompt else ("-o", "BatchMode=yes")
        try:
            process = await _start_ssh(*batch_mode, "-W", str(self._target), *self._destination.arguments)
        except FailedPrecondition as error:
            if not self._listening.done():
                self._listening.set_exception(error)
            return
        try:
            with closing(await asyncio.start_server(accept, "127.0.0.1", 0)) as listener:
                if not self._listening.done():
                    self._listening.set_result(Address("127.0.0.1", listener.sockets[0].getsockname()[1]))
                reader, writer = await accepted
            await self._relay(process, reader, writer)
            self._has_failed = await process.wait() != 0
        finally:
            await _stop(process)

    async def _relay(self, process: Any, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._collect_messages(process.stderr))
            group.create_task(_copy(reader, process.stdin))
            slow_login = group.create_task(self._show_messages_while_waiting())
            with closing(writer):
                first = await process.stdout.read(_CHUNK_BYTES)
                slow_login.cancel()
                self._has_relayed = bool(first)
                writer.write(first)
                await _copy(process.stdout, writer)

    async def _collect_messages(self, stderr: asyncio.StreamReader) -> None:
        while chunk := await stderr.read(_CHUNK_BYTES):
            self._messages = (self._messages + chunk)[-_MESSAGE_BYTES_MAX:]

    async def _show_messages_while_waiting(self) -> None:
        """Show ssh's standard error during a slow login: it may ask the user to touch a security key or open a URL."""
        while True:
            await asyncio.sleep(_SHOW_MESSAGES_AFTER_SECONDS)
            for line in self._messages.decode(errors="replace").splitlines():
                self._notify(line)


async def run_over_ssh(destination: SshDestination, script: str) -> str:
    """Run a shell script on `destination` and return its output. Raises SshLoginFailed, FailedPrecondition."""
    # The script travels on standard input, because the account's login shell need not be a POSIX shell.
    process = await _start_ssh("-T", *destination.arguments, "sh")
    try:
        async with time_limit(LOGIN_SECONDS):
            stdout, stderr = await process.communicate(script.encode())
    except TimeoutError:
        raise _login_failed(destination, f"no answer within {LOGIN_SECONDS:g} s") from None
    finally:
        await _stop(process)
    messages = stderr[-_MESSAGE_BYTES_MAX:].decode(errors="replace")
    if process.returncode == _SSH_FAILED:
        raise _login_failed(destination, messages)
    if process.returncode != 0:
        raise FailedPrecondition(
            f"the command on {destination} failed with exit status {process.returncode}: {_one_line(messages)}",
            remedy="That machine must be a manager, and the account must be root or have sudo without a password.",
        )
    return stdout.decode(errors="replace")


async def _start_ssh(*arguments: str) -> asyncio.subprocess.Process:
    environment = {name: value for name, value in os.environ.items() if name != CREDENTIALS_VARIABLE}
    try:
        return await asyncio.create_subprocess_exec(
            "ssh", *_CONNECT_TIMEOUT, *arguments, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=environment
        )
    except OSError as error:
        raise FailedPrecondition(
            f"failed to run ssh: {error.strerror}", remedy="Install the OpenSSH client, and check that it is on PATH."
        ) from error


async def _stop(process: asyncio.subprocess.Process) -> None:
    """Send SIGTERM before SIGKILL, so that ssh can restore the terminal if it is prompting for a password."""
    # Not `terminate`: in Python 3.11 it may reap a process that has just exited, and asyncio then logs a warning.
    for send_signal in (partial(os.kill, process.pid, signal.SIGTERM), process.kill):
        if process.returncode is None:
            with suppress(OSError):  # it has exited
                send_signal()
        with suppress(TimeoutError):
            async with time_limit(_EXIT_SECONDS):
                if process.stdin is not None:
                    process.stdin.close()
                await process.communicate()
                return


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    with closing(sink), suppress(OSError):  # gRPC reports the broken connection
        while chunk := await source.read(_CHUNK_BYTES):
            sink.write(chunk)
            await sink.drain()


def _login_failed(destination: SshDestination, messages: str) -> SshLoginFailed:
    return SshLoginFailed(
        f"ssh failed: {_one_line(messages) or 'it printed no reason'}",
        remedy=destination.remedy or f"Check that `ssh {destination}` logs in from this machine.",
    )


def _one_line(messages: str) -> str:
    return "; ".join(line.strip() for line in messages.splitlines() if line.strip())
