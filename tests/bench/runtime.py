"""Benchmark our container runtime against Debian 13's crun, runc and Docker: lifecycle time and cost per container.

A lifecycle is create, start, wait and delete of busybox's `true` with seccomp, its own namespaces and limits: one `run`
of each. Ours is four gRPC calls for a container as `run --rm` creates it, with an overlay and a log; the CLI runtimes
use a plain directory. Rounds are interleaved, so that machine load affects all alike; figures are medians, and ratios
compare medians of the same rounds.

    python tests/bench/runtime.py            # about three minutes; the table, and one line of JSON at the end
    python tests/bench/runtime.py --quick    # half a minute: few rounds, no Docker
    python tests/bench/runtime.py --only starts crowds    # parts of it

Needs root, and the packages that `make bench-runtime` installs. Everything it creates is removed again.
"""

import argparse
import asyncio
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from itertools import product
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

import os

from lib.docker_api.docker_programs import DOCKER, use_debian_13
from lib.images.busybox import make_rootfs
from lib.runtime import oci_peers
from lib.runtime.listing_benchmark import listings
from lib.runtime.oci_bundle import CPUS, MEMORY_BYTES, PIDS
from lib.runtime.runtime_host import RuntimeHost, runtime_host
from lib.runtime.stream_benchmark import executions, log_mb_per_s

from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class Effort(NamedTuple):
    """How much to measure. `crowds`: numbers of containers that run meanwhile; `listed`: how many are listed."""

    rounds: int
    slow_every: int
    bursts: int
    starts: int
    crowds: tuple[int, ...]
    listed: int


FULL = Effort(rounds=120, slow_every=15, bursts=3, starts=60, crowds=(100, 500), listed=1000)
QUICK = Effort(rounds=30, slow_every=0, bursts=1, starts=20, crowds=(50,), listed=100)
WORKERS = 32
LARGE_FILES, LARGE_LAYERS = 100_000, 20
_LIMITS = types.Resources(memory_bytes=MEMORY_BYTES, nano_cpus=CPUS * 1_000_000_000, pids=PIDS)


class Times(dict[str, list[float]]):
    """Milliseconds by what was measured."""

    def took(self, key: str, began: float) -> None:
        self.setdefault(key, []).append((time.perf_counter() - began) * 1000)

    def median(self, key: str) -> float:
        return statistics.median(self[key])

    def p99(self, key: str) -> float:
        ordered = sorted(self[key])
        return ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))]

    def row(self, key: str, against: Sequence[str]) -> str:
        ratios = "".join(f"{self.median(key) / self.median(other):9.3f}" for other in against)
        ordered = sorted(self[key])
        p10 = ordered[len(ordered) // 10]
        return f"{key:12} {len(ordered):5} {p10:9.2f} {self.median(key):9.2f} {self.p99(key):9.2f} {ratios}"


class PyswarmRuntime:
    """A daemon of our own and the calls a client makes."""

    def __init__(self, host: RuntimeHost) -> None:
        self.host = host
        self._count = 0

    def name(self) -> str:
        self._count += 1
        return f"c{self._count}"

    async def create(self, *args: str) -> str:
        name = self.name()
        await self.host.create(name, *args, limits=_LIMITS)
        return name

    async def launch(self, name: str) -> None:
        await self.host.stub.StartContainer(pb.ContainerId(id=name))

    async def finish(self, name: str) -> None:
        ended = await self.host.wait(name)
        assert ended.exit_code == 0, ended
        await self.host.remove(name)

    async def lifecycle(self, *args: str) -> None:
        ended = await self.host.run_auto_removed(self.name(), *(args or oci_peers.TRUE), limits=_LIMITS)
        assert ended.exit_code == 0, ended

    async def fill(self, count: int) -> list[str]:
        """Have `count` more containers run; return their names."""
        left = iter(range(count))
        names: list[str] = []

        async def work() -> None:
            for _ in left:
                name = await self.create("/bin/sleep", "3600")
                await self.launch(name)
                names.append(name)

        await asyncio.gather(*(work() for _ in range(8)))
        return names

    async def clear(self, names: Sequence[str]) -> None:
        left = iter(names)

        async def work() -> None:
            for name in left:
                await self.host.remove(name, force=True)

        await asyncio.gather(*(work() for _ in range(8)))

    def pids(self) -> list[int]:
        spawner = self.host.spawner_pid()
        assert self.host.daemon is not None
        assert spawner is not None
        return [self.host.daemon.pid, spawner]


async def full_lifecycles(
    ours: PyswarmRuntime, in_python: PyswarmRuntime, peers: Sequence[oci_peers.Peer], effort: Effort
) -> Times:
    times = Times()
    for number in range(-3, effort.rounds):  # the first warm up everybody's caches
        began = time.perf_counter()
        await ours.lifecycle()
        times.took("pyswarm", began)
        began = time.perf_counter()
        await in_python.lifecycle()
        times.took("python only", began)
        for peer in peers:
            if isinstance(peer, oci_peers.CommandLine) or (number >= 0 and number % effort.slow_every == 0):
                began = time.perf_counter()
                peer.run(f"{peer.name}-life")
                times.took(peer.name, began)
        if number == -1:
            times.clear()
    return times


async def bursts(ours: PyswarmRuntime, peers: Sequence[oci_peers.Peer], effort: Effort) -> dict[str, float]:
    """Return containers per second, by runtime, with 32 lifecycles in flight at any time."""
    seconds: dict[str, float] = {}
    counts: dict[str, int] = {}

    async def burst(name: str, count: int, lifecycle: Callable[[int], Awaitable[None]]) -> None:
        left = iter(range(count))

        async def worker(lane: int) -> None:
            for _ in left:
                await lifecycle(lane)

        began = time.perf_counter()
        await asyncio.gather(*(worker(lane) for lane in range(WORKERS)))
        seconds[name] = seconds.get(name, 0.0) + time.perf_counter() - began
        counts[name] = counts.get(name, 0) + count

    for number in range(effort.bursts):
        await burst("pyswarm", 160, lambda _: ours.lifecycle())
        for peer in peers:
            if isinstance(peer, oci_peers.CommandLine):
                await burst(peer.name, 96, lambda lane, peer=peer: asyncio.to_thread(peer.run, f"{peer.name}-{lane}"))
            elif number == 0:
                await burst(
                    peer.name, WORKERS, lambda lane, peer=peer: asyncio.to_thread(peer.run, f"{peer.name}-{lane}")
                )
    return {name: counts[name] / seconds[name] for name in seconds}


async def starts_of_created(ours: PyswarmRuntime, peers: Sequence[oci_peers.Peer], effort: Effort) -> Times:
    """Time `start` alone, of a container that was created before."""
    times = Times()
    for _ in range(effort.starts):
        name = await ours.create(*oci_peers.TRUE)
        began = time.perf_counter()
        await ours.launch(name)
        times.took("pyswarm", began)
        await ours.finish(name)
        for peer in peers:
            if isinstance(peer, oci_peers.CommandLine):
                peer.create(f"{peer.name}-start")
                began = time.perf_counter()
                peer.start(f"{peer.name}-start")
                times.took(peer.name, began)
                peer.delete(f"{peer.name}-start")
    return times


async def with_many_running(ours: PyswarmRuntime, effort: Effort) -> tuple[Times, dict[str, float]]:
    """Time create and start while others run, and measure the memory that each running container adds to
    our processes.
    """
    times, figures = Times(), {}
    await _launches(ours, effort.starts, times, "0")
    empty = memory_kib(ours.pids())
    figures["p7_idle_mib"] = empty / 1024
    crowd: list[str] = []
    for size in effort.crowds:
        crowd += await ours.fill(size - len(crowd))
        await _launches(ours, effort.starts, times, str(size))
        figures["p7_kb_per_running_container"] = (memory_kib(ours.pids()) - empty) / size
    await ours.clear(crowd)
    await _launches(ours, effort.starts, times, "0")
    return times, figures


async def _launches(ours: PyswarmRuntime, count: int, times: Times, key: str) -> None:
    for _ in range(count):
        began = time.perf_counter()
        name = await ours.create(*oci_peers.TRUE)
        await ours.launch(name)
        times.took(key, began)
        await ours.finish(name)


def memory_kib(pids: Sequence[int]) -> int:
    """Return the proportional share of memory that processes use together."""
    total = 0
    for pid in pids:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        total += next(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return total


class Bench(NamedTuple):
    """What is measured: a daemon of ours, one that has no executor in C, and the peers."""

    ours: PyswarmRuntime
    in_python: PyswarmRuntime
    peers: Sequence[oci_peers.Peer]
    effort: Effort
    folder: Path

    @property
    def command_lines(self) -> list[oci_peers.CommandLine]:
        return [peer for peer in self.peers if isinstance(peer, oci_peers.CommandLine)]


async def lives(bench: Bench) -> dict[str, float]:
    names = [peer.name for peer in bench.peers]
    print(
        f"{'whole life':12} {'n':>5} {'p10 ms':>9} {'median':>9} {'p99':>9} " + "".join(f"{'/' + x:>9}" for x in names)
    )
    times = await full_lifecycles(bench.ours, bench.in_python, bench.peers, bench.effort)
    for key in ("pyswarm", "python only", *names):
        print(times.row(key, names), flush=True)
    labels = {"crun": "p1_vs_crun", "runc": "p1_vs_runc", "docker": "p1_vs_docker_run"}
    return {labels[name]: times.median("pyswarm") / times.median(name) for name in names} | {
        "p1_ctypes_vs_crun": times.median("python only") / times.median("crun"),
        "p1_p99_vs_crun": times.p99("pyswarm") / times.p99("crun"),
    }


async def throughput(bench: Bench) -> dict[str, float]:
    rates = await bursts(bench.ours, bench.peers, bench.effort)
    print(f"\n{WORKERS} at once: " + ", ".join(f"{name} {rate:.0f}/s" for name, rate in rates.items()), flush=True)
    labels = {"crun": "p1_throughput_vs_crun", "docker": "p1_throughput_vs_docker"}
    return {label: rates["pyswarm"] / rates[name] for name, label in labels.items() if name in rates}


async def starts(bench: Bench) -> dict[str, float]:
    times = await starts_of_created(bench.ours, bench.peers, bench.effort)
    print("\nstart of a created container")
    for key in times:
        print(times.row(key, ("crun", "runc")), flush=True)
    return {"start_vs_runc": times.median("pyswarm") / times.median("runc")}


async def isolation(bench: Bench) -> dict[str, float]:
    """Time create and start with a user namespace, and with a layer limit, against a plain container."""
    host, times = bench.ours.host, Times()
    layers = [host.layer, *(bench.folder / f"large-{number}" for number in range(LARGE_LAYERS))]
    for layer in layers[1:]:
        layer.mkdir()
        for number in range(LARGE_FILES // LARGE_LAYERS):
            (layer / f"{layer.name}-{number}").touch()
    images = {"small": "rootfs", "large": ":".join(map(str, ("layers", *layers)))}
    kinds = {"plain": {}, "userns": {"user_namespace": "bench"}, "limit": {"layer_limit_bytes": 1 << 30}}
    for _, size, kind in product(range(bench.effort.starts), images, kinds):
        name, began = bench.ours.name(), time.perf_counter()
        await host.start(name, *oci_peers.TRUE, image=images[size], limits=_LIMITS, **kinds[kind])
        times.took(f"{size} {kind}", began)
        await bench.ours.finish(name)
    print(f"\ncreate and start: busybox, and {LARGE_FILES} more files in {LARGE_LAYERS} layers")
    for key in times:
        print(times.row(key, (f"{key.split()[0]} plain",)), flush=True)
    return {
        f"{kind}_vs_plain_{size}": times.median(f"{size} {kind}") / times.median(f"{size} plain")
        for kind, size in product(("userns", "limit"), images)
    }


async def execs(bench: Bench) -> dict[str, float]:
    times = Times(await executions(bench.ours.host, bench.command_lines, bench.effort.starts))
    print("\ntrue executed in a running container")
    for key in times:
        print(times.row(key, ("crun", "runc")), flush=True)
    return {"exec_vs_crun": times.median("pyswarm") / times.median("crun")}


async def logs(bench: Bench) -> dict[str, float]:
    rate = await log_mb_per_s(bench.ours.host, bench.folder)
    print(f"\nlines of a container into its log: {rate:.0f} MB/s", flush=True)
    return {"log_mb_per_s": rate}


async def crowds(bench: Bench) -> dict[str, float]:
    times, memory = await with_many_running(bench.ours, bench.effort)
    print("\ncreate and start while others run")
    for key in times:
        print(times.row(key, ("0",)), flush=True)
    return {
        f"p1_at_{size}_running": times.median(str(size)) / times.median("0") for size in bench.effort.crowds
    } | memory


async def lists(bench: Bench) -> dict[str, float]:
    count = bench.effort.listed
    names = await bench.ours.fill(count)
    times = Times(await listings(bench.ours.host, count, bench.folder))
    await bench.ours.clear(names)
    print(f"\nwith {count} running")
    for key in times:
        print(times.row(key, ()), flush=True)
    return {
        f"list_{count}_p99_ms": times.p99("list"),
        f"stats_{count}_p99_ms": times.p99("stats"),
        f"stats_{count}_first_ms": times.median("first stats"),
        f"ls_command_{count}_ms": times.median("ls command"),
    }


PARTS = {each.__name__: each for each in (lives, throughput, starts, isolation, execs, logs, crowds, lists)}


async def measure(effort: Effort, parts: Sequence[str], folder: Path) -> dict[str, float]:
    layer = make_rootfs(folder / "layer")
    parent = f"pyswarm-bench-{os.getpid()}"
    figures: dict[str, float] = {}
    async with AsyncExitStack() as stack:
        ours = PyswarmRuntime(await stack.enter_async_context(runtime_host(layer)))
        in_python = PyswarmRuntime(
            await stack.enter_async_context(runtime_host(layer, settings="native-executor = false\n"))
        )
        # After our daemon was started, which sees the machine as it is.
        stack.enter_context(oci_peers.private_view(folder / "cgroup"))
        stack.callback(oci_peers.remove_cgroups, parent)
        command_lines = [oci_peers.CommandLine(name, folder, layer, parent) for name in ("crun", "runc")]
        peers: list[oci_peers.Peer] = [*command_lines]
        for peer in command_lines:
            stack.callback(peer.close)
            for lane in range(WORKERS):
                peer.prepare(f"{peer.name}-{lane}")
        if effort.slow_every:
            peers.append(oci_peers.Docker(folder, layer, parent))
            stack.callback(peers[-1].close)
        await ours.lifecycle(*oci_peers.CONFINED)
        for peer in peers:
            peer.run(f"{peer.name}-check", oci_peers.CONFINED)
        bench = Bench(ours, in_python, peers, effort, folder)
        for part in parts:
            figures |= await PARTS[part](bench)
        if isinstance(peers[-1], oci_peers.Docker):
            figures["docker_idle_mib"] = memory_kib(peers[-1].pids) / 1024
    return figures


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--quick", action="store_true", help="few rounds, without Docker")
    options.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), help="measure these parts alone")
    chosen = options.parse_args()
    use_debian_13(*DOCKER, "crun")
    with tempfile.TemporaryDirectory(prefix="rt-") as folder:
        figures = asyncio.run(measure(QUICK if chosen.quick else FULL, chosen.only, Path(folder)))
    print(json.dumps({key: round(value, 3) for key, value in figures.items()}))


if __name__ == "__main__":
    main()
