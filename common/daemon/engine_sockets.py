"""Socket handover between pyswarmd and `pyswarm-engine`, and the engine's part of `config.toml`.

Both processes hold the listening sockets, so either can be killed: clients wait in the backlog for the next engine, and
the next pyswarmd fetches the sockets over the `HANDOVER` socket (docs/contributing/internal-interfaces.md).
Standard library only, to keep pyswarmd small.
"""

import json
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Final

from pyswarm.common.docker_api.versions import NEWEST, version_text
from pyswarm.common.procfs import read_mountinfo

UNIX: Final = "unix"
TCP: Final = "tcp"
HANDOVER: Final = "door"
"""The name of the handover socket. Other releases send and expect this value, so it cannot change."""

FIRST_DESCRIPTOR: Final = 3
"""The first inherited socket descriptor, as in sd_listen_fds(3)."""

SETTINGS_VARIABLE: Final = "PYSWARM_ENGINE_SETTINGS"

CLIENT_UNIT: Final = "docker-client"
SERVER_UNIT: Final = "docker-server"
"""The organizational units of Docker API certificates issued by the cluster's CA. They differ from all node roles."""

_MESSAGE_BYTES_MAX: Final = 1 << 16

Sockets = Mapping[str, socket.socket]


@dataclass(frozen=True, kw_only=True)
class EngineSettings:
    """The section `[docker-api]`, and the node's log level. The defaults are those of a node without the file."""

    enabled: bool = True
    group: str = ""
    max_version: str = version_text(NEWEST)
    listen: str = ""
    certificate: str = "docker-api/cert.pem"
    key: str = "docker-api/key.pem"
    client_ca: str = ""
    log_level: str = "info"

    @classmethod
    def of(cls, received: Mapping[str, object]) -> "EngineSettings":
        """Build the settings, ignoring keys that only another release knows."""
        return cls(**{field.name: received[field.name] for field in fields(cls) if field.name in received})  # type: ignore[arg-type]


def hand_over(receiver: socket.socket, sockets: Sockets, settings: EngineSettings) -> None:
    message = json.dumps({"names": list(sockets), "settings": asdict(settings)})
    socket.send_fds(receiver, [message.encode()], [sock.fileno() for sock in sockets.values()])


def take_over(sender: socket.socket) -> tuple[dict[str, socket.socket], EngineSettings]:
    """Return what `hand_over` has sent. Raises OSError."""
    message, descriptors, _, _ = socket.recv_fds(sender, _MESSAGE_BYTES_MAX, 3)
    sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
    for sock in sockets:
        sock.set_inheritable(False)
    try:
        received = json.loads(message)
        return dict(zip(received["names"], sockets, strict=True)), EngineSettings.of(received["settings"])
    except ValueError as error:
        for sock in sockets:
            sock.close()
        raise ConnectionError("the engine has not handed over its sockets") from error


def is_mounted(file: Path) -> bool:
    """Whether the file is bind-mounted in a container, which would keep a dead socket if the file were recreated."""
    full_path = str(file.resolve())
    checked_namespaces = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has exited
            namespace = os.readlink(process / "ns/mnt")
            if namespace not in checked_namespaces:
                for mount in read_mountinfo(process.name):
                    is_similar = full_path.endswith(mount.root) or mount.root.endswith(full_path)
                    if is_similar and _is_same_file(process, mount.mount_point, file):
                        return True
                checked_namespaces.add(namespace)
    return False


def _is_same_file(process: Path, mount_point: str, file: Path) -> bool:
    """Compare inodes, because paths are ambiguous: on its own tmpfs, every node's socket is `/docker.sock`."""
    return os.path.samefile(file, f"{process}/root{mount_point}")
