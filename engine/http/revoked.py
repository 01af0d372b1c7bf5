"""The list of revoked client certificates: a file that the administrator writes, reloaded when it changes.

A line is `serial=4F1C…`, as OpenSSL prints it, or `only serial=77D2…`. A comment begins with `#`.
"""

import re
from pathlib import Path
from typing import NamedTuple

from pyswarm.proto.errors import InvalidArgument

_LINE = re.compile(r"(only )?serial=([0-9a-fA-F]{1,64})")


class RevocationList(NamedTuple):
    serials: frozenset[int] = frozenset()
    only: frozenset[int] = frozenset()
    """An allowlist: if it is not empty, all other certificates are revoked."""

    def includes(self, serial: int) -> bool:
        return serial in self.serials or (bool(self.only) and serial not in self.only)


def parse_revoked(text: str) -> RevocationList:
    """Raises InvalidArgument on a bad line: skipping it could admit a client that was meant to be revoked."""
    serials, only = set[int](), set[int]()
    for number, line in enumerate(text.splitlines(), 1):
        if entry := " ".join(line.partition("#")[0].split()):
            if (match := _LINE.fullmatch(entry)) is None:
                raise InvalidArgument(
                    f"line {number}: invalid certificate serial number",
                    remedy="Use the output of `openssl x509 -noout -serial -in cert.pem`, optionally after `only`.",
                )
            (only if match[1] else serials).add(int(match[2], 16))
    return RevocationList(frozenset(serials), frozenset(only))


class RevokedFile:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._read: tuple[tuple[int, int, int], RevocationList] | None = None

    def current(self) -> RevocationList:
        """Without the file nothing is revoked. Raises OSError, InvalidArgument."""
        try:
            file_stat = self.path.stat()
        except FileNotFoundError:
            return RevocationList()
        state = (file_stat.st_ino, file_stat.st_ctime_ns, file_stat.st_size)
        if self._read is None or self._read[0] != state:
            self._read = state, parse_revoked(self.path.read_text(errors="replace"))
        return self._read[1]
