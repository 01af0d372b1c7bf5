"""Render rows as a table, as JSON lines, with a template, or as ids only (pure)."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from pyswarm.common.printable import escape_line

Row = Mapping[str, Any]
"""One object's values, keyed by Docker's field names."""

SHORT_ID = 12

_GAP = 3
_WIDTH_MIN = 10
_LINE_BREAKS = re.compile(r"[\t\n\r]+")


class Column(NamedTuple):
    """`key` is the field name that selects this column in a template."""

    header: str
    cell: Callable[[Row], str]
    key: str = ""


def column(header: str, key: str) -> Column:
    return Column(header, lambda row: str(row[key]), key)


def render_list(
    rows: Sequence[Row],
    columns: Sequence[Column],
    *,
    format_: str = "",
    quiet: bool = False,
    id_key: str = "ID",
    exact_values: bool = False,
) -> str:
    """Return the list as text without a final newline; "" when there is nothing to print.

    `format_` is "" or `table` for a table, `json`, a template, or `table` followed by a template.
    Control characters in values are escaped; `exact_values` turns that off for templates without `table`.
    """
    if quiet and format_ in ("", "table"):
        return "\n".join(escape_line(str(row[id_key])) for row in rows)
    if format_ in ("", "table"):
        return render_table([c.header for c in columns], [[c.cell(row) for c in columns] for row in rows])
    if format_ == "json":
        return "\n".join(escape_line(json_text(row)) for row in rows)
    if format_.startswith("table"):
        return render_template(rows, format_.removeprefix("table").strip(" "), table_columns=columns)
    return render_template(rows, format_, exact_values=exact_values)


def json_text(value: object, *, indent: int | None = None) -> str:
    import json  # a table does not need it

    return json.dumps(value, indent=indent, ensure_ascii=False)


def render_template(
    rows: Sequence[Row], template: str, *, exact_values: bool = False, table_columns: Sequence[Column] | None = None
) -> str:
    """Render a line for each row. With `table_columns`, align the lines at their tabs, under a header."""
    from pyswarm.cli.view.templates import compile_format, template_headers

    lines = list(map(compile_format(template, exact_values=exact_values), rows))
    if table_columns is None:
        return "\n".join(lines)
    headers = template_headers(template, {column.key: column.header for column in reversed(table_columns)})
    return render_table(headers, [line.split("\t") for line in lines])


def render_table(headers: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Align columns as Docker does: as wide as their widest cell, at least ten wide, and three spaces apart.

    A row is one line: line breaks and tabs in a cell become a space, and other control characters are escaped.
    """
    lines = [[escape_line(_LINE_BREAKS.sub(" ", cell)) for cell in row] for row in (headers, *rows)]
    count = max(len(line) for line in lines)
    widths = [
        max(_WIDTH_MIN, _GAP + max((len(line[i]) for line in lines if i < len(line)), default=0)) for i in range(count)
    ]
    return "\n".join(
        "".join(cell.ljust(width) for cell, width in zip(line, widths, strict=False)).rstrip() for line in lines
    )
