"""PostgreSQL clients outside the virtual machines, which record the rows that the server acknowledged."""

import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import count

from lib.applications.postgres import BIN, PORT
from lib.vm.vm_node import WAIT_SECONDS, until

_TIMEOUTS = "connect_timeout=10 keepalives_idle=2 keepalives_interval=2 keepalives_count=60"
"""A statement waits out a partition, so that a late acknowledgement is recorded too."""
_PAUSE_SECONDS = 1.0


class PostgresClient:
    """Inserts over one connection: on an emulated processor, connecting takes far longer than a commit."""

    def __init__(self, port: int, *, host: str = "127.0.0.1", launcher: Sequence[str] = ()) -> None:
        """`launcher` is a command that executes the client programs, such as `nsenter`."""
        self._server, self._launcher = f"host={host} port={port} user=postgres dbname=postgres {_TIMEOUTS}", launcher
        self._psql = self.command("psql", "-XAtq", "-v", "ON_ERROR_STOP=1")
        self._rows = count(1)
        self.acknowledged: list[int] = []

    def command(self, program: str, *options: str) -> list[str]:
        """Return the command line of one of PostgreSQL's clients for this server."""
        return [*self._launcher, f"{BIN}/{program}", *options, self._server]

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Insert rows until the block ends or a statement fails. Never reconnects."""
        with self.connect() as psql:
            thread = threading.Thread(target=self._insert_rows, args=(psql,))
            thread.start()
            try:
                self.wait_for_rows()
                yield
            finally:
                psql.kill()
                thread.join()

    def wait_for_rows(self, rows: int = 50) -> None:
        goal = len(self.acknowledged) + rows
        until(f"{rows} more acknowledged rows", lambda: len(self.acknowledged) >= goal)

    def check(self) -> None:
        """Wait for the server, then assert that it has every acknowledged row and passes pg_amcheck."""
        self.check_rows(set(self.acknowledged))
        self.amcheck()

    def check_rows(self, acknowledged: set[int]) -> None:
        stored = until("PostgreSQL answers", lambda: self.query("select 0 union all select id from rows").stdout)
        missing = acknowledged - set(map(int, stored.split()))
        assert not missing, f"{len(missing)} of {len(acknowledged)} acknowledged rows are missing"

    def amcheck(self) -> None:
        amcheck = self.command("pg_amcheck", "--install-missing", "--heapallindexed", "--schema=public")
        subprocess.run(amcheck, check=True, timeout=WAIT_SECONDS)

    def query(self, statement: str) -> subprocess.CompletedProcess[str]:
        command = (*self._psql, "-c", statement)
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)

    def connect(self, *, stderr: int | None = None) -> subprocess.Popen[bytes]:
        return subprocess.Popen(self._psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, bufsize=0)

    def _insert_rows(self, psql: subprocess.Popen[bytes]) -> None:
        while _insert(psql, row := next(self._rows)):
            self.acknowledged.append(row)


class ClientOfAllNodes:
    """Keeps trying to insert rows on every node, so it also records what a deposed primary acknowledges."""

    def __init__(self, addresses: Mapping[str, str], launcher: Sequence[str]) -> None:
        self.nodes = {name: PostgresClient(PORT, host=host, launcher=launcher) for name, host in addresses.items()}
        self.full_speed = threading.Event()
        """While it is clear, the client pauses after each row, which leaves the processor to a recovery."""
        self._rows = count(1)
        self._connections: dict[str, subprocess.Popen[bytes]] = {}

    def acknowledged(self) -> set[int]:
        return {row for client in self.nodes.values() for row in list(client.acknowledged)}

    @contextmanager
    def writing(self) -> Iterator[None]:
        stop = threading.Event()
        threads = [threading.Thread(target=self._write, args=(node, stop)) for node in self.nodes]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            while any(thread.is_alive() for thread in threads):
                for psql in list(self._connections.values()):
                    psql.kill()
                time.sleep(0.1)

    def _write(self, node: str, stop: threading.Event) -> None:
        client = self.nodes[node]
        while not stop.wait(_PAUSE_SECONDS):
            with client.connect(stderr=subprocess.DEVNULL) as psql:
                self._connections[node] = psql
                while _insert(psql, row := next(self._rows)):
                    client.acknowledged.append(row)
                    self.full_speed.wait(_PAUSE_SECONDS)


def _insert(psql: subprocess.Popen[bytes], row: int) -> bool:
    """Return whether the server has acknowledged the row."""
    assert psql.stdin is not None
    assert psql.stdout is not None
    with suppress(BrokenPipeError):
        psql.stdin.write(b"insert into rows values (%d);\n\\echo committed\n" % row)
    return psql.stdout.readline() == b"committed\n"
