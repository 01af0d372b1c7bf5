"""The process of a lab's uplink: `python -m pyswarm.deploy.lab.uplink.daemon LAB_DIRECTORY`.

It follows the cluster's published ports through a manager's unix socket, and exits when the lab's switch does.
"""

import asyncio
import errno
import os
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing, nullcontext, suppress
from pathlib import Path
from typing import Final

import msgspec

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.contexts.labs import STATUS_SOCKET, UPDATE_PORTS, UplinkStatus
from pyswarm.cli.transport.channel import accepts_connections, open_local_channel
from pyswarm.common.log import get_logger
from pyswarm.common.node.offline import offline_reason
from pyswarm.common.timeouts import repair_timeouts
from pyswarm.common.values.resolv_conf import parse_nameservers
from pyswarm.deploy.lab.lab import API_PORT, Lab, LabNotFound
from pyswarm.deploy.lab.uplink.lab_network import run_in_network
from pyswarm.deploy.lab.uplink.outbound import outbound_network
from pyswarm.deploy.lab.uplink.ports import Port, Target, published_ports
from pyswarm.deploy.lab.uplink.record import UplinkRecord, machines_file
from pyswarm.deploy.lab.uplink.relay import PortRelay
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.states import PublishMode

log = get_logger(__name__)

_READ_SECONDS: Final = 5.0
_WATCH_SECONDS: Final = 3.0
"""A manager that is cut off reports no change, so the ports are read again after this time."""
_PAUSE_SECONDS: Final = 0.2


class PortForwarder:
    """Keeps a relay open for the managers' API and for each published port."""

    def __init__(self, lab: Lab, api_port: int, tasks: asyncio.TaskGroup) -> None:
        self._closed_ports: dict[Port, str] = {}
        self._lab = lab
        self._tasks = tasks
        self._relays: dict[Port, PortRelay] = {}
        self._update_lock = asyncio.Lock()
        self._manager_order = list(lab.hosts)
        for offset in (0, 1):
            # Any host may have been promoted. A worker refuses the connection at once.
            targets = [Target(host, API_PORT + offset) for host in lab.hosts]
            PortRelay(Port(api_port + offset), self._dial, tasks).set_targets(targets)

    async def run(self) -> None:
        """Return once the lab is down."""
        with suppress(LabNotFound):
            while self._lab.switch.is_running:
                await self._on_any_manager(self._update_and_wait)
                await asyncio.sleep(_PAUSE_SECONDS)

    async def update_now(self) -> None:
        """Also try the busy ports again. Doing that unasked would take a port from a program while it restarts."""
        await self._on_any_manager(lambda client: self._update(client, retries_busy=True))

    def status(self, outage: str) -> UplinkStatus:
        closed_ports = {str(port): reason for port, reason in sorted(self._closed_ports.items())}
        return UplinkStatus(tuple(map(str, sorted(self._relays))), closed_ports, outage)

    async def _on_any_manager(self, action: Callable[[ControlClient], Awaitable[None]]) -> None:
        """Do nothing if no manager answers: the ports then stay as they are."""
        self._lab = Lab.load(self._lab.plan.name, labs=self._lab.directory.parent)  # a reboot changes a host's pid
        for host in filter(None, map(self._lab.hosts.get, list(self._manager_order))):
            try:
                if host.is_running and accepts_connections(host.manager_socket):
                    async with open_local_channel(host.manager_socket) as channel:
                        return await action(ControlClient(channel))
            except (SwarmError, OSError) as error:
                log.debug("a manager does not answer", host=host.name, reason=str(error))
                self._manager_order.sort(key=host.name.__eq__)
        return None

    async def _update_and_wait(self, client: ControlClient) -> None:
        changes = client.watch(kinds=("node", "service", "task"))
        await asyncio.wait_for(anext(changes, None), _READ_SECONDS)
        await self._update(client)
        with suppress(TimeoutError):
            await asyncio.wait_for(anext(changes, None), _WATCH_SECONDS)

    async def _update(self, client: ControlClient, *, retries_busy: bool = False) -> None:
        async with self._update_lock, asyncio.timeout(_READ_SECONDS):
            services = [row.service for row in await client.services()]
            in_host_mode = [s.id for s in services if any(port.publish_mode is PublishMode.HOST for port in s.ports)]
            tasks = (await client.tasks(service_ids=in_host_mode)).tasks if in_host_mode else ()
            wanted = published_ports(services, tasks, await client.nodes())
            if retries_busy:
                self._closed_ports.clear()
            self._set_ports(wanted)

    def _set_ports(self, wanted: Mapping[Port, Sequence[Target]]) -> None:
        self._closed_ports = {port: reason for port, reason in self._closed_ports.items() if port in wanted}
        for port in self._relays.keys() - wanted.keys():
            self._relays.pop(port).close()
        for port in wanted.keys() - self._relays.keys() - self._closed_ports.keys():
            try:
                self._relays[port] = PortRelay(port, self._dial, self._tasks)
            except OSError as error:
                is_busy = error.errno == errno.EADDRINUSE
                self._closed_ports[port] = "another program uses it" if is_busy else str(error.strerror)
        for port, relay in self._relays.items():
            relay.set_targets(wanted[port])

    async def _dial(self, target: Target, kind: socket.SocketKind) -> socket.socket:
        """Connect from the switch, which does not reach a host that is cut off; to a loopback port, from its host."""
        host = self._lab.hosts.get(target.host)
        origin = host.init if host and target.loopback_address else self._lab.switch.process
        if host is None or origin is None or not host.is_running:
            raise OSError(errno.EHOSTDOWN, f"host {target.host} is down")
        upstream = run_in_network(origin, lambda: socket.socket(type=kind | socket.SOCK_NONBLOCK))
        with ExitStack() as on_failure:
            on_failure.enter_context(upstream)
            address = (target.loopback_address or host.address, target.port)
            await asyncio.get_running_loop().sock_connect(upstream, address)
            on_failure.pop_all()
        return upstream


async def serve(lab: Lab, record: UplinkRecord, slirp: "subprocess.Popen[bytes] | None") -> None:
    """Raises SystemExit after SIGTERM, or once the lab is down."""

    async def send_status(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            if await reader.readline() == UPDATE_PORTS:
                await forwarder.update_now()
            outage = offline_reason(record.environment) if slirp is None else _outage(lab, slirp)
            writer.write(msgspec.json.encode(forwarder.status(outage)))

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit)
    async with asyncio.TaskGroup() as tasks:
        forwarder = PortForwarder(lab, record.api_port, tasks)
        await asyncio.start_unix_server(send_status, lab.directory / STATUS_SOCKET)
        os.chown(lab.directory / STATUS_SOCKET, record.owner.uid, record.owner.gid)
        await forwarder.run()
        sys.exit()


def _outage(lab: Lab, slirp: "subprocess.Popen[bytes]") -> str:
    """Say why the hosts cannot reach the internet, as far as that shows without sending a packet."""
    if slirp.poll() is not None:
        return f"slirp4netns has exited, so the lab reaches nothing outside. See {lab.uplink_files.log}."
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        if probe.connect_ex(("192.0.2.1", 53)) != 0:  # chooses a route, and sends nothing
            return "this machine has no IPv4 route to the internet. Until it has, the lab gets no image from there."
    if not parse_nameservers(machines_file("resolv.conf")):
        return "this machine's /etc/resolv.conf has no name server, so the lab cannot look up a registry."
    return ""


def main(directory: Path) -> None:
    repair_timeouts()
    os.umask(0o077)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    lab = Lab.load(directory.name, labs=directory.parent)
    record = lab.uplink_files.load()
    assert record is not None, "the record is written before this process starts"
    assert lab.switch.process is not None, "the switch starts before this process"
    with nullcontext() if offline_reason(record.environment) else outbound_network(lab.switch.process) as slirp:
        asyncio.run(serve(lab, record, slirp))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
