"""Warnings and notes that arise while an operation runs, as values for whichever interface has started it.

An interface installs a `Listener` with `listening`, which holds for its task and the tasks that it starts. Without one,
as in a Python program, a warning goes to the module `warnings` and a note to the logger "pyswarm". What is known before
a change is made belongs in the operation's plan instead.
"""

import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from pyswarm.common.printable import escape_text
from pyswarm.proto.errors import Problem, SwarmWarning


class Listener:
    """The texts may quote users, nodes and registries: a subclass escapes them for its medium."""

    def warning(self, problem: Problem) -> None:
        warnings.warn(warning_of(problem), stacklevel=3)

    def note(self, text: str) -> None:
        import logging  # no command needs it

        logging.getLogger("pyswarm").info("%s", escape_text(text))


class Collector(Listener):
    """Keeps what it is told, for an interface that shows it when the operation has ended."""

    def __init__(self) -> None:
        self.warnings: list[Problem] = []
        self.notes: list[str] = []

    def warning(self, problem: Problem) -> None:
        self.warnings.append(problem)

    def note(self, text: str) -> None:
        self.notes.append(text)


_listener: ContextVar[Listener | None] = ContextVar("pyswarm_listener", default=None)


def warn(message: str, *, remedy: str = "") -> None:
    current_listener().warning(Problem(message, remedy))


def warn_each(problems: Iterable[Problem | str]) -> None:
    """A string is a finished text, such as a warning of the managers."""
    for problem in problems:
        current_listener().warning(Problem(problem) if isinstance(problem, str) else problem)


def note(text: str) -> None:
    """Report something that needs no action, such as what a wait is waiting for."""
    current_listener().note(text)


def warning_of(problem: Problem) -> SwarmWarning:
    return SwarmWarning(escape_text(problem.message), remedy=escape_text(problem.remedy))


def current_listener() -> Listener:
    return _listener.get() or Listener()


@contextmanager
def listening(listener: Listener) -> Iterator[None]:
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)
