"""Render build progress (pure): BuildKit's plain format, which scripts parse, and a live display for a terminal."""

import re
from collections import deque
from dataclasses import dataclass, field

from pyswarm.proto.v1 import build_pb2 as pb

_LINE_BYTES_MAX = 1 << 16
_KEPT_LINES, _SHOWN_LINES = 10, 6
_CONTROLS = re.compile(r"\x1b\[[0-9;?]*+[A-Za-z]|[\x00-\x1f\x7f]")
_Update = pb.BuildProgress


@dataclass
class _Step:
    number: int
    name: str
    begun_at: float
    ended_at: float | None = None
    mark: str = ""
    tail: deque[str] = field(default_factory=lambda: deque(maxlen=_KEPT_LINES))
    partial_lines: dict[bool, bytes] = field(default_factory=dict)
    """The output after the last newline, keyed by whether it came from standard error."""


class BuildLines:
    def __init__(self) -> None:
        self._steps: dict[int, _Step] = {}
        self._current: _Step | None = None
        self._failed: _Step | None = None

    def plain(self, update: pb.BuildProgress) -> list[str]:
        """Record a progress update and return the lines to print for it."""
        if update.kind == _Update.BEGUN and update.name:
            self._steps[update.step] = _Step(len(self._steps) + 1, update.name, update.at)
        step = self._steps.get(update.step)
        if step is None:
            return []
        step_lines, lines = self._step_lines(step, update), []
        if self._current is not step and (step_lines or update.kind == _Update.BEGUN):
            if self._current is not None:
                lines += [f"#{self._current.number} ...", ""]
            lines.append(f"#{step.number} {step.name}")
            self._current = step
        lines += [f"#{step.number} {line}" for line in step_lines]
        if step.ended_at is not None:
            self._current = None
            lines.append("")
        return lines

    def _step_lines(self, step: _Step, update: pb.BuildProgress) -> list[str]:
        seconds = max(0.0, update.at - step.begun_at)
        if update.kind == _Update.BEGUN:
            return []
        if update.kind == _Update.STATUS:
            step.tail.append(update.text)
            return [update.text]
        if update.kind == _Update.OUTPUT:
            *complete, rest = (step.partial_lines.get(update.is_stderr, b"") + update.data).split(b"\n")
            complete, step.partial_lines[update.is_stderr] = (
                ([*complete, rest], b"") if len(rest) > _LINE_BYTES_MAX else (complete, rest)
            )
            return self._timestamped(step, complete, seconds)
        step.ended_at = update.at
        end = f"DONE {seconds:.1f}s"
        if update.kind == _Update.CACHED:
            step.mark, end = "CACHED ", "CACHED"
        elif update.kind == _Update.FAILED:
            step.mark, end, self._failed = "ERROR ", f"ERROR: {update.text}", self._failed or step
        return [*self._timestamped(step, list(filter(None, step.partial_lines.values())), seconds), end]

    def _timestamped(self, step: _Step, lines: list[bytes], seconds: float) -> list[str]:
        timestamp = f"{seconds:.{3 if seconds < 10 else 2 if seconds < 100 else 1}f}"
        timed = [f"{timestamp} {line.decode(errors='replace')}" for line in lines]
        step.tail.extend(timed)
        return timed

    def failure_tail(self) -> list[str]:
        """Return the last output lines of the failed step."""
        step = self._failed
        return ["------", f" > {step.name}:", *step.tail, "------"] if step and step.tail else []

    def tty_frame(self, now: float, *, columns: int, rows: int, has_ended: bool) -> list[str]:
        """Return the display: all steps, or the last ones that fit. Running steps include their latest output."""
        steps = list(self._steps.values())
        done = sum(step.ended_at is not None for step in steps)
        lines = []
        for step in steps:
            elapsed = f" {max(0.0, (step.ended_at or now) - step.begun_at):.1f}s"
            mark = "CANCELED " if has_ended and step.ended_at is None else step.mark
            lines.append(_fit(f" => {mark}{step.name}", columns - 1 - len(elapsed)) + elapsed)
            if step.ended_at is None and not has_ended:
                lines += [_fit(f" => => # {line}", columns - 1).rstrip() for line in list(step.tail)[-_SHOWN_LINES:]]
        suffix = " FINISHED" if has_ended and done == len(steps) and not self._failed else ""
        header = f"[+] Building {max(0.0, now - steps[0].begun_at) if steps else 0:.1f}s ({done}/{len(steps)}){suffix}"
        return [header[: columns - 1], *(lines if has_ended else lines[-max(1, rows - 2) :])]


def _fit(text: str, width: int) -> str:
    return _CONTROLS.sub(" ", text.rstrip("\r").rpartition("\r")[2])[: max(0, width)].ljust(width)
