"""A lab service with two real databases, PostgreSQL and SQLite, each in a volume of its own."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import grpc
from lib.applications.postgres import BIN, DATA, PORT, POSTGRES, RowWriter
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster

from pyswarm.proto.model.volumes import OperationPhase
from pyswarm.proto.v1 import volumes_pb2, volumes_pb2_grpc

SQLITE_DATA = "/sqlite"
SQLITE_PORT = 8080
_OPTIONS = "-bail -cmd '.timeout 3000' -cmd '.output /dev/null' -cmd 'pragma mmap_size=67108864' -cmd .output"
_SQLITE = f"sqlite3 {_OPTIONS} {SQLITE_DATA}/db"

# The first connection stays open, so that the rows are in the write-ahead log when the container is killed.
_START = f"""#!/bin/sh
set -e
{_SQLITE} 'pragma journal_mode=wal; create table if not exists rows (id integer primary key)'
(echo 'select count(*) from rows;'; sleep 100000) | {_SQLITE} &
httpd -p {SQLITE_PORT} -h /www
exec /entry.sh
"""

_QUERY = f"""#!/bin/sh
if rows=$({_SQLITE} "$(head -c "$CONTENT_LENGTH")"); then printf '\\r\\nok\\n%s\\n' "$rows"; fi
"""

DATABASES = replace(
    POSTGRES,
    packages=(*POSTGRES.packages, "sqlite3"),
    files=(*POSTGRES.files, ("/start.sh", _START), ("/www/cgi-bin/query", _QUERY)),
    directories=(DATA, SQLITE_DATA),
    command=("/start.sh",),
)


class SqliteRowWriter(RowWriter):
    def _psql(self, statement: str) -> subprocess.CompletedProcess[str]:
        url = f"http://{self._host.address}:{SQLITE_PORT}/cgi-bin/query"
        done = self._host.run("curl", "-sm4", "--noproxy", "*", "-d", statement, url, check=False, timeout_seconds=5)
        status, _, rows = done.stdout.partition("\n")
        return subprocess.CompletedProcess(done.args, int(status != "ok"), rows, done.stderr)

    def integrity(self) -> str:
        return self._psql("pragma integrity_check").stdout.strip()


def mount_flags(flag: str, driver: str, *volume_options: str) -> list[str]:
    options = "".join(f",volume-opt={option}" for option in volume_options)
    options += "" if driver == "local" else f",volume-driver={driver}"
    return [flag, f"source=pg,target={DATA}{options}", flag, f"source=lite,target={SQLITE_DATA}{options}"]


class Databases:
    """The service `db` with the volumes `pg` and `lite`. Its clients run on the host `client`."""

    def __init__(
        self, cluster: Cluster, client: str, *options: str, driver: str = "local", volume_options: Sequence[str] = ()
    ) -> None:
        self.cluster = cluster
        self._client = cluster.lab.host(client)
        self.postgres, self.sqlite = RowWriter(cluster, client), SqliteRowWriter(cluster, client)
        image = push_to_lab(cluster.lab, debian_image(DATABASES), "databases:1")
        cluster.pyswarm(
            *("service", "create", "-d", "--name", "db", "--restart-delay", "1s", "--update-monitor", "1s"),
            *("--publish", f"{PORT}:{PORT}", "--publish", f"{SQLITE_PORT}:{SQLITE_PORT}"),
            *mount_flags("--mount", driver, *volume_options),
            *(*options, image),
        )

    @contextmanager
    def writing(self) -> Iterator[None]:
        with self.postgres.writing(), self.sqlite.writing():
            self.wait_for_rows("the start")
            yield

    def mount(self, postgres_volume: str, sqlite_volume: str) -> None:
        """Restart the databases on other cluster volumes."""
        mounts = ((postgres_volume, DATA), (sqlite_volume, SQLITE_DATA))
        flags = [f"--mount-add=type=cluster,source={source},target={target}" for source, target in mounts]
        self.cluster.pyswarm("service", "update", *flags, "db", timeout_seconds=120)

    def wait_for_rows(self, after: str) -> None:
        self.postgres.wait_for_rows(after, rows=3)
        self.sqlite.wait_for_rows(after, rows=3)

    def node(self) -> str:
        self.cluster.until(lambda: len(self.cluster.running("db")) == 1, "the databases to run", 90)
        return self.cluster.running("db")[0].host

    def directory(self, host: str, volume: str) -> Path:
        return self.cluster.lab.host(host).state / "var/lib/pyswarm/runtime/volumes" / volume / "_data"

    def acknowledged(self) -> tuple[set[int], set[int]]:
        return set(self.postgres.acknowledged), set(self.sqlite.acknowledged)

    def restore_and_check(self, *id: str, rows: tuple[set[int], set[int]]) -> None:
        """Restore `pg`, and assert that one restart takes both databases back to before their last rows."""
        tasks = set(self.cluster.pyswarm("service", "ps", "-q", "db").split())
        assert "lite, from" in self.cluster.refused("volume", "restore", "pg", *id, on="m1")
        self.cluster.pyswarm("volume", "restore", "--yes", "pg", *id, timeout_seconds=120)
        self.check(rows)
        for database in (self.postgres, self.sqlite):
            assert max(database.acknowledged) not in database.stored()
        assert len(set(self.cluster.pyswarm("service", "ps", "-q", "db").split()) - tasks) == 1

    def check(self, acknowledged: tuple[set[int], set[int]]) -> None:
        """Assert that both databases have these rows, and pass their own checks."""
        self.cluster.until(lambda: self.postgres.is_ready() and self.sqlite.is_ready(), "the databases to answer", 90)
        assert acknowledged[0] - self.postgres.stored() == set()
        assert acknowledged[1] - self.sqlite.stored() == set()
        assert self.sqlite.integrity() == "ok"
        server = ("-h", self._client.address, "-p", str(PORT), "-U", "postgres")
        self._client.run(f"{BIN}/pg_amcheck", *server, "--install-missing", "--heapallindexed", "postgres")
        files = self.cluster.pyswarm("service", "exec", "db", "ls", DATA).split()
        assert files
        assert "overlaps" not in files, "two servers had the files at once"


@contextmanager
def volumes_api(cluster: Cluster, manager: str) -> Iterator[volumes_pb2_grpc.VolumesStub]:
    """For tests that must act within a phase: a command takes longer than most phases do."""
    with grpc.insecure_channel(f"unix:{cluster.lab.host(manager).manager_socket}") as channel:
        yield volumes_pb2_grpc.VolumesStub(channel)


def cluster_status(cluster: Cluster, volume: str) -> volumes_pb2.ClusterVolumeStatus:
    """Return an empty status if there is no such cluster volume."""
    with volumes_api(cluster, "m1") as api:
        response = api.ListManagedVolumes(volumes_pb2.ListManagedVolumesRequest(name=volume), timeout=20)
    return next(iter(response.cluster_status), volumes_pb2.ClusterVolumeStatus())


def wait_for_standby(cluster: Cluster, volume: str) -> None:
    """Wait until, by the age that the managers show, the standby has everything that was written before this call."""
    called_at = time.monotonic()

    def has_caught_up() -> bool:
        elapsed, status = time.monotonic() - called_at, cluster_status(cluster, volume)
        return status.HasField("standby_age_seconds") and status.standby_age_seconds < elapsed

    cluster.until(has_caught_up, f"the standby of {volume} to catch up", 90)


def wait_for_phase(api: volumes_pb2_grpc.VolumesStub, operation_id: str, phase: OperationPhase) -> OperationPhase:
    """Return the operation's phase as soon as it is `phase` or a later one."""
    deadline = time.monotonic() + 120
    request = volumes_pb2.VolumeOperationId(id=operation_id)
    while (current := OperationPhase(api.GetVolumeOperation(request, timeout=20).phase)) < phase:
        assert time.monotonic() < deadline, f"the operation is still {current.name}"
    return current
