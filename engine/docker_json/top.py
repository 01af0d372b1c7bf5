"""List a container's processes as `ps` would for `ps_args`. No `ps` is run, because the arguments are untrusted.

Options that select processes are ignored, since all of the container's are listed. Other options are rejected.
"""

from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb

COLUMNS_MAX: Final = 100


class _Row(NamedTuple):
    process: pb.ProcessRow
    now: float
    memory_bytes: int

    @property
    def age_seconds(self) -> float:
        return max(0.0, self.now - self.process.started_at)

    @property
    def cpu_per_cent(self) -> float:
        return 100 * self.process.cpu_seconds / self.age_seconds if self.age_seconds else 0.0


def _format_duration(seconds: float, *, always_hours: bool) -> str:
    minutes, second = divmod(int(seconds), 60)
    hours, minute = divmod(minutes, 60)
    days, hour = divmod(hours, 24)
    return f"{f'{days}-' if days else ''}{f'{hour:02}:' if hours or always_hours else ''}{minute:02}:{second:02}"


def _format_start_time(row: _Row) -> str:
    return datetime.fromtimestamp(row.process.started_at, UTC).strftime("%H:%M" if row.age_seconds < 86400 else "%b%d")


_COLUMNS: Final[Mapping[str, tuple[str, Callable[[_Row], object]]]] = {
    "pid": ("PID", lambda row: row.process.pid),
    "ppid": ("PPID", lambda row: row.process.parent_pid),
    "pgid": ("PGID", lambda row: row.process.process_group),
    "sid": ("SID", lambda row: row.process.session),
    "uid": ("UID", lambda row: row.process.uid),
    "gid": ("GID", lambda row: row.process.gid),
    "user": ("USER", lambda row: row.process.user),
    "c": ("C", lambda row: min(99, int(row.cpu_per_cent))),
    "pcpu": ("%CPU", lambda row: f"{row.cpu_per_cent:.1f}"),
    "pmem": ("%MEM", lambda row: f"{100 * row.process.resident_bytes / (row.memory_bytes or 1):.1f}"),
    "vsz": ("VSZ", lambda row: row.process.virtual_bytes // 1024),
    "rss": ("RSS", lambda row: row.process.resident_bytes // 1024),
    "tty": ("TT", lambda row: row.process.terminal),
    "tname": ("TTY", lambda row: row.process.terminal),
    "stat": ("STAT", lambda row: row.process.state),
    "state": ("S", lambda row: row.process.state[:1]),
    "stime": ("STIME", _format_start_time),
    "start_time": ("START", _format_start_time),
    "time": ("TIME", lambda row: _format_duration(row.process.cpu_seconds, always_hours=True)),
    "bsdtime": ("TIME", lambda row: "{}:{:02}".format(*divmod(int(row.process.cpu_seconds), 60))),
    "etime": ("ELAPSED", lambda row: _format_duration(row.age_seconds, always_hours=False)),
    "etimes": ("ELAPSED", lambda row: int(row.age_seconds)),
    "nlwp": ("NLWP", lambda row: row.process.threads),
    "nice": ("NI", lambda row: row.process.nice),
    "priority": ("PRI", lambda row: row.process.priority),
    "comm": ("COMMAND", lambda row: row.process.name),
    "cmd": ("CMD", lambda row: row.process.command),
    "args": ("COMMAND", lambda row: row.process.command),
}
_ALIASES: Final = {
    "%cpu": "pcpu", "%mem": "pmem", "command": "args", "ucomm": "comm", "euser": "user", "euid": "uid", "egid": "gid",
    "s": "state", "ni": "nice", "tt": "tty", "cputime": "time", "vsize": "vsz", "rssize": "rss", "pgrp": "pgid",
    "sess": "sid", "thcount": "nlwp", "start": "start_time",
}  # fmt: skip
_FORMATS: Final = {
    "-f": "user=UID pid ppid c stime tname time cmd",
    "u": "user pid pcpu pmem vsz rss tname stat start_time bsdtime args",
    "": "pid tname stat bsdtime args",
    "-": "pid tname time comm=CMD",
}
_SELECTION_OPTIONS: Final = "aAxew"


def top_json(processes: pb.TopContainerResponse, ps_args: str, now: float) -> dict[str, Any]:
    """Return the response to `top`, with control characters escaped as in `ps`. Raises InvalidArgument."""
    columns = [_column(name) for name in _requested_columns(ps_args or "-ef")]
    if len(columns) > COLUMNS_MAX:
        raise InvalidArgument(f"ps: more than {COLUMNS_MAX} columns")
    rows = [_Row(process, now, processes.machine_memory_bytes) for process in processes.processes]
    return {
        "Processes": [[escape_line(str(value(row))) for _, value in columns] for row in rows],
        "Titles": [title for title, _ in columns],
    }


def _requested_columns(ps_args: str) -> list[str]:
    columns: list[str] = []
    preset = ""
    words = iter(ps_args.split())
    for word in words:
        for option, rest in _options(word):
            if option == "o":
                columns += (rest or next(words, "")).split(",")
                break
            if option in ("u", "f") and (option == "u" or word.startswith("-")):
                preset = _FORMATS["u" if option == "u" else "-f"]
            elif option not in _SELECTION_OPTIONS:
                raise InvalidArgument(
                    f"ps: the option {word!r} is not supported", remedy="Use -ef, aux, or -o with a list of columns."
                )
    return columns or (preset or _FORMATS["-" if ps_args.lstrip().startswith("-") else ""]).split()


def _options(word: str) -> Iterator[tuple[str, str]]:
    """Yield each option letter; after an `o`, yield the rest of the word as its argument."""
    letters, has_columns, rest = word.removeprefix("-").partition("o")
    yield from ((letter, "") for letter in letters)
    if has_columns:
        yield "o", rest


def _column(text: str) -> tuple[str, Callable[[_Row], object]]:
    name, has_title, title = text.partition("=")
    name = name.partition(":")[0]  # drop the column width, as in `pid:10`
    if (column := _COLUMNS.get(_ALIASES.get(name, name))) is None:
        raise InvalidArgument(f"ps: unknown column {name!r}", remedy=f"Valid columns: {', '.join(_COLUMNS)}.")
    return (title if has_title else column[0]), column[1]
