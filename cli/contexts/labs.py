"""What commands tell the user about a lab on this machine. deploy/lab runs the labs."""

import glob
import os
import sys
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from pyswarm.cli.contexts.selection import selected_context
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import unix_socket
from pyswarm.common.sudo import own_command, sudo_command
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError, Unavailable
from pyswarm.proto.paths import NodePaths

LABS: Final = Path("/var/lib/pyswarm-lab")
"""The folder of root's labs. Those of any other user are in `user_labs()`."""
DEFAULT_LAB: Final = "lab"
_HOST_ADDRESS_PREFIX: Final = "10.77."
"""Every lab's hosts have such addresses: deploy/lab/topology.py."""
STATUS_SOCKET: Final = "uplink.sock"
"""In a lab's folder. The uplink reads one line from each connection, and answers with an `UplinkStatus`.

By then, the hosts' sockets on this machine are up to date.
"""
UPDATE_PORTS: Final = b"update ports\n"
"""After this line, the uplink first brings its ports up to date, which includes trying the busy ones again."""
UPDATE_CONTAINER_PORTS: Final = b"update container ports\n"
"""Like `UPDATE_PORTS`, but only for the ports of standalone containers, so it waits for no manager."""
PORT_IN_USE: Final = "another program uses it"
PORT_NEEDS_ROOT: Final = "a lab without root cannot open a port below 1024"
_STATUS_SECONDS: Final = 30.0


class UplinkStatus(msgspec.Struct, frozen=True):
    """`closed_ports` says why a published port, such as "80/tcp", is not on 127.0.0.1.

    `outage` says why the lab's hosts cannot reach the internet, or is "". `container_hosts` names the host to which
    each port of a standalone container leads. `host_addresses` has the running hosts.
    `owner_context` is the name of the context that the lab has given to its owner.
    """

    open_ports: tuple[str, ...] = ()
    closed_ports: dict[str, str] = {}
    outage: str = ""
    container_hosts: dict[str, str] = {}
    host_addresses: dict[str, str] = {}
    owner_context: str = ""

    def port_warnings(
        self, ports: Collection[str], *, remedy: str = "", retry: str = "run this command again"
    ) -> Iterator[str]:
        for port, reason in self.closed_ports.items():
            if port not in ports:
                continue
            if reason == PORT_NEEDS_ROOT:
                with_root = sudo_command("lab", "up", "--uplink")
                advice = f"Either {remedy or 'publish another port'}, or start a lab with root: `{with_root}`."
            else:
                advice = f"Stop that program and {retry}{f', or {remedy}' if remedy else ''}."
            yield f"port {port} of 127.0.0.1 does not lead to the lab: {reason}\n{advice}"


class SelectedHost:
    """The host of a lab on which a node's commands act, if `settings.is_lab_host`. Its methods block."""

    def __init__(self, settings: Settings) -> None:
        self.name = settings.paths.root.name
        self._root = settings.paths.root
        self._lab_directory = self._root.parents[1]
        self._context = settings.context

    def address(self) -> str:
        """Raises SwarmError if this user's commands cannot act on the host."""
        status = self.refresh()
        if self._context is not None and self._context.name != status.owner_context:
            raise FailedPrecondition(
                f"this command acts on a host of the lab, and {self._context} is not the one of the lab's owner",
                remedy=f"Begin the command with `pyswarm --context {status.owner_context or 'NAME'}`.",
            )
        if self.name not in status.host_addresses:
            raise self._not_running(status.host_addresses)
        return status.host_addresses[self.name]

    def refresh(self) -> UplinkStatus:
        """Return once the host's sockets on this machine match those in the host. Raises Unavailable."""
        return uplink_status(self._lab_directory, update_ports=False)

    def container_port_warnings(self, ports: Collection[str]) -> Iterator[str]:
        """Wait until these ports of a container are open on 127.0.0.1, and warn of each that is not."""
        status = _ask_uplink(self._lab_directory, UPDATE_CONTAINER_PORTS)
        yield from status.port_warnings(ports, remedy="publish another port", retry="restart the container")
        for port in ports:
            if (host := status.container_hosts.get(port)) != self.name and port in status.open_ports:
                holder = f"a container on {host}" if host else "a service"
                yield f"port {port} of 127.0.0.1 leads to {holder}, which publishes it too\nPublish another port."

    def only_inside(self, subject: str) -> FailedPrecondition:
        """Return the error for what needs the host's network, its processes, or files that only root can open."""
        command = lab_command("exec", self._lab_directory, self.name, "pyswarm")
        return FailedPrecondition(
            f"{subject} works only inside host {self.name} of the lab", remedy=f"Run it there: `{command} …`."
        )

    def daemon_is_down(self) -> Unavailable:
        return Unavailable(
            f"pyswarmd on host {self.name} of the lab does not answer",
            remedy=f"The host restarts it by itself. If that fails, see {NodePaths(self._root).logs}/pyswarmd.log.",
        )

    def _not_running(self, running: Collection[str]) -> SwarmError:
        others = f"`pyswarm --node HOST …` acts on a running host: {', '.join(running)}." if running else ""
        if not self._root.exists():
            return NotFound(f"the lab has no host {self.name}", remedy=others)
        boot = lab_command("up", self._lab_directory)
        return Unavailable(f"host {self.name} of the lab is down", remedy=f"`{boot}` boots it. {others}".rstrip())


def lab_of(settings: Settings) -> Path | None:
    """Return the folder of the lab that the selected context leads to."""
    return context.lab_directory if (context := selected_context(settings)) else None


def lab_addresses(settings: Settings) -> tuple[str, ...]:
    """Return where this machine reaches the selected lab's managers; nothing for any other cluster."""
    context = selected_context(settings)
    return context.config.credentials.addresses if context and context.lab_directory else ()


def uplink_status(lab_directory: Path, *, update_ports: bool) -> UplinkStatus:
    """Blocking. Raises Unavailable."""
    return _ask_uplink(lab_directory, UPDATE_PORTS if update_ports else b"\n")


def _ask_uplink(lab_directory: Path, request: bytes) -> UplinkStatus:
    try:
        with unix_socket() as connection, connection.makefile("rb") as reply:
            connection.settimeout(_STATUS_SECONDS)
            connection.connect(str(lab_directory / STATUS_SOCKET))
            connection.sendall(request)
            return msgspec.json.decode(reply.read(), type=UplinkStatus)
    except (OSError, msgspec.DecodeError) as error:
        restart = lab_command("up", lab_directory, "--uplink")
        raise Unavailable(
            f"the lab is stopped, or its uplink does not answer: {error}", remedy=f"`{restart}` starts it."
        ) from error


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


def refuse_joining_lab(paths: NodePaths, managers: Iterable[str], *, own_addresses: Iterable[str]) -> None:
    """Raise FailedPrecondition for a `join` that was meant for a lab's host, and would make this machine a node."""
    is_for_lab = all(manager.startswith(_HOST_ADDRESS_PREFIX) for manager in managers)
    is_on_that_network = any(address.startswith(_HOST_ADDRESS_PREFIX) for address in own_addresses)
    if paths.root != Path("/") or not is_for_lab or is_on_that_network:
        return

    labs = [*lab_directories(user_labs(os.environ.get("SUDO_USER", ""))), *lab_directories(LABS)]
    if labs:
        raise FailedPrecondition(
            f"the manager's address belongs to lab {labs[0].name}, which only its own hosts can join",
            remedy=f"`{lab_command('add', labs[0], '--no-join')}` starts a host, and prints the command that joins it. "
            "If you mean a real manager with that address, give its host name.",
        )
