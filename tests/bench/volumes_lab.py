"""The lab of the volume benchmark: one PostgreSQL for each driver, whose service and volume are named after it."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from lib.applications.postgres import BIN, DATA, PORT, POSTGRES
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.volumes.volume_lab import volumes_api

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.v1 import volumes_pb2

TIMEOUT_SECONDS = 900.0
PORTS = {"cluster": PORT, "local": PORT + 1}
WORKERS = ("w1", "w2")
SPARE_HOSTS = ("w3", "w4")
RUNTIME = "var/lib/pyswarm/runtime"


@dataclass(frozen=True)
class Comparison:
    """Each sample is a pair of our figure and the peer's. `at_most` or `at_least` is the goal for their ratio."""

    name: str
    peer: str
    samples: Sequence[tuple[float, float]]
    at_most: float | None = None
    at_least: float | None = None
    unit: str = "s"


class VolumeBench:
    """Clients run on m1, and the data is on WORKERS."""

    def __init__(self, cluster: Cluster, *, scale: int, rounds: int) -> None:
        self.cluster, self.lab, self.scale, self.rounds = cluster, cluster.lab, scale, rounds
        self.folder = self.lab.directory
        self.key_file = self.folder / "key"
        for spare in self.lab.hosts.keys() & SPARE_HOSTS:
            self.pyswarm("leave", on=spare)
        self.pyswarm("node", "update", "--availability", "pause", "m1")
        self.image = push_to_lab(self.lab, debian_image(POSTGRES), "postgres:1")
        for driver in PORTS:
            self.create_database(driver, driver=driver)
        self.wait_for_databases()
        with ThreadPoolExecutor() as threads:
            list(threads.map(self._fill, PORTS))

    def _fill(self, database: str) -> None:
        self.client("pgbench", database, "--initialize", "--quiet", f"--scale={self.scale}")
        self.client("psql", database, "-c", "checkpoint")

    @cached_property
    def target(self) -> Path:
        """Created on first use, because the leader's own backups would disturb other measurements."""
        self.pyswarm("volume", "target", "create", "--key-file", str(self.key_file), "t", str(self.folder / "store"))
        return self.folder / "store"

    def pyswarm(self, *arguments: str, on: str = "m1") -> str:
        return self.cluster.pyswarm(*arguments, on=on, timeout_seconds=TIMEOUT_SECONDS)

    def create_database(self, name: str, *, driver: str, on: str = "m1") -> None:
        options = ("--name", name, "--restart-delay=1s", "--update-monitor=1s", f"--publish={PORTS[name]}:{PORT}")
        mount = f"--mount=source={name},target={DATA},volume-driver={driver}"
        # A default backup would run during the measurements, and before the one that is timed as the first.
        self.pyswarm("service", "create", "-d", *options, mount, "--label=com.pyswarm.backup=off", self.image, on=on)

    def wait_for_databases(self, on: str = "m1") -> None:
        def answer() -> bool:
            return all(self.client("psql", name, "-c", "select 1", on=on) for name in PORTS)

        try:
            self.cluster.until(answer, "PostgreSQL to answer", 90)
        except TimeoutError as error:
            for name in PORTS:
                error.add_note(self.lab.host(on).run("pyswarm", "why", name, check=False).stdout)
            raise

    def client(self, program: str, database: str, *options: str, on: str = "m1") -> str:
        host = self.lab.host(on)
        server = ("-h", host.address, "-p", str(PORTS[database]), "-U", "postgres")
        return host.run(f"{BIN}/{program}", *server, *options, "postgres", timeout_seconds=TIMEOUT_SECONDS).stdout

    def change_data(self, database: str) -> None:
        """From the default scale on, write what 10 s at 100 transactions a second do, as far as the table files."""
        self.client("pgbench", database, "--no-vacuum", f"--transactions={100 * min(self.scale, 10)}")
        self.client("psql", database, "-c", "checkpoint")

    def hosts(self, service: str) -> tuple[LabHost, LabHost]:
        """Return the worker that runs the service, and the other one."""
        self.cluster.until(lambda: len(self.cluster.running(service)) == 1, f"{service} to run", 90)
        current = self.cluster.running(service)[0].host
        (other,) = set(WORKERS) - {current}
        return self.lab.host(current), self.lab.host(other)

    def record(self, volume: str) -> volumes_pb2.ManagedVolume:
        with volumes_api(self.cluster, "m1") as api:
            return api.ListManagedVolumes(volumes_pb2.ListManagedVolumesRequest(name=volume), timeout=20).volumes[0]

    def data_directory(self, volume: str, *, copy_name: str = "") -> Path:
        """Return the path on the volume's node, or that of its restored copy. A pool is mounted only there."""
        host, _ = self.hosts(volume)
        if volume == "local":
            return host.state / RUNTIME / "volumes" / (copy_name or volume) / "_data"
        record = self.record(copy_name or volume)
        return pool_of(host) / "volumes" / record.id / "copies" / record.cluster.copy_id

    def megabytes(self) -> int:
        return round(sum(file.stat().st_size for file in self.data_directory("local").rglob("*")) / 1e6)


def scale_for(megabytes: int) -> int:
    """A unit of pgbench's scale takes 15.7 MB, and 13 MB of log until that has 1 GiB. An empty database takes 40 MB."""
    return round(max((megabytes - 40) / 28.7, (megabytes - 1100) / 15.7))


def pool_of(host: LabHost) -> Path:
    return host.state / RUNTIME / "pool"


def seconds_of(action: Callable[..., object], *arguments: object) -> float:
    began = time.monotonic()
    action(*arguments)
    return time.monotonic() - began
