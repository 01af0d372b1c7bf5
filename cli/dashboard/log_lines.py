"""Turn a line of a container's output into text with CSS classes for its colours (pure).

The sixteen standard colours and four styles of SGR sequences become fixed classes. Every other escape sequence is
dropped, and other control characters are shown as escapes. Styles do not carry over to the next line, which may be
another task's.
"""

import re
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from pyswarm.common.printable import escape_text

LINE_BYTES_MAX: Final = 4096
HIT_BYTES_MAX: Final = 65536
SEGMENTS_MAX: Final = 32
_MARKS_MAX: Final = 4

_ESCAPE: Final = re.compile(
    r"\x1b(?:\[(?P<parameters>[0-?]*)[ -/]*(?P<final>[@-~]?)"  # CSI
    r"|[\]PX^_][^\x07\x1b]*\x07?"  # a string; ESC \ after it matches the next alternative
    r"|[ -/]*[0-~]?)"
)
_PRIVATE: Final = ("<", "=", ">", "?")
_STYLES: Final = {1: "bold", 2: "dim", 3: "italic", 4: "underline"}
_RESETS: Final = {22: ("bold", "dim"), 23: ("italic",), 24: ("underline",), 39: ("fg",), 49: ("bg",)}
_COLOURS: Final = {
    first + number: (layer, f"{layer}-{offset + number}")
    for layer, first, offset in (("fg", 30, 0), ("bg", 40, 0), ("fg", 90, 8), ("bg", 100, 8))
    for number in range(8)
}
_EXTENDED: Final = {38: "fg", 48: "bg", 58: ""}

Segment = tuple[str, str]
"""Text and its classes."""


class ShownLine(Struct, frozen=True, array_like=True):
    """`classes` has "stdout" or "stderr", and in a search "hit" or "context"."""

    timestamp: float
    origin: str
    classes: str
    segments: tuple[Segment, ...]


def hit_segments(line: bytes, wanted: str) -> tuple[Segment, ...]:
    """Return a line that a search has found, with the text marked. If it must be cut, the text is kept."""
    start = max(0, line.lower().find(wanted.encode(errors="replace").lower()) - HIT_BYTES_MAX // 2)
    start = min(start, max(0, len(line) - HIT_BYTES_MAX))

    segments: list[Segment] = [(f"{start} earlier bytes … ", "dim")] if start else []
    for text, classes in segments_of(line[start:], HIT_BYTES_MAX):
        segments += _marked(text, classes, wanted)
    return tuple(segments)


def _marked(text: str, classes: str, wanted: str) -> list[Segment]:
    lowered = text.lower()
    if len(lowered) != len(text):  # its positions would not be those of the text
        lowered = text

    segments: list[Segment] = []
    start = 0
    while len(segments) < 2 * _MARKS_MAX and (at := lowered.find(wanted.lower(), start)) >= 0:
        segments += [(text[start:at], classes), (text[at : at + len(wanted)], "mark")]
        start = at + len(wanted)
    return [segment for segment in (*segments, (text[start:], classes)) if segment[0]]


def segments_of(line: bytes, bytes_max: int = LINE_BYTES_MAX) -> tuple[Segment, ...]:
    text = line[:bytes_max].decode(errors="replace").removesuffix("\r")
    if text and text.isprintable() and len(line) <= bytes_max:  # as most lines are
        return ((text, ""),)

    segments: list[Segment] = []
    for part, classes in _styled_parts(text):
        if segments and (segments[-1][1] == classes or len(segments) == SEGMENTS_MAX):
            segments[-1] = (segments[-1][0] + part, segments[-1][1])
        elif part:
            segments.append((part, classes))
    if len(line) > bytes_max:
        segments.append((f" … {len(line) - bytes_max} more bytes, which a search finds", "dim"))
    return tuple((escape_text(part), classes) for part, classes in segments)


def _styled_parts(text: str) -> Iterator[Segment]:
    style: dict[str, str] = {}
    start = 0
    for match in _ESCAPE.finditer(text):
        yield text[start : match.start()], " ".join(sorted(style.values()))
        start = match.end()
        if match["final"] == "m" and not match["parameters"].startswith(_PRIVATE):
            _apply(match["parameters"], style)
    yield text[start:], " ".join(sorted(style.values()))


def _apply(parameters: str, style: dict[str, str]) -> None:
    """Change `style`, which maps "fg", "bg" and the names of styles to their classes."""
    codes = (int(code or 0) if len(code) <= 3 and (code or "0").isdigit() else -1 for code in parameters.split(";"))
    for code in codes:
        if code == 0:
            style.clear()
        elif code in _STYLES:
            style[_STYLES[code]] = _STYLES[code]
        elif code in _COLOURS:
            layer, name = _COLOURS[code]
            style[layer] = name
        elif code in _EXTENDED:
            layer = _EXTENDED[code]
            # 5;N is a palette colour and 2;R;G;B an RGB colour. Only the first sixteen palette colours have a class.
            arguments = [next(codes, -1) for _ in range(1 if next(codes, -1) == 5 else 3)]
            style.pop(layer, None)
            if layer and len(arguments) == 1 and 0 <= arguments[0] < 16:
                style[layer] = f"{layer}-{arguments[0]}"
        else:
            for key in _RESETS.get(code, ()):
                style.pop(key, None)
