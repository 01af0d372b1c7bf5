"""What a database's clients notice: the commit rate, and the outage in a move."""

import re
import time
from collections.abc import Iterator
from itertools import pairwise

from lib.applications.postgres import RowWriter
from volumes_lab import PORTS, Comparison, VolumeBench


def commit_rate(bench: VolumeBench) -> Iterator[Comparison]:
    """With one client, so that no two commits share a flush.

    A new pool is slower: ext4 journals the first write to each preallocated block, and btrfs reuses its metadata
    blocks only after some thousand commits.
    """

    def per_second(database: str) -> float:
        output = bench.client("pgbench", database, "--no-vacuum", "--time=3")
        return float(re.findall(r"tps = ([0-9.]+)", output)[0])

    def compare(name: str) -> Comparison:
        samples = [(per_second("cluster"), per_second("local")) for _ in range(bench.rounds)]
        return Comparison(name, "local volume", samples, at_least=0.4, unit="/s")

    yield compare("new_pool_commits")
    for database in PORTS:
        bench.client("pgbench", database, "--no-vacuum", "--transactions=10000")
    yield compare("later_commits")


def move_outage(bench: VolumeBench) -> Iterator[Comparison]:
    """A `local` volume is copied during its outage, so it has no goal."""
    for driver, rounds, goal in (("cluster", bench.rounds, 3.0), ("local", 1, None)):
        writer, samples = RowWriter(bench.cluster, "m1", PORTS[driver]), []
        for _ in range(rounds):
            moved = _outage_seconds(bench, writer, "volume", "move", driver, "--to", bench.hosts(driver)[1].name)
            samples.append((moved, _outage_seconds(bench, writer, "service", "update", "--force", driver)))
        lost = set(writer.acknowledged) - writer.stored()
        assert not lost, f"{len(lost)} committed rows were lost"
        bench.client("pg_amcheck", driver, "--install-missing")
        yield Comparison(f"{driver}_move_outage", "restart in place", samples, at_most=goal)


def _outage_seconds(bench: VolumeBench, writer: RowWriter, *command: str) -> float:
    """Return the longest time without an acknowledged row."""
    times: list[float] = []
    with writer.writing(on_acknowledged=lambda: times.append(time.monotonic())):
        writer.wait_for_rows("the start")
        bench.pyswarm(*command)
        writer.wait_for_rows("the outage")
    return max(later - earlier for earlier, later in pairwise(times))
