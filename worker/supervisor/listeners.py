"""Create listening sockets, and set the permissions of the Docker API's unix socket."""

import grp
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyswarm.proto.errors import Unavailable

BACKLOG: Final = 4096
DEFAULT_GROUP: Final = "docker"


def unix_listener(path: Path) -> socket.socket:
    """Return a new unix listener with mode 0600. Raises Unavailable."""
    listener = socket.socket(socket.AF_UNIX)
    try:
        path.unlink(missing_ok=True)
        listener.bind(str(path))
        # No client can connect before listen(), so there is no race with chmod.
        path.chmod(0o600)
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        raise Unavailable(f"cannot listen at {path}: {error}") from error
    return listener


def tcp_listener(address: str) -> socket.socket:
    """`address` is IP:PORT, as in the settings. Raises Unavailable."""
    host, _, port = address.rpartition(":")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server(
            (host.strip("[]"), int(port)), family=family, backlog=BACKLOG, dualstack_ipv6=host == "[::]"
        )
    except OSError as error:
        raise Unavailable(
            f"Docker's API cannot listen on {address}: {os.strerror(error.errno or 0)}",
            remedy="Free the port or change docker-api.listen, then restart pyswarmd.",
        ) from error
    # Connections inherit both options. Otherwise a vanished client would keep its stream open forever.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    return listener


def grant_group_access(path: Path, group: str) -> None:
    """Grant the group access to the socket. An empty `group` means `docker`, if that group exists.

    Raises Unavailable if a named group does not exist. Only the owner can use the socket then.
    """
    path.chmod(0o600)
    try:
        os.chown(path, -1, grp.getgrnam(group or DEFAULT_GROUP).gr_gid)
    except (KeyError, OSError) as error:
        if group:
            raise Unavailable(
                f"failed to give the group {group} access to {path}; only root can use it",
                remedy="Create the group (`groupadd`) or change docker-api.group, then restart pyswarmd.",
            ) from error
    else:
        path.chmod(0o660)


def link(default_path: Path, path: Path) -> None:
    """Symlink the clients' default path to the socket, unless that path exists: it may belong to a dockerd."""
    with suppress(FileExistsError):
        default_path.symlink_to(path)


def unlink(default_path: Path, path: Path) -> None:
    if default_path.is_symlink() and default_path.readlink() == path:
        default_path.unlink()
