"""What commands tell the user about a lab on this machine. deploy/lab runs the labs."""

import glob
import os
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

import msgspec

from pyswarm.cli.contexts.selection import selected_context
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import unix_socket
from pyswarm.common.sudo import own_command, sudo_command
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.paths import NodePaths

LABS: Final = Path("/var/lib/pyswarm-lab")
"""The folder of root's labs. Those of any other user are in `user_labs()`."""
DEFAULT_LAB: Final = "lab"
STATUS_SOCKET: Final = "uplink.sock"
"""In a lab's folder. The uplink reads one line from each connection, and answers with an `UplinkStatus`."""
UPDATE_PORTS: Final = b"update ports\n"
"""After this line, the uplink first brings its ports up to date, which includes trying the busy ones again."""
_STATUS_SECONDS: Final = 30.0


class UplinkStatus(msgspec.Struct, frozen=True):
    """`closed_ports` says why a published port, such as "80/tcp", is not on 127.0.0.1.

    `outage` says why the lab's hosts cannot reach the internet, or is "".
    """

    open_ports: tuple[str, ...] = ()
    closed_ports: dict[str, str] = {}
    outage: str = ""

    def port_warnings(self, ports: Collection[str], *, remedy: str = "") -> Iterator[str]:
        for port, reason in self.closed_ports.items():
            if port in ports:
                yield (
                    f"port {port} of 127.0.0.1 does not lead to the lab: {reason}\n"
                    f"Stop that program and run this command again{f', or {remedy}' if remedy else ''}."
                )


def lab_of(settings: Settings) -> Path | None:
    """Return the folder of the lab that the selected context leads to."""
    return context.lab_directory if (context := selected_context(settings)) else None


def lab_addresses(settings: Settings) -> tuple[str, ...]:
    """Return where this machine reaches the selected lab's managers; nothing for any other cluster."""
    context = selected_context(settings)
    return context.config.credentials.addresses if context and context.lab_directory else ()


def uplink_status(lab_directory: Path, *, update_ports: bool) -> UplinkStatus:
    """Blocking. Raises Unavailable."""
    try:
        with unix_socket() as connection, connection.makefile("rb") as reply:
            connection.settimeout(_STATUS_SECONDS)
            connection.connect(str(lab_directory / STATUS_SOCKET))
            connection.sendall(UPDATE_PORTS if update_ports else b"\n")
            return msgspec.json.decode(reply.read(), type=UplinkStatus)
    except (OSError, msgspec.DecodeError) as error:
        restart = lab_command("up", lab_directory, "--uplink")
        raise Unavailable(f"the lab's uplink does not answer: {error}", remedy=f"`{restart}` restarts it.") from error


def user_labs(user: str = "") -> Path:
    """Return the folder of the labs that a user, by default this one, runs without root."""
    data_home = Path(os.environ.get("XDG_DATA_HOME", ""))
    # The XDG specification says to ignore an empty or relative value.
    if not data_home.is_absolute():
        data_home = Path(os.path.expanduser(f"~{user}/.local/share"))
    return (data_home / "pyswarm-lab").resolve()


def is_rootless(lab_directory: Path) -> bool:
    """Whether this user runs the lab without root."""
    return lab_directory.parent == user_labs()


def lab_command(verb: str, lab_directory: Path, *arguments: str) -> str:
    """Return a `pyswarm lab` command as the user must type it."""
    name = () if lab_directory.name == DEFAULT_LAB else ("--name", lab_directory.name)
    is_root_login = sys.platform == "linux" and os.geteuid() == 0 and "SUDO_UID" not in os.environ
    spell = own_command if is_rootless(lab_directory) or is_root_login else sudo_command
    return spell("lab", verb, *name, *arguments)


def lab_directories(labs: Path) -> list[Path]:
    """Return the labs in that folder."""
    # Unlike Path.glob in Python 3.11, this ignores a folder that is closed to the user.
    return sorted(Path(layout).parent for layout in glob.glob(f"{glob.escape(str(labs))}/*/lab.json"))


def lab_advice(paths: NodePaths) -> str:
    """For a command that has found no node: say how to use this machine's lab. Return "" if there is none."""
    labs = [*lab_directories(user_labs()), *lab_directories(LABS)]
    if not labs or paths.root != Path("/") or os.path.exists(paths.runtime):
        return ""
    directory = labs[0]
    shell = f"`{lab_command('exec', directory, 'm1', 'bash')}` opens a shell on one of its hosts."
    if (directory / STATUS_SOCKET).exists():
        return (
            "This machine has a lab. The user who started it has its context, which works without sudo: "
            "see `pyswarm context ls` and `pyswarm context use NAME`.\n"
            f"If that context is missing, `{lab_command('up', directory)}` creates it again.\n{shell}"
        )
    connect = lab_command("up", directory, "--uplink")
    return f"This machine has a sealed lab. `{connect}` gives you a context for it.\n{shell}"
