"""Benchmark remote exec and the cost of usage samples.

    python tests/bench/operations.py [--only latency,load] [--quick]

All but `samples` use a lab of three managers and one worker, which runs the task. Prints a table, and as its last
line one JSON object. Exits with 1 if data was lost. Needs root.
"""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

CLIENT = str(Path(__file__).with_name("operations_client.py"))
USAGE_COST = str(Path(__file__).with_name("usage_cost.py"))
TIMEOUT_SECONDS = 600.0
SUBJECTS = ("latency", "integrity", "load", "samples")
MUST_BE_ZERO = ("integrity_wrong_execs", "integrity_pipe_lost_bytes", "integrity_pipe_wrong_checksums")


class Figure(NamedTuple):
    """`at_most` is the target; figures without one are context."""

    key: str
    what: str
    value: float
    at_most: float | None = None


class Sizes(NamedTuple):
    commands: int = 21
    calls: int = 100
    execs: int = 1000
    pipe_mb: int = 1000
    writes: int = 1000
    nodes: int = 5000


QUICK = Sizes(commands=5, calls=20, execs=50, pipe_mb=100, writes=200, nodes=200)


class RelayBench:
    def __init__(self, cluster: Cluster, sizes: Sizes) -> None:
        self._cluster, self._sizes = cluster, sizes
        cluster.pyswarm(
            "service", "create", "-d", "--name", "box", "--constraint", "node.role==worker",
            "--entrypoint", "/bin/sh", cluster.web_image("1"), "-c", "exec sleep 100000",
        )  # fmt: skip
        cluster.until(lambda: bool(cluster.running("box")), "the task to run")
        self._task_id = cluster.running("box")[0].id
        self._leader = cluster.leader()
        self._follower = next(name for name in cluster.managers() if name != self._leader)

    def latency(self) -> Iterator[Figure]:
        task, sizes = self._task_id, self._sizes
        relayed = self._measure(self._follower, "relayed_latency", task, sizes.calls)
        direct = self._measure("w1", "direct_latency", task, sizes.calls)
        remote = self._measure(self._follower, "command", sizes.commands, "pyswarm", "service", "exec", task, "true")
        local = self._measure("w1", "command", sizes.commands, "pyswarm", "container", "exec", task, "true")
        yield Figure("latency_remote_command_ms", "`service exec` on a follower, ms", remote["ms"])
        yield Figure("latency_local_command_ms", "`container exec` on the task's node, ms", local["ms"])
        yield Figure("latency_command_ratio", "remote command / local command", remote["ms"] / local["ms"], 1.5)
        yield Figure("latency_relayed_exec_ms", "exec on an open channel, relayed and audited, ms", relayed["exec_ms"])
        yield Figure("latency_direct_exec_ms", "exec on an open channel to the runtime, ms", direct["exec_ms"])
        yield Figure("latency_relayed_echo_ms", "one byte through `cat`, relayed, ms", relayed["echo_ms"])
        yield Figure("latency_direct_echo_ms", "the same on one gRPC stream to the runtime, ms", direct["echo_ms"])
        yield Figure("latency_echo_ratio", "relayed echo / direct echo", relayed["echo_ms"] / direct["echo_ms"], 3)

    def integrity(self) -> Iterator[Figure]:
        sizes = self._sizes
        execs = self._measure(self._follower, "short_execs", self._task_id, sizes.execs)
        pipe = self._measure(self._follower, "pipe", self._task_id, sizes.pipe_mb)
        yield Figure("integrity_wrong_execs", f"wrong output or status in {sizes.execs} short execs", execs["wrong"], 0)
        yield Figure(
            "integrity_pipe_lost_bytes", f"bytes lost of {sizes.pipe_mb} MB through `cat`", pipe["lost_bytes"], 0
        )
        yield Figure("integrity_pipe_wrong_checksums", "wrong checksums", int(not pipe["checksum_matches"]), 0)
        yield Figure("integrity_pipe_mb_per_s", "relayed by a follower, both directions, MB/s", pipe["mb_per_s"])
        yield Figure("integrity_cpu_ms_per_mb", "the relay's CPU time, ms per MB", pipe["cpu_ms_per_mb"], 6)

    def load(self) -> Iterator[Figure]:
        elections_before = self._elections()
        quiet, busy = (
            self._measure(self._leader, "write_latency", self._task_id, self._sizes.writes, streams)
            for streams in (0, 4)
        )
        stalled = self._measure(self._follower, "stalled", self._task_id, 16)
        yield Figure("load_quiet_p99_ms", "the leader's write p99, ms", quiet["p99_ms"])
        yield Figure("load_saturated_p99_ms", "the same while it relays 4 saturated streams, ms", busy["p99_ms"])
        yield Figure("load_p99_ratio", "saturated / quiet", busy["p99_ms"] / quiet["p99_ms"], 1.5)
        yield Figure("load_leader_mb_per_s", "relayed by the leader meanwhile, MB/s", busy["mb_per_s"])
        yield Figure("load_added_core_share", "cores that this added to it", busy["core_share"] - quiet["core_share"])
        yield Figure("load_elections", "changes of leader", self._elections() - elections_before, 0)
        yield Figure("load_stalled_mib", "the relay's growth per stalled stream, MiB", stalled["mib_each"], 4)

    def _elections(self) -> int:
        logs = (self._cluster.log(name, "pyswarm-manager") for name in self._cluster.managers())
        count = sum(log.count("leading term=") - log.count("no longer leading term=") for log in logs)
        assert count > 0, "the managers' logs no longer say who leads"
        return count

    def _measure(self, host: str, *words: object) -> dict[str, float]:
        done = self._cluster.lab.host(host).run(
            sys.executable, CLIENT, *map(str, words), timeout_seconds=TIMEOUT_SECONDS
        )
        return dict(json.loads(done.stdout))


def measure(subjects: list[str], *, quick: bool) -> Iterator[Figure]:
    if relayed := [subject for subject in subjects if subject != "samples"]:
        with formed_lab(managers=3, workers=1) as lab:
            bench = RelayBench(Cluster(lab), QUICK if quick else Sizes())
            for subject in relayed:
                yield from getattr(bench, subject)()
    if "samples" in subjects:
        yield from usage_cost(QUICK if quick else Sizes())


def usage_cost(sizes: Sizes) -> Iterator[Figure]:
    """Run usage_cost.py in a process of its own: it builds a large cluster and tunes the garbage collector."""
    output = subprocess.check_output([sys.executable, USAGE_COST, str(sizes.nodes)], timeout=TIMEOUT_SECONDS)
    for name, value in json.loads(output.splitlines()[-1]).items():
        yield Figure(f"samples_{name}", name.replace("_", " "), value)


def main() -> int:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--only", default=",".join(SUBJECTS), help="the subjects to measure (all)")
    options.add_argument("--quick", action="store_true", help="small sizes, to check that it runs")
    chosen = options.parse_args()
    subjects = chosen.only.split(",")
    if not set(subjects) <= set(SUBJECTS):
        options.error(f"--only takes {', '.join(SUBJECTS)}")
    if os.geteuid() != 0:
        raise SystemExit("operations: needs root: the lab makes namespaces, mounts and cgroups")
    figures = {}
    for key, what, value, at_most in measure(subjects, quick=chosen.quick):
        verdict = "" if at_most is None else f"at most {at_most:g}: {'met' if value <= at_most else 'MISSED'}"
        print(f"{key.partition('_')[0]:<11}{what:<58}{value:>10.2f}  {verdict}".rstrip(), flush=True)
        figures[key] = round(value, 3)
    print(json.dumps(figures))
    return int(any(figures.get(key) for key in MUST_BE_ZERO))


if __name__ == "__main__":
    sys.exit(main())
