"""Parse the destination address of a log driver: `udp://10.0.0.9:12201` (pure)."""

from collections.abc import Collection
from dataclasses import dataclass
from urllib.parse import urlsplit

from pyswarm.proto.errors import InvalidArgument

SOCKETS = ("unix", "unixgram")
JOURNAL_SOCKET = "/run/systemd/journal/socket"
SYSLOG_SOCKETS = ("/dev/log", "/var/run/syslog", "/var/run/log")
"""Where a machine's own syslog may listen."""


@dataclass(frozen=True)
class LogAddress:
    """`kind` is unix, unixgram, udp or tcp. The first two have a `path`, and the others a `host` and `port`."""

    kind: str
    path: str = ""
    host: str = ""
    port: int = 0

    def __str__(self) -> str:
        return f"{self.kind}://{self.path or f'{self.host}:{self.port}'}"


def parse_address(text: str, *, of: str, kinds: Collection[str], port: int) -> LogAddress:
    """Parse a log address whose scheme is one of `kinds`. `port` is the default port. Raises InvalidArgument."""
    forms = [f"{kind}:///PATH" if kind in SOCKETS else f"{kind}://HOST:PORT" for kind in kinds]
    remedy = f"Write {' or '.join((', '.join(forms[:-1]), forms[-1]) if forms[1:] else forms)}."
    try:
        parts = urlsplit(text)
        host, url_port = parts.hostname or "", parts.port or port
    except ValueError as error:
        raise InvalidArgument(f'invalid {of} address "{text}"', remedy=remedy) from error
    if parts.scheme in kinds:
        if parts.scheme in SOCKETS and parts.path.startswith("/") and not host:
            return LogAddress(parts.scheme, path=parts.path)
        if parts.scheme not in SOCKETS and host and parts.path in ("", "/"):
            return LogAddress(parts.scheme, host=host, port=url_port)
    raise InvalidArgument(f'invalid {of} address "{text}"', remedy=remedy)
