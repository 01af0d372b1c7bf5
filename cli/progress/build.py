"""Render build progress (pure): BuildKit's plain format, which scripts parse, and a live display for a terminal."""

import re
from collections import deque
from dataclasses import dataclass, field

from pyswarm.proto.v1 import build_pb2 as pb

_LINE_BYTES_MAX = 1 << 16
_KEPT_LINES, _SHOWN_LINES = 10, 6
_CONTROLS = re.compile(r"\x1b\[[0-9;?]*+[A-Za-z]|[\x00-\x1f\x7f]")
_News = pb.BuildNews


@dataclass
class _Step:
    number: int
    name: str
    begun_at: float
    ended_at: float | None = None
    mark: str = ""
    last: deque[str] = field(default_factory=lambda: deque(maxlen=_KEPT_LINES))
    rests: dict[bool, bytes] = field(default_factory=dict)
    """By stream, the output after the last newline."""


class BuildLines:
    def __init__(self) -> None:
        self._steps: dict[int, _Step] = {}
        self._speaking: _Step | None = None
        self._failed: _Step | None = None

    def plain(self, news: pb.BuildNews) -> list[str]:
        """Record a progress update and return the lines to print for it."""
        if news.kind == _News.BEGUN and news.name:
            self._steps[news.step] = _Step(len(self._steps) + 1, news.name, news.at)
        step = self._steps.get(news.step)
        if step is None:
            return []
        said, lines = self._said(step, news), []
        if self._speaking is not step and (said or news.kind == _News.BEGUN):
            if self._speaking is not None:
                lines += [f"#{self._speaking.number} ...", ""]
            lines.append(f"#{step.number} {step.name}")
            self._speaking = step
        lines += [f"#{step.number} {line}" for line in said]
        if step.ended_at is not None:
            self._speaking = None
            lines.append("")
        return lines

    def _said(self, step: _Step, news: pb.BuildNews) -> list[str]:
        seconds = max(0.0, news.at - step.begun_at)
        if news.kind == _News.BEGUN:
            return []
        if news.kind == _News.STATUS:
            step.last.append(news.text)
            return [news.text]
        if news.kind == _News.OUTPUT:
            *whole, rest = (step.rests.get(news.is_stderr, b"") + news.data).split(b"\n")
            whole, step.rests[news.is_stderr] = ([*whole, rest], b"") if len(rest) > _LINE_BYTES_MAX else (whole, rest)
            return self._timed(step, whole, seconds)
        step.ended_at = news.at
        end = f"DONE {seconds:.1f}s"
        if news.kind == _News.CACHED:
            step.mark, end = "CACHED ", "CACHED"
        elif news.kind == _News.FAILED:
            step.mark, end, self._failed = "ERROR ", f"ERROR: {news.text}", self._failed or step
        return [*self._timed(step, list(filter(None, step.rests.values())), seconds), end]

    def _timed(self, step: _Step, lines: list[bytes], seconds: float) -> list[str]:
        moment = f"{seconds:.{3 if seconds < 10 else 2 if seconds < 100 else 1}f}"
        timed = [f"{moment} {line.decode(errors='replace')}" for line in lines]
        step.last.extend(timed)
        return timed

    def last_words(self) -> list[str]:
        """Return the last output lines of the failed step."""
        step = self._failed
        return ["------", f" > {step.name}:", *step.last, "------"] if step and step.last else []

    def picture(self, now: float, *, columns: int, rows: int, has_ended: bool) -> list[str]:
        """Return the display: all steps, or the last ones that fit. Running steps include their latest output."""
        steps = list(self._steps.values())
        done = sum(step.ended_at is not None for step in steps)
        lines = []
        for step in steps:
            taken = f" {max(0.0, (step.ended_at or now) - step.begun_at):.1f}s"
            mark = "CANCELED " if has_ended and step.ended_at is None else step.mark
            lines.append(_fitted(f" => {mark}{step.name}", columns - 1 - len(taken)) + taken)
            if step.ended_at is None and not has_ended:
                lines += [_fitted(f" => => # {line}", columns - 1).rstrip() for line in list(step.last)[-_SHOWN_LINES:]]
        word = " FINISHED" if has_ended and done == len(steps) and not self._failed else ""
        head = f"[+] Building {max(0.0, now - steps[0].begun_at) if steps else 0:.1f}s ({done}/{len(steps)}){word}"
        return [head[: columns - 1], *(lines if has_ended else lines[-max(1, rows - 2) :])]


def _fitted(text: str, width: int) -> str:
    return _CONTROLS.sub(" ", text.rstrip("\r").rpartition("\r")[2])[: max(0, width)].ljust(width)
