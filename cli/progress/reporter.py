"""Show progress on standard output: redrawn in place on a terminal, line by line elsewhere."""

import shutil
from collections.abc import Iterable, Sequence
from typing import TextIO

from pyswarm.cli.output import write_raw
from pyswarm.cli.progress.bars import bars, change_lines
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.convergence.model import ServiceProgress


class Reporter:
    def __init__(self, out: TextIO, *, is_quiet: bool = False) -> None:
        self._out = out
        self._is_quiet = is_quiet
        self._is_terminal = out.isatty()
        self._live_lines = LiveLines(out)
        self._last_shown: dict[str, ServiceProgress] = {}

    def show(self, progresses: Sequence[ServiceProgress]) -> None:
        """Show each service's current progress. An unchanged state prints nothing."""
        if self._is_quiet:
            return
        if self._is_terminal:
            size = shutil.get_terminal_size()
            self._live_lines.redraw(bars(progresses, width=size.columns, height=size.lines))
        else:
            for progress in progresses:
                for line in change_lines(self._last_shown.get(progress.name), progress):
                    self._out.write(f"{escape_line(line)}\n")
                self._last_shown[progress.name] = progress
        self._out.flush()


class LiveLines:
    """Lines on a terminal that are replaced in place."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._lines: list[str] = []

    def redraw(self, texts: Iterable[str]) -> None:
        columns = shutil.get_terminal_size().columns
        # Escapes make a line longer, and one that wraps would break the redraw.
        lines = [escape_line(line)[:columns] for line in texts]
        if lines == self._lines:
            return
        # Move up to the first line drawn, then erase to the end of the screen.
        erase = f"\x1b[{len(self._lines)}A\x1b[J" if self._lines else ""
        write_raw(self._out, erase + "".join(f"{line}\n" for line in lines))
        self._lines = lines
