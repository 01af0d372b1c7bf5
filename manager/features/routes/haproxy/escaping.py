"""The only ways in which a user's value enters one of HAProxy's files (pure)."""

import re
from urllib.parse import quote


def quoted(text: str) -> str:
    """Return one word of haproxy.cfg that HAProxy reads as `text`. Not for the arguments of a fetch or converter.

    Every byte that the parser could interpret is written in hexadecimal, so the word expands no variable.
    """
    assert "\0" not in text, "HAProxy's strings end at a null byte"
    return '"' + re.sub(rb"[^\w ./:;,=*+@%()-]", lambda match: rb"\x%02x" % match[0][0], text.encode()).decode() + '"'


def log_format(text: str) -> str:
    """Like `quoted`, where HAProxy expects a log-format string, such as a header's value."""
    return quoted(text.replace("%", "%%"))


def host_text(host: str) -> str:
    """Quote a host for a map. A valid host is unchanged; an invalid one becomes a word that no request matches."""
    return quote(host, safe="*")


def path_text(path: str) -> str:
    """Quote a path for a map, as a client sends it."""
    return quote(path, safe="/%!$&'()*+,;=:@[]|^")
