"""Count the network round trips of commands that reach a manager through a context, TCP and TLS included.

The manager runs in this process, behind a TCP relay on loopback. The relay counts the longest chain of exchanges
in which each was sent after the reply to the one before had arrived. A slow process can only raise that count, so the
lowest of all runs is reported. The context has a valid certificate. `cli.py` includes this measurement.
"""

import asyncio
import os
import subprocess
import tempfile
import time
from contextlib import closing, suppress
from unittest import mock

from lib.managers.user_cluster import UserCluster, user_cluster
from lib.specs.builders import a_service_spec

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.contexts.credentials import Credentials
from pyswarm.cli.contexts.store import ContextConfig, create_context, load_context
from pyswarm.cli.settings import SelectedContext
from pyswarm.proto.model.users import UserRole

AIM = 4
DELAY_MS = 50.0
COMMANDS = {"service ls": True, "node ls": True, "service ps web": False}
"""Whether each command has the aim. `ps` is missing because it acts only on the local machine."""


class DelayingRelay:
    """Adds `round_trip_seconds` to each exchange of one client, and once more for each TCP handshake."""

    def __init__(self, target: str, round_trip_seconds: float) -> None:
        self._host, _, self._port = target.rpartition(":")
        self._round_trip_seconds = round_trip_seconds
        self.round_trips = 0
        """The number of the last round trip whose reply has reached the client."""
        self._at_server = 0
        """The number of the last round trip whose request has reached the server."""

    def reset(self) -> None:
        self.round_trips = self._at_server = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(self._round_trip_seconds)
        self.round_trips += 1
        server_reader, server_writer = await asyncio.open_connection(self._host, self._port)
        await asyncio.gather(
            self._copy(reader, server_writer, is_request=True), self._copy(server_reader, writer, is_request=False)
        )

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_request: bool) -> None:
        def deliver(chunk: bytes, number: int) -> None:
            if writer.is_closing():
                return
            writer.write(chunk)
            if is_request:
                self._at_server = max(self._at_server, number)
            else:
                self.round_trips = max(self.round_trips, number)

        with closing(writer), suppress(ConnectionError):
            while chunk := await reader.read(1 << 16):
                number = self.round_trips + 1 if is_request else self._at_server
                asyncio.get_running_loop().call_later(self._round_trip_seconds / 2, deliver, chunk, number)


def measure(pyswarm: str, *, rounds: int = 5, delay_ms: float = DELAY_MS) -> dict[str, float]:
    """Print a table, and return the round trips of each command."""
    figures = {}
    with (
        tempfile.TemporaryDirectory() as directory,
        mock.patch.dict(os.environ, PYSWARM_CONFIG=directory),
        user_cluster(managers=1) as cluster,
    ):
        cluster.as_root(lambda channel: ControlClient(channel).create_service(a_service_spec("web")))
        relay = DelayingRelay(cluster.leader.address, delay_ms / 1000)
        listener = cluster.do(asyncio.start_server(relay.serve, "127.0.0.1", 0))
        _create_context(cluster, f"127.0.0.1:{listener.sockets[0].getsockname()[1]}")
        print(f"{f'context, {delay_ms:g} ms of delay':<28} {'ms':>8} {'round trips':>12}")
        for line, has_aim in COMMANDS.items():
            runs = [_run([pyswarm, "--context", "bench", *line.split()], relay) for _ in range(rounds)]
            milliseconds, count = map(min, zip(*runs, strict=True))
            verdict = f"{'meets' if count <= AIM else 'misses'} the aim of {AIM}" if has_aim else ""
            print(f"{line:<28} {milliseconds:>8.1f} {count:>12}  {verdict}".rstrip(), flush=True)
            figures[f"{'_'.join(line.split()[:2])}_round_trips"] = count
    return figures


def _create_context(cluster: UserCluster, address: str) -> None:
    certificates = cluster.add_user("bench", UserRole.VIEWER).certificates
    credentials = Credentials(
        key_pem=certificates.key.decode(), roots_pem=certificates.root.decode(), addresses=(address,)
    )
    context = create_context("bench", ContextConfig(credentials=credentials))
    context.learn(certificate_pem=certificates.certificate.decode())


def _run(command: list[str], relay: DelayingRelay) -> tuple[float, int]:
    """Return the milliseconds from spawn to exit, and the round trips."""
    # The previous run has learned the manager's own address, which would bypass the relay.
    load_context(SelectedContext("bench")).learn(managers=())
    relay.reset()
    began = time.monotonic()
    subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=60)
    return 1000 * (time.monotonic() - began), relay.round_trips
