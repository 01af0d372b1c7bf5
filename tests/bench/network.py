"""Benchmark overlay networks against Debian 13's Docker Swarm: two nodes of each, on one switch.

    python tests/bench/network.py [--rounds 5] [--only packets names …]

Both run the same program (tests/lib/applications/talker.c). A request's cost is the CPU time of client and server
together: the kernel charges its work on a packet to the sender, and other load hardly disturbs that. The two sides
alternate, and each ratio is the median over those pairs. Prints a table, and as its last line one JSON object.
"""

import argparse
import json
import os
import select
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle, islice
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))
sys.path.insert(0, str(Path(__file__).parent))

import network_joining
import network_rules
from lib.applications import talker
from lib.docker_api.docker_programs import DOCKER, use_debian_13
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.network.connectivity import PORT, ConnectivityProbe
from network_peer import Peer

HOSTS = ("m1", "w1")
REQUESTS = {"keep": 4_000, "new": 600}
"""Requests per run: on one connection, and with a connection each."""
PAIRS_A_ROUND = 5
"""Many short runs: the speed of a shared machine drifts within seconds."""

NAME_ROUNDS = 20
NAME_SECONDS_MAX = 15
KILLS = 10
"""pyswarmd backs off, up to 5 s, before it restarts a worker that keeps exiting."""

Until = Callable[[int], float]
"""Waits until a name has the given number of addresses, and returns since when (seconds since the epoch)."""


class PyswarmCluster:
    """The same verbs as `Peer`."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.lab = stack.enter_context(formed_lab(managers=1, workers=1, labs=folder / "labs"))
        self.tasks = ConnectivityProbe(Cluster(self.lab))
        self.pyswarm = self.tasks.cluster.pyswarm

    def set_up_network(self) -> None:
        talker.push(self.lab)
        self.pyswarm("network", "create", "bench")

    def create(self, name: str, node: int, replicas: int = 1, *flags: str) -> None:
        where = ("--constraint", f"node.hostname=={HOSTS[node]}", "--network", "bench")
        self.pyswarm(
            "service", "create", "-d", "--name", name, "--replicas", str(replicas), *where, *flags, talker.IMAGE
        )
        self.tasks.until_running(name, replicas)

    def address(self, name: str, node: int) -> str:
        return self.tasks.addresses(self.tasks.one_of(name))[0]

    def virtual_address(self, name: str) -> str:
        (found,) = json.loads(self.pyswarm("service", "inspect", name))[0]["Endpoint"]["VirtualIPs"]
        return str(found["Addr"].partition("/")[0])

    def inside(self, name: str, node: int, *words: str) -> list[str]:
        return talker.inside(self.lab, HOSTS[node], self.tasks.one_of(name).id, *words)

    def scale(self, name: str, replicas: int) -> None:
        self.pyswarm("service", "scale", "-d", f"{name}={replicas}")


class Bench:
    """On both, `client` and `near` run on the first node, `far` on the second."""

    def __init__(self, ours: PyswarmCluster, peer: Peer, *, rounds: int, kills: int) -> None:
        self.ours, self.peer, self._rounds, self._kills = ours, peer, rounds, kills
        self.figures: dict[str, float] = {}
        for side in (ours, peer):
            side.set_up_network()
            side.create("client", 0)
            side.create("near", 0)
            side.create("far", 1)

    def _report(self, key: str, value: float, aim: str, detail: str = "") -> None:
        self.figures[key] = round(value, 3)
        print(f"{key:32} {value:9.3f}  {aim:10} {detail}", flush=True)

    def _ratio(self, key: str, one: Sequence[str], other: Sequence[str], aim: str) -> float:
        """Run two clients alternately, and report the ratio of the first one's figure to the second's."""
        pairs = [(talker.result_of(one), talker.result_of(other)) for _ in range(PAIRS_A_ROUND * self._rounds)]
        unit = next(each for each in ("cpu_us", "p50_us", "gbit_s") if each in pairs[0][0])
        low, ratio, high = statistics.quantiles(first[unit] / second[unit] for first, second in pairs)
        first, second = (statistics.median(result[unit] for result in side) for side in zip(*pairs, strict=True))
        self._report(key, ratio, aim, f"{first:.1f} and {second:.1f} {unit}; half of the pairs {low:.2f} to {high:.2f}")
        return float(ratio)

    def packets(self) -> None:
        sides, cpu, throughput = (self.ours, self.peer), [], []
        for node, server in enumerate(("near", "far")):
            addresses = {side: side.address(server, node) for side in sides}
            for how, count in REQUESTS.items():
                asking = (side.inside("client", 0, "ask", addresses[side], "80", str(count), how) for side in sides)
                cpu.append(self._ratio(f"cpu_{server}_{how}", *asking, "<= 1.05"))
            pouring = (side.inside("client", 0, "pour", addresses[side], "0.25") for side in sides)
            throughput.append(self._ratio(f"throughput_{server}", *pouring, ">= 0.9"))
        self._report("cpu_vs_docker", max(cpu), "<= 1.05", "the worst of these")
        self._report("throughput_vs_docker", min(throughput), ">= 0.9", "the worst of these")

    def balancing(self) -> None:
        ours, lab = self.ours, self.ours.lab
        ours.create("published", 1, 1, "--publish", f"{PORT}:80")
        # A node with a published port has more rules. Without IPVS Docker can publish none, so this has no aim.
        ends = ((ours, ours.address("published", 1)), (self.peer, self.peer.address("far", 1)))
        asking = (side.inside("client", 0, "ask", to, "80", str(REQUESTS["keep"]), "keep") for side, to in ends)
        self._ratio("cpu_far_keep_published", *asking, "")
        mesh = []
        for how, key, aim in (("keep", "vip_vs_direct", "<= 1.05"), ("new", "vip_vs_direct_new", "<= 1.15")):
            words = (str(REQUESTS[how]), how)
            addresses = (ours.virtual_address("published"), ours.address("published", 1))
            self._ratio(key, *(ours.inside("client", 0, "ask", to, "80", *words) for to in addresses), aim)
            asking = (talker.outside(lab, "ask", lab.host(name).address, str(PORT), *words) for name in HOSTS)
            mesh.append(self._ratio(f"mesh_{how}", *asking, "<= 2"))
        self._report("mesh_vs_local", max(mesh), "<= 2", "the worse of these")
        change, of_a_chain = network_rules.change_ms(), network_rules.change_of_a_chain_ms()
        self._report("change_ms", change, "<= 2", "1,000 services of 10 backends")
        self._report("vs_chains", change / of_a_chain, "<= 0.2", f"with a chain for each service {of_a_chain:.1f} ms")

    def joining(self) -> None:
        on_network, plain = network_joining.joining_ms()
        self._report("join_ms", on_network - plain, "<= 1.5", f"{on_network:.1f} ms, without a network {plain:.1f}")

    def names(self) -> None:
        sides = (self.ours, self.peer)
        self._ratio("lookup_vs_docker", *(s.inside("client", 0, "lookup", "far", "1000") for s in sides), "<= 1.5")
        came, went = [], []
        # One task stays: Docker forwards queries for unknown names to upstream servers, which never answer here.
        self.ours.create("comer", 1)
        stays = self.ours.tasks.one_of("comer").id
        with _watching(self.ours.inside("client", 0, "watch", "tasks.comer")) as until:
            for _ in range(NAME_ROUNDS):
                self.ours.scale("comer", 2)
                known_at = until(2)
                (task,) = (each for each in self.ours.tasks.cluster.running("comer") if each.id != stays)
                came.append(known_at - float(self.ours.pyswarm("container", "logs", task.id, on=task.host)))
                went.append(_seconds_until_gone(self.ours, until))
        self._report("name_p99_s", max(came), "<= 0.5", f"the longest of {NAME_ROUNDS}, from the program's start")
        if theirs := self._docker_forgets_in():
            mine, other = statistics.median(went), statistics.median(theirs)
            self._report("gone_vs_docker", mine / other, "<= 0.5", f"{mine:.2f} and {other:.2f} s from typing `scale`")

    def _docker_forgets_in(self) -> list[float]:
        """Return the seconds of each round, up to one in which Docker's other node does not follow."""
        seconds = []
        self.peer.create("comer", 1)
        try:
            with _watching(self.peer.inside("client", 0, "watch", "tasks.comer")) as until:
                for _ in range(self._rounds):
                    self.peer.scale("comer", 2)
                    until(2)
                    seconds.append(_seconds_until_gone(self.peer, until))
        except TimeoutError as error:
            print(f"Docker, after {len(seconds)} rounds: {error}", flush=True)
        return seconds

    def updates(self) -> None:
        ours, lab = self.ours, self.ours.lab
        ours.create("rolling", 1, 4, "--publish", f"{PORT + 1}:80", "--update-monitor", "200ms")
        with talker.meanwhile(talker.outside(lab, "load", lab.host("m1").address, str(PORT + 1), "1000")) as report:
            for _ in range(self._rounds):
                ours.pyswarm("service", "update", "--force", "--quiet", "rolling")
        self._report("failed_requests", report["failed"], "0", f"of {report['requests']}; {report['first']}")
        ours.pyswarm("service", "rm", "rolling")
        ours.create("dealt", 1, 0)
        ours.pyswarm("service", "create", "-d", "--name", "plain", "--replicas", "0", talker.IMAGE)
        pairs = [[self._seconds_to_stop(name) for name in ("dealt", "plain")] for _ in range(2 * self._rounds)]
        on_network, plain = map(statistics.median, zip(*pairs, strict=True))
        self._report(
            "extra_stop_p50_s", on_network - plain, "<= 0.3", f"{on_network:.2f} s, without a network {plain:.2f} s"
        )

    def _seconds_to_stop(self, service: str) -> float:
        self.ours.scale(service, 1)
        self.ours.tasks.until_running(service, 1)
        task = self.ours.tasks.one_of(service)
        with self.ours.lab.host(task.host).popen("pyswarm", "container", "logs", "--follow", task.id) as reader:
            assert reader.stdout is not None
            reader.stdout.readline()
            began = time.monotonic()
            self.ours.scale(service, 0)
            reader.stdout.read()
            return time.monotonic() - began

    def daemons(self) -> None:
        host, cluster = self.ours.lab.host("w1"), self.ours.tasks.cluster
        with talker.meanwhile(self.ours.inside("far", 1, "lookup", "near", "0")) as report:
            for name in islice(cycle(("pyswarm-names", "pyswarm-worker")), self._kills):
                pid = daemon_pid(host, name)
                host.run("kill", "-KILL", str(pid))
                cluster.until(lambda name=name, pid=pid: daemon_pid(host, name) != pid, f"another {name}")
        self._report("lost_lookups", report["lost"], "0", f"of {report['asked']}, in {self._kills} kills")


@contextmanager
def _watching(command: Sequence[str]) -> Iterator[Until]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as watcher:
        output = watcher.stdout
        assert output is not None

        def until(count: int) -> float:
            while select.select([output], [], [], NAME_SECONDS_MAX)[0]:
                if (line := json.loads(output.readline()))["addresses"] == count:
                    return float(line["at"])
            raise TimeoutError(f"the name has not had {count} addresses for {NAME_SECONDS_MAX} s")

        until(1)
        yield until


def _seconds_until_gone(side: PyswarmCluster | Peer, until: Until) -> float:
    began = time.time()
    side.scale("comer", 1)
    return until(1) - began


PARTS: Mapping[str, Callable[[Bench], None]] = {
    part.__name__: part
    for part in (Bench.packets, Bench.balancing, Bench.joining, Bench.names, Bench.updates, Bench.daemons)
}


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=5)
    options.add_argument("--kills", type=int, default=KILLS, help="of worker and name server in turn (%(default)s)")
    options.add_argument("--only", nargs="+", choices=list(PARTS), default=list(PARTS), help="the parts to run")
    chosen = options.parse_args()
    if os.geteuid() != 0:
        raise SystemExit("network: needs root: the lab makes namespaces, mounts and cgroups")
    use_debian_13(*DOCKER)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nw-")))
        ours = PyswarmCluster(stack, folder)
        bench = Bench(ours, Peer(stack, folder, ours.lab.switch), rounds=chosen.rounds, kills=chosen.kills)
        for part in chosen.only:
            PARTS[part](bench)
    print(json.dumps(bench.figures))


if __name__ == "__main__":
    main()
