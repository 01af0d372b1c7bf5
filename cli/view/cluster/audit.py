"""Format audit records as text. Columns have fixed widths, because records are printed as they arrive."""

from collections.abc import Sequence
from typing import Final

from pyswarm.common.audit_record import Operation, Record
from pyswarm.common.printable import escape_line

_WIDTHS: Final = (19, 10, 15, 22, 20)


def _line(cells: Sequence[str]) -> str:
    *padded, last = map(escape_line, cells)
    return "  ".join([*(cell.ljust(width) for cell, width in zip(padded, _WIDTHS, strict=True)), last]).rstrip()


HEADER: Final = _line(("TIME", "USER", "FROM", "ACTION", "OBJECT", "RESULT"))


def record_lines(record: Record) -> list[str]:
    """Return the record's line, in local time, and an indented line for each other object that it changed."""
    time = record.time.astimezone().strftime("%Y-%m-%d %H:%M:%S")
    first = (time, record.user or "-", record.source or "-", record.action, record.object or "-", _result(record))
    lines = [_line(first), *map(_also_line, record.also)]
    if record.omitted:
        lines.append(_line(("", "", "", f"  and {record.omitted} more", "", "")))
    return lines


def _result(record: Record) -> str:
    if record.count:
        return f"{record.result} ({record.count} more)"
    result = f"{record.result} {_fields(record.fields)}".rstrip()
    return f"{result}: {record.reason}" if record.reason else result


def _also_line(operation: Operation) -> str:
    return _line(("", "", "", f"  {operation.action}", operation.object or "-", _fields(operation.fields)))


def _fields(fields: Sequence[str]) -> str:
    return f"({', '.join(fields)})" if fields else ""
