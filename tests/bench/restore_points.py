"""Benchmark restore points of PostgreSQL under 100 transactions a second, beside stopping it and `cp -a`.

    python tests/bench/restore_points.py [--megabytes 100,5000] [--rounds 3] [--drivers local,cluster]

    pause    for how long a point freezes the database
    added    how long a release waits for its point
    upgrade  how much longer a release takes that changes the database's image, which copies it twice
    peer     from stopping the database, through `cp -a` and `sync`, until it answers again

Prints a table, and as its last line one JSON object. A missed aim is marked. Needs root, and a disk with eight times
the largest size.
"""

import argparse
import json
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

import grpc
from lib.applications.postgres import BIN, DATA, PORT, POSTGRES
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from volumes_lab import RUNTIME, TIMEOUT_SECONDS, pool_of, scale_for, seconds_of

from pyswarm.common.specs.storage.restore_points import POINT_LABEL
from pyswarm.proto.v1 import releases_pb2, releases_pb2_grpc

PAUSE_SHARE_MAX = 0.1
"""Of the peer's time, from 5 GB on."""
ADDED_SECONDS_MAX = 1.0
"""Up to 100 MB."""


class Database:
    """The stack `bench`, on a lab of one node."""

    def __init__(self, cluster: Cluster, driver: str) -> None:
        self._cluster, self._host, self._driver = cluster, cluster.lab.host("m1"), driver
        recipes = [replace(POSTGRES, env=(*POSTGRES.env, f"VERSION={version}")) for version in (0, 1)]
        self._images = [push_to_lab(cluster.lab, debian_image(r), f"postgres:{n}") for n, r in enumerate(recipes)]
        self._migrations, self._migration = count(1), 0
        self.deploy()

    def deploy(
        self, *, migrates: bool = False, upgrades: bool = False, limit: str = "1t"
    ) -> releases_pb2.ReleaseStatus:
        self._migration = next(self._migrations) if migrates else self._migration
        if upgrades:
            self._images.reverse()
        database = {
            "image": self._images[0],
            "ports": [f"{PORT}:{PORT}"],
            "volumes": [f"data:{DATA}"],
            "stop_grace_period": "10m",
            "deploy": {"labels": {POINT_LABEL: limit}, "update_config": {"monitor": "1s"}},
        }
        step = {
            "image": min(self._images),
            "command": ["echo", str(self._migration)],
            "deploy": {"mode": "replicated-job"},
        }
        file = self._cluster.lab.directory / "stack.yaml"
        volumes = {"data": {"driver": self._driver}}
        file.write_text(json.dumps({"services": {"db": database, "migrate": step}, "volumes": volumes}))
        self._pyswarm("stack", "deploy", "--detach=false", "-c", str(file), "bench")
        self._wait()

        with grpc.insecure_channel(f"unix:{self._host.manager_socket}") as channel:
            request = releases_pb2.ListReleasesRequest(stack="bench")
            status: releases_pb2.ReleaseStatus = (
                releases_pb2_grpc.ReleasesStub(channel).ListReleases(request).releases[-1]
            )
        omissions = [volume.omission for volume in status.point.volumes if volume.omission and limit != "off"]
        assert not omissions, omissions
        return status

    def fill(self, megabytes: int) -> None:
        self._run("pgbench", "--initialize", "--quiet", f"--scale={max(1, scale_for(megabytes))}")
        self._run("psql", "-c", "checkpoint")

    @contextmanager
    def under_load(self) -> Iterator[None]:
        self._run("pgbench", "--no-vacuum", "--rate=100", "--time=2")
        with self._host.popen(*self._command("pgbench", "--no-vacuum", "--rate=100", "--time=86400")) as load:
            try:
                yield
            finally:
                stop = "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'pgbench'"
                self._host.run(*self._command("psql", "-c", stop), check=False)  # a restart has ended it already
                load.communicate(timeout=TIMEOUT_SECONDS)

    def stop_and_copy(self) -> None:
        self._pyswarm("service", "scale", "--detach", "bench_db=0")
        copy = 'while [ -e "$0/pg/postmaster.pid" ]; do sleep 0.01; done; cp -a "$0" "$1" && sync -f "$1"'
        self._host.run("sh", "-c", copy, str(self._directory()), str(self._peer_copy), timeout_seconds=TIMEOUT_SECONDS)
        self._pyswarm("service", "scale", "--detach", "bench_db=1")
        self._wait()

    def remove_peer_copy(self) -> None:
        shutil.rmtree(self._peer_copy)

    @property
    def _peer_copy(self) -> Path:
        return self._cluster.lab.directory / "peer-copy"

    def _directory(self) -> Path:
        if self._driver == "local":
            return self._host.state / RUNTIME / "volumes/bench_data/_data"
        return Path(self._host.run("sh", "-c", f"echo {pool_of(self._host)}/volumes/*/copies/*").stdout.strip())

    def _wait(self) -> None:
        def answers() -> bool:
            return self._host.run(*self._command("psql", "-c", "select 1"), check=False).returncode == 0

        self._cluster.until(answers, "PostgreSQL to answer", TIMEOUT_SECONDS)

    def _pyswarm(self, *arguments: str) -> None:
        self._cluster.pyswarm(*arguments, timeout_seconds=TIMEOUT_SECONDS)

    def _run(self, program: str, *options: str) -> None:
        self._host.run(*self._command(program, *options), timeout_seconds=TIMEOUT_SECONDS)

    def _command(self, program: str, *options: str) -> tuple[str, ...]:
        return f"{BIN}/{program}", "-h", self._host.address, "-p", str(PORT), "-U", "postgres", *options, "postgres"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", default="100,5000", help="the sizes of the database, with its log (100,5000)")
    parser.add_argument("--drivers", default="local,cluster", help="of the volume (local,cluster)")
    parser.add_argument("--rounds", type=int, default=3, help="the median counts (3)")
    options = parser.parse_args()
    if os.geteuid() != 0:
        raise SystemExit("restore_points: needs root: the lab makes namespaces, mounts and cgroups")

    figures: dict[str, float] = {}
    for megabytes in map(int, options.megabytes.split(",")):
        for driver in options.drivers.split(","):
            with formed_lab(managers=1, workers=0) as lab:
                database = Database(Cluster(lab), driver)
                database.fill(megabytes)
                rounds = [measure(database) for _ in range(options.rounds)]
            seconds = {name: round(median(each[name] for each in rounds), 3) for name in rounds[0]}
            report(driver, megabytes, seconds)
            figures |= {f"{driver}_{megabytes}_{name}_seconds": value for name, value in seconds.items()}
    print(json.dumps(figures))


def measure(database: Database) -> dict[str, float]:
    with database.under_load():
        migration = database.deploy(migrates=True)
    upgrades = []
    for limit in ("1t", "off"):
        with database.under_load():
            status = database.deploy(upgrades=True, limit=limit)
        upgrades.append(status.finished_at - status.submitted_at)
    with database.under_load():
        peer_seconds = seconds_of(database.stop_and_copy)
    database.remove_peer_copy()
    return {
        "pause": migration.point.pause_seconds,
        "added": migration.point.taken_at - migration.submitted_at,
        "upgrade": upgrades[0] - upgrades[1],
        "peer": peer_seconds,
    }


def report(driver: str, megabytes: int, seconds: dict[str, float]) -> None:
    aim = ""
    if megabytes >= 5000:
        share = seconds["pause"] / seconds["peer"]
        aim = f"pause/peer {share:.3f} <= {PAUSE_SHARE_MAX} {'met' if share <= PAUSE_SHARE_MAX else 'MISSED'}"
    elif megabytes <= 100:
        aim = f"added < {ADDED_SECONDS_MAX:g} s {'met' if seconds['added'] < ADDED_SECONDS_MAX else 'MISSED'}"
    columns = "".join(f"{name} {value:7.3f} s   " for name, value in seconds.items())
    print(f"{driver:<8}{megabytes:>6} MB   {columns}{aim}", flush=True)


if __name__ == "__main__":
    main()
