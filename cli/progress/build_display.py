"""Show a build's progress on standard error. `view/images/build_progress.py` renders the lines."""

import asyncio
import os
import re
import shutil
import sys
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, TypeVar

import click

from pyswarm.cli.output import write_raw
from pyswarm.cli.view.images.build_progress import BuildLines
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line, escape_message
from pyswarm.proto.v1 import build_pb2 as pb

T = TypeVar("T")

_COLOUR = re.compile(r"\x1b\[[0-9;]*+m")
_FRAME_SECONDS = 0.1


async def show_build(
    mode: str, name: str, run: Callable[[Callable[[pb.BuildOutput], None]], Coroutine[Any, Any, T]]
) -> T:
    """Run the build of a project's image with a display of its own."""
    display = BuildDisplay(mode)
    display.echo([f"Building {name}"] if mode != "quiet" else ())
    return await display.follow(run(display.update))


class BuildDisplay:
    """Shows build progress on standard error. `mode` is auto, plain, tty or quiet."""

    def __init__(self, mode: str) -> None:
        self.mode = ("tty" if sys.stderr.isatty() else "plain") if mode == "auto" else mode
        self._lines = BuildLines()
        self._warnings: list[str] = []
        self._drawn_lines = 0

    async def follow(self, build: Coroutine[Any, Any, T]) -> T:
        """Await a build that calls `update`, and redraw the display meanwhile."""
        try:
            async with asyncio.TaskGroup() as tasks:
                build_task = tasks.create_task(build)
                while self.mode == "tty" and not (await asyncio.wait([build_task], timeout=_FRAME_SECONDS))[0]:
                    self.draw()
            return build_task.result()
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None
        finally:
            self.end()

    def update(self, output: pb.BuildOutput) -> None:
        if output.warning:
            self._warnings.append(f"warning: {output.warning}")
        elif lines := self._lines.plain(output.news):
            self.echo(lines if self.mode == "plain" else ())

    def echo(self, lines: Sequence[str]) -> None:
        if lines:
            click.echo("\n".join(map(_plain_line, lines)), err=True)

    def draw(self, *, has_ended: bool = False) -> None:
        size = shutil.get_terminal_size() if not sys.stderr.isatty() else os.get_terminal_size(sys.stderr.fileno())
        columns, rows = size.columns or 80, size.lines or 24
        frame = self._lines.tty_frame(SYSTEM_CLOCK.now(), columns=columns, rows=rows, has_ended=has_ended)
        up = f"\x1b[{self._drawn_lines}A" if self._drawn_lines else ""
        lines = "".join(f"{escape_line(line)[: columns - 1]}\x1b[K\n" for line in frame)
        write_raw(sys.stderr, f"{up}{lines}\x1b[J")
        self._drawn_lines = len(frame)

    def end(self) -> None:
        if self.mode == "tty":
            self.draw(has_ended=True)
        self.echo([*self._warnings, *self._lines.failure_tail()])


def _plain_line(line: str) -> str:
    """Strip colours from a step's output, and print a progress meter's updates in sequence, not in place."""
    return escape_message(_COLOUR.sub("", line).rstrip("\r").replace("\r", " "))
