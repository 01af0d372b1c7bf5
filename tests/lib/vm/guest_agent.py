"""Run commands in a virtual machine through QEMU's guest agent at the other end of a serial line: no network, keys or
login needed."""

import base64
import json
import secrets
import select
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

_ANSWER_SECONDS = 600.0
"""It answers at once, unless the machine is paused to let other work run."""
_STALL_SECONDS = 8.0
"""With its instruction clock, QEMU 7.2 now and then stops an idle guest's time until it gets input."""
_FIRST_PAUSE_SECONDS = 0.02
_LONGEST_PAUSE_SECONDS = 0.5
_DELIMITER = b"\xff"


@dataclass(frozen=True)
class CommandResult:
    status: int
    output: str
    errors: str


class GuestAgent:
    """`line` is our end of the serial line. It stays when the machine is rebooted, with half an answer on it."""

    def __init__(self, line: socket.socket) -> None:
        self._line = line
        self._unread = b""

    def synchronize(self, seconds: float) -> None:
        """Wait until the agent answers, and discard pending data on the line. Raises TimeoutError."""
        mark = secrets.randbelow(1 << 31)
        self._line.settimeout(seconds)
        # The first byte ends half a command, if there is one; the agent complains of that before it answers.
        self._line.sendall(_DELIMITER + _command("guest-sync-delimited", id=mark))
        while _answer_in(self._next_line()).get("return") != mark:
            pass

    def run(self, command: Sequence[str], *, seconds: float) -> CommandResult:
        """Run a command to its end. Raises TimeoutError, RuntimeError."""
        deadline = time.monotonic() + seconds
        self._line.settimeout(min(seconds, _ANSWER_SECONDS))
        pid = self._ask("guest-exec", path=command[0], arg=list(command[1:]), **{"capture-output": True})["pid"]
        pause = _FIRST_PAUSE_SECONDS
        while not (status := self._ask("guest-exec-status", pid=pid))["exited"]:
            if time.monotonic() > deadline:
                self._ask("guest-exec", path="/bin/kill", arg=["-9", str(pid)])
                raise TimeoutError(f"{' '.join(command)[:200]} did not end within {seconds:.0f} s")
            time.sleep(pause)  # the agent sends no notifications
            pause = min(pause * 1.5, _LONGEST_PAUSE_SECONDS)
        texts = [base64.b64decode(status.get(name, "")).decode(errors="replace") for name in ("out-data", "err-data")]
        return CommandResult(status.get("exitcode", 128 + status.get("signal", 0)), texts[0], texts[1])

    def _ask(self, command: str, **arguments: object) -> Any:
        self._line.sendall(_command(command, **arguments))
        if not select.select([self._line], [], [], _STALL_SECONDS)[0]:
            self._line.sendall(b"\n")  # the agent ignores it
        answer = json.loads(self._next_line())
        if "error" in answer:
            raise RuntimeError(f"{command}: {answer['error'].get('desc', answer['error'])}")
        return answer["return"]

    def _next_line(self) -> bytes:
        while b"\n" not in self._unread:
            data = self._line.recv(1 << 16)
            if not data:
                raise ConnectionError("the virtual machine has gone")
            self._unread += data
        line, _, self._unread = self._unread.partition(b"\n")
        return line.rpartition(_DELIMITER)[2]


def _command(name: str, **arguments: object) -> bytes:
    return json.dumps({"execute": name, "arguments": arguments}).encode() + b"\n"


def _answer_in(line: bytes) -> dict[str, Any]:
    """Return the answer that a line holds, if it is a whole one."""
    try:
        found = json.loads(line)
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}
