"""Render `--pretty` output: names and values, with indented sections. Empty values are omitted (pure)."""

from collections.abc import Mapping, Sequence

from pyswarm.common.printable import escape_line

Field = tuple[str, str | Sequence[str] | Mapping[str, str]]
_WIDTH = 19


def render_fields(fields: Sequence[Field]) -> str:
    """Return `Name: value` lines with the values aligned. Newlines in values are escaped."""
    lines = []
    for name, value in fields:
        if isinstance(value, str):
            lines += [_line(name, value)] if value else []
        elif isinstance(value, Mapping):
            entries = {key: text for key, text in value.items() if text}
            lines += [f"{name}:", *(_line(f" {key}", text) for key, text in entries.items())] if entries else []
        elif value:
            lines += [f"{name}:", *(f" {text}" for text in value)]
    return "\n".join(map(escape_line, lines))


def _line(name: str, value: str) -> str:
    return f"{name + ':':<{_WIDTH}} {value}"
