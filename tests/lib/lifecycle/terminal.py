"""Run `pyswarm` as the admin or as the scoped operator, and keep a transcript."""

import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from typing import TextIO

from pyswarm.deploy.lab.lab import Lab

MANAGER = "m1"
MARKER = "marker-of-another-stack"
"""Is in the secrets, configs, variables, volumes and logs that the operator must not read."""

_TIMEOUT_SECONDS = 300.0
"""A project's first `up` builds, distributes and backs up its images: over two minutes on half a core."""


class Violation(AssertionError):
    """The cluster has broken a promise."""


class Actor(Enum):
    ADMIN = "admin"
    OPERATOR = "operator"


@dataclass(frozen=True)
class Outcome:
    """`status` is None if the user did not wait for the command to end."""

    arguments: tuple[str, ...]
    host: str
    status: int | None
    stdout: str = ""
    stderr: str = ""

    @property
    def output(self) -> str:
        return self.stderr + self.stdout

    @property
    def has_succeeded(self) -> bool:
        return self.status == 0

    @property
    def is_plain_success(self) -> bool:
        return self.has_succeeded and not re.search(r"^warning\b", self.output, re.IGNORECASE | re.MULTILINE)


class Terminal:
    def __init__(self, lab: Lab, transcript: TextIO) -> None:
        self._lab = lab
        self._transcript = transcript
        self._began = time.monotonic()
        self.operator_credentials = ""
        self.environment: dict[str, str] = {}
        self._patience_seconds: float | None = None

    @contextmanager
    def interrupting_after(self, seconds: float) -> Iterator[None]:
        """Kill the commands that take longer. Outside this block, one that hangs is a violation."""
        self._patience_seconds = seconds
        try:
            yield
        finally:
            self._patience_seconds = None

    def note(self, line: str) -> None:
        print(f"[{time.monotonic() - self._began:6.1f}] {line}", file=self._transcript, flush=True)

    def run(self, *arguments: str, actor: Actor = Actor.ADMIN, on: str = MANAGER, stdin: str = "") -> Outcome:
        """Raises Violation if the command crashes or hangs, or shows the marker to the operator."""
        host, command = self._lab.host(on), f"pyswarm {' '.join(arguments)}"
        self.note(f"{actor.value}@{on}$ {command}")
        credentials = {"PYSWARM_CREDENTIALS": self.operator_credentials} if actor is Actor.OPERATOR else {}
        try:
            done = host.commands.run(
                arguments,
                host=host.require_running().pid,
                environment=host.environment() | self.environment | credentials,
                timeout_seconds=self._patience_seconds or _TIMEOUT_SECONDS,
                input=stdin,
            )
        except subprocess.TimeoutExpired:
            if self._patience_seconds is None:
                raise Violation(f"`{command}` did not end within {_TIMEOUT_SECONDS:.0f} s") from None
            self.note("interrupted")
            return Outcome(arguments, on, None)
        outcome = Outcome(arguments, on, done.returncode, done.stdout, done.stderr)
        self._transcript.write(outcome.output)
        self.note(f"exit status {outcome.status}")
        if actor is Actor.OPERATOR and MARKER in outcome.output:
            raise Violation(f"the operator read another stack's marker with `{command}`")
        if "Traceback (most recent" in outcome.stderr or "a bug" in outcome.stderr:
            raise Violation(f"`{command}` crashed")
        return outcome

    def require(self, *arguments: str, actor: Actor = Actor.ADMIN, on: str = MANAGER, stdin: str = "") -> str:
        """Run a command that has no reason to fail, and return its standard output."""
        outcome = self.run(*arguments, actor=actor, on=on, stdin=stdin)
        if not outcome.has_succeeded:
            raise Violation(f"`pyswarm {' '.join(arguments)}` failed: {outcome.stderr.strip()}")
        return outcome.stdout
