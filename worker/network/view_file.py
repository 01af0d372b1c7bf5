"""What the node was told of its networks, kept over a death of the worker: it serves on with no manager in reach.

A line of JSON is added for each news. The file begins with one that says everything, and is written anew, aside, when
the others outweigh it. No disk is waited for: a machine's death takes its containers too.
"""

from collections.abc import Sequence
from pathlib import Path

from msgspec import json

from pyswarm.proto.log import get_logger
from pyswarm.worker.network.views import News, Views, after, as_news

log = get_logger(__name__)

GARBAGE_BYTES_MIN = 256 * 1024
"""So much may be added before the file is written anew; more when its first line is longer."""


class ViewFile:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._room_bytes = 0
        """What may still be added. None may to a file that another process has begun, or that lacks a line."""

    def read(self) -> Views:
        """Return the views up to the first line that is damaged: those behind it build on that one."""
        try:
            lines = self._path.read_bytes().splitlines()
        except FileNotFoundError:
            return Views()
        told: list[News] = []
        decoder = json.Decoder(News)
        for number, line in enumerate(lines, start=1):
            try:
                told.append(decoder.decode(line))
            except ValueError as error:
                log.warning("the file of networks ends with a damaged line", file=self._path, line=number, error=error)
                break
        views, _ = after(Views(), told)
        return views

    def add(self, told: Sequence[News], views: Views) -> None:
        """Remember the news that led to `views`. A disk that refuses is told of in the log: the node serves on."""
        lines = json.Encoder().encode_lines(told)
        try:
            if len(lines) > self._room_bytes:
                self._write_anew(views)
            else:
                with self._path.open("ab") as file:
                    file.write(lines)
                self._room_bytes -= len(lines)
        except OSError as error:
            self._room_bytes = 0
            log.warning("what the node knows of its networks cannot be remembered", file=self._path, reason=error)

    def remove(self) -> None:
        for path in (self._path, self._aside):
            path.unlink(missing_ok=True)

    @property
    def _aside(self) -> Path:
        return self._path.with_suffix(".new")

    def _write_anew(self, views: Views) -> None:
        whole = json.encode(as_news(views)) + b"\n"
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._aside.write_bytes(whole)
        self._aside.rename(self._path)
        self._room_bytes = max(GARBAGE_BYTES_MIN, len(whole))
