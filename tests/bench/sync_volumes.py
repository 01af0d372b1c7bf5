"""Benchmark PostgreSQL's commits on a volume with `standby: sync` against a plain cluster volume on the same node.

    python tests/bench/sync_volumes.py [--seconds 15] [--rounds 3]

The two nodes are QEMU guests with emulated processors, so the rates are only indicative. The writes and flushes are
counted at the guests' disks. pgbench runs natively, with its script simple-update: in the default script, all clients
would wait for one row. Prints a table, and as its last line one JSON object. Needs root.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.applications.postgres import PORT
from lib.vm.bridged_machine import BridgedMachine
from lib.vm.postgres_client import PostgresClient
from lib.vm.sync_cluster import VmCluster, vm_cluster

CLIENTS = (1, 8)


class Sample(NamedTuple):
    """All but the rate are for each commit."""

    commits_per_second: float
    primary_writes: float
    primary_kibibytes: float
    primary_flushes: float
    standby_writes: float
    standby_kibibytes: float
    standby_flushes: float


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=15, help="of each run (15)")
    parser.add_argument("--rounds", type=int, default=3, help="of each measurement; the median counts (3)")
    options = parser.parse_args()
    if min(options.seconds, options.rounds) < 1:
        parser.error("--seconds and --rounds must be at least 1")
    if os.geteuid() != 0:
        raise SystemExit("sync_volumes: needs root: the lab makes namespaces, mounts and cgroups")
    with vm_cluster() as cluster:
        cluster.create_database("db", "standby=sync", "limit-bytes=512M")
        print(json.dumps(compare(cluster, seconds=options.seconds, rounds=options.rounds)))


def compare(cluster: VmCluster, *, seconds: int, rounds: int) -> dict[str, float]:
    """Print the medians, and return the ratios of the rates. The two volumes take turns."""
    guests = primary, _ = cluster.wait_until_in_sync("db")
    cluster.create_database("plain", "limit-bytes=512M", port=PORT + 1, on=primary.name)
    databases = {
        name: PostgresClient(port, host=primary.address, launcher=cluster.lab.switch.command())
        for name, port in (("sync", PORT), ("plain", PORT + 1))
    }
    for database in databases.values():
        database.check_rows(set())
        subprocess.run(database.command("pgbench", "--initialize", "--quiet"), check=True, capture_output=True)
        database.query("checkpoint").check_returncode()
        measure(database, guests, clients=max(CLIENTS), seconds=seconds)  # a page's first change logs all of it

    print(f"{'clients':<9}{'volume':<8}", *(f"{field:>20}" for field in Sample._fields), sep="")
    ratios = {}
    for clients in CLIENTS:
        samples: dict[str, list[Sample]] = {name: [] for name in databases}
        for _ in range(rounds):
            for name, database in databases.items():
                samples[name].append(measure(database, guests, clients=clients, seconds=seconds))
        for name, runs in samples.items():
            print(f"{clients:<9}{name:<8}", *(f"{median(each):20.2f}" for each in zip(*runs, strict=True)), sep="")
        pairs = zip(samples["sync"], samples["plain"], strict=True)
        each_round = [round(sync.commits_per_second / plain.commits_per_second, 2) for sync, plain in pairs]
        print(f"{clients:<9}ratios of the rounds: {each_round}", flush=True)
        ratios[f"commits_{clients}_clients_ratio"] = median(each_round)
    assert cluster.wait_until_in_sync("db") == guests
    return ratios


def measure(database: PostgresClient, guests: tuple[BridgedMachine, ...], *, clients: int, seconds: int) -> Sample:
    def counters() -> list[float]:
        disks = [guest.disk for guest in guests]
        return [count for disk in disks for count in (disk.writes, disk.written_bytes / 1024, disk.flushes)]

    options = ("--builtin=simple-update", "--protocol=prepared", "--no-vacuum", f"--client={clients}")
    before = counters()
    output = subprocess.check_output(database.command("pgbench", *options, f"--time={seconds}"), text=True)
    commits = int(re.findall(r"actually processed: (\d+)", output)[0])
    costs = ((now - then) / commits for now, then in zip(counters(), before, strict=True))
    return Sample(float(re.findall(r"tps = ([0-9.]+)", output)[0]), *costs)


if __name__ == "__main__":
    main()
