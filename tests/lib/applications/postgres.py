"""Real PostgreSQL for lab tests: its image, and a client that records which rows the server acknowledged."""

import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from lib.images.debian_image import ImageRecipe
from lib.labs.cluster import Cluster
from lib.util.threads import in_background

_VERSION = max((int(server.parts[-3]) for server in Path("/usr/lib/postgresql").glob("*/bin/postgres")), default=0)
"""Each Debian release has another one. `make test` imports this module where there is none."""
BIN = f"/usr/lib/postgresql/{_VERSION}/bin"
DATA = "/data"
PORT = 5432

# PostgreSQL's own lock file holds a pid, which means nothing in another container. The flock only records a second
# server, and does not stop it: that is the cluster's job.
_ENTRY = f"""#!/bin/sh
set -e
exec 9>> {DATA}/lock
flock -n 9 || echo "$(hostname)" >> {DATA}/overlaps
if [ ! -d "$PGDATA" ]; then
  initdb --no-sync --auth=trust --no-locale > /dev/null
  echo 'host all all all trust' >> "$PGDATA/pg_hba.conf"
  echo 'create table rows (id int primary key)' | postgres --single postgres > /dev/null
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c shared_buffers=16MB -c jit=off
"""

POSTGRES = ImageRecipe(
    packages=(f"postgresql-{_VERSION}", f"postgresql-client-{_VERSION}"),
    paths=("/usr/bin/flock",),
    exclude=("*/bitcode/*", "*/llvmjit*"),
    files=(("/entry.sh", _ENTRY),),
    user="postgres",
    directories=(DATA,),
    command=("/entry.sh",),
    env=(f"PATH={BIN}:/usr/bin:/bin", f"PGDATA={DATA}/pg", "TZ=UTC0"),
    stop_signal="SIGINT",
)


class RowWriter:
    """Inserts numbered rows from a lab host through the published port, one transaction each."""

    def __init__(self, cluster: Cluster, host: str, port: int = PORT) -> None:
        self._port = port
        self._cluster = cluster
        self._host = cluster.lab.host(host)
        self._rows = count(1)
        self.acknowledged: list[int] = []

    @contextmanager
    def writing(self, on_acknowledged: Callable[[], object] = lambda: None) -> Iterator[None]:
        with in_background(lambda stop: self._write(stop, on_acknowledged)):
            yield

    def wait_for_rows(self, after: str, rows: int = 10) -> None:
        goal = len(self.acknowledged) + rows
        self._cluster.until(lambda: len(self.acknowledged) >= goal, f"{rows} more rows after {after}", 90)

    def is_ready(self) -> bool:
        return self._psql("select 1").returncode == 0

    def stored(self) -> set[int]:
        done = self._psql("select id from rows")
        assert done.returncode == 0, done.stderr
        return set(map(int, done.stdout.split()))

    def _write(self, stop: threading.Event, on_acknowledged: Callable[[], object]) -> None:
        for row in self._rows:
            try:
                is_acknowledged = self._psql(f"insert into rows values ({row})").returncode == 0
            except subprocess.TimeoutExpired:
                is_acknowledged = False  # its server was cut off, and may or may not have stored the row
            if is_acknowledged:
                self.acknowledged.append(row)
                on_acknowledged()
            if stop.wait(0 if is_acknowledged else 0.1):
                return

    def _psql(self, statement: str) -> subprocess.CompletedProcess[str]:
        server = f"host={self._host.address} port={self._port} user=postgres connect_timeout=2"
        return self._host.run(f"{BIN}/psql", "-XAtq", server, "-c", statement, check=False, timeout_seconds=5)
