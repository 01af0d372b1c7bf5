"""Escape the characters with which untrusted text could control a terminal or forge a line (pure).

The escapes are JSON's (`\\u001b`), so escaping a JSON document leaves it valid and does not change its value.
"""

import re
from typing import Final

_UNSAFE: Final = re.compile(
    r"\r(?!\n)|"
    r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f"  # C0 without tab, LF and CR; DEL; C1
    r"\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069"  # bidirectional marks, overrides and isolates
    r"\u2028\u2029"  # line and paragraph separators
    r"\udc80-\udc9f]"  # undecodable bytes that `surrogateescape` would write as 8-bit C1
)
_UNINDENTED_LINE: Final = re.compile(r"\n(?!  )")
_WHITESPACE_ESCAPES: Final = str.maketrans({"\t": r"\t", "\n": r"\n", "\r": r"\r"})


def escape_text(text: str) -> str:
    """Escape control characters, but keep tabs and line ends (LF and CRLF)."""
    return _UNSAFE.sub(_escape, text)


def escape_line(text: str) -> str:
    """Escape control characters, tabs and line ends: for a value that must stay on its line."""
    return text if text.isprintable() else escape_text(text.translate(_WHITESPACE_ESCAPES))


def escape_message(text: str) -> str:
    """Escape a message that may have several lines, and indent all but the first so that none looks like a new one."""
    return _UNINDENTED_LINE.sub("\n  ", escape_text(text.replace("\r\n", "\n")))


def _escape(match: re.Match[str]) -> str:
    return r"\r" if match[0] == "\r" else f"\\u{ord(match[0]):04x}"
