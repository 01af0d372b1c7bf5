"""Parse the addresses in a context: managers, and ssh destinations (no I/O).

Both end up in ssh's arguments and in gRPC targets, so only plain host names and IP addresses are accepted.
"""

import re
from typing import Final, NamedTuple

from pyswarm.common.node.addresses import with_port
from pyswarm.proto.errors import InvalidArgument

SSH_SCHEME: Final = "ssh://"

_HOST_AND_PORT: Final = re.compile(r"(\w[\w.-]{0,252}|\[[0-9A-Fa-f:.]{2,45}\])(?::([0-9]{1,5}))?", re.ASCII)
_LOGIN: Final = re.compile(r"\w[\w.@+-]{0,255}", re.ASCII)
_GRPC_SCHEMES: Final = ("dns", "ipv4", "ipv6", "unix", "unix-abstract", "vsock", "xds")
"""gRPC would read `unix:2377` as the path of a socket."""


class Address(NamedTuple):
    """A manager's API or bootstrap listener. An IPv6 `host` is in brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def bootstrap(self) -> "Address":
        return Address(self.host, self.port + 1)


class SshDestination(NamedTuple):
    """An empty `user` and a `port` of 0 are left to ssh's configuration.

    A deployment's context adds `flags` for its key and known hosts, and its own `remedy` for a failed login.
    """

    user: str
    host: str
    port: int
    flags: tuple[str, ...] = ()
    remedy: str = ""

    def __str__(self) -> str:
        return SSH_SCHEME + (f"{self.user}@" if self.user else "") + self.host + (f":{self.port}" if self.port else "")

    @property
    def arguments(self) -> tuple[str, ...]:
        """The last options of `ssh`, and its destination."""
        user = ("-l", self.user) if self.user else ()
        port = ("-p", str(self.port)) if self.port else ()
        return (*self.flags, *user, *port, "--", self.host.strip("[]"))


def parse_address(text: str) -> Address:
    """Parse HOST or HOST:PORT. Raises InvalidArgument."""
    remedy = "Write a manager's address as HOST or HOST:PORT."
    if text.startswith("SWM"):
        raise InvalidArgument("expected the address of a manager, not an invitation or a token", remedy=remedy)
    match = None if "/" in text else _HOST_AND_PORT.fullmatch(with_port(text))
    if match is None or match[1].lower() in _GRPC_SCHEMES or int(match[2]) > 65534:
        raise InvalidArgument(f'"{text}" is not the address of a manager', remedy=remedy)
    return Address(match[1], int(match[2]))


def parse_ssh_destination(text: str) -> SshDestination:
    """Parse ssh://[USER@]HOST[:PORT]. Raises InvalidArgument, without quoting the text: it may hold a password."""
    user, at, host_and_port = text.removeprefix(SSH_SCHEME).removesuffix("/").rpartition("@")
    match = _HOST_AND_PORT.fullmatch(host_and_port) if text.startswith(SSH_SCHEME) else None
    if match is None or (at and not _LOGIN.fullmatch(user)) or (match[2] and not 1 <= int(match[2]) <= 65535):
        raise InvalidArgument(
            "invalid ssh destination",
            remedy="Write ssh://[USER@]HOST[:PORT], without a password. Other settings belong in ~/.ssh/config.",
        )
    return SshDestination(user, match[1], int(match[2] or 0))
