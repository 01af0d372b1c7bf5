"""Benchmark the package, with its bundled Python, against this clone on the Python that runs this script.

    python tests/bench/package.py [--package TARBALL] [--only node|writes] [--rounds 20] [--release COMMIT]

`node` times commands and reads the daemons' memory. Each side is a cluster of one node in a lab host, with the same
services and containers. `service ls` is also compared with an earlier release, and with Docker's client and dockerd.
`writes` gives each side three managers on loopback. This script is the client of both, and its share of the elapsed
time hides part of a difference; the CPU time is the managers' alone.

The clone and the release run in new virtual environments, because the import hooks of a development environment would
favour the package. The sides alternate, and a ratio is the median of the rounds' ratios. Each ratio compares costs, so
less is better. Elapsed times need an idle machine.

Prints tables, and as its last line one JSON object. The exit status is 1 if the package misses its aim. Needs root.
"""

import argparse
import asyncio
import compileall
import json
import os
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
import venv
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).parents[1]))

import consensus_api
import consensus_writes
import memory
from consensus_writes import Figures, Side
from lib.docker_api import docker_programs
from lib.docker_api.docker_hosts import SOCKET, boot_dockerd, boot_ours, lab_with_image
from lib.labs import release
from lib.scale.managers import cpu_seconds

import cli
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.package.bundle.targets import host_architecture
from pyswarm.deploy.package.shell_scripts import HOME
from pyswarm.proto.v1.control_pb2_grpc import ControlStub

AIM = 1.10
"""The highest cost of the package that we accept, divided by the clone's."""

RELEASE = "6106a13d"
SERVICES = CONTAINERS = 5
CASES = [case for case in cli.CASES if case.name in ("service_ls", "ps", "node_ls", "help", "exec")]
Load = Callable[[ControlStub], Awaitable[Figures]]
LOADS: dict[str, Load] = {
    "write_1_call": partial(consensus_api.call, outstanding=1, seconds=0.5),
    "write_16_calls": partial(consensus_api.call, outstanding=16, seconds=0.5),
    "write_batch_of_16": partial(consensus_api.write, outstanding=16, seconds=0.5),
}


def main() -> int:
    options = parse_options()
    figures: Figures = {}
    with tempfile.TemporaryDirectory(prefix="pkg-") as directory:
        folder = Path(directory)
        clone = release.importable(release.REPOSITORY, folder / "sources")
        prefixes = {
            "package": unpack(options.package or build_tarball(folder / "dist"), folder / "opt"),
            "clone": make_environment(clone, folder / "clone"),
        }
        for side, prefix in prefixes.items():
            print(f"{side}: {subprocess.check_output([prefix / 'bin/python3', '-VV'], text=True).strip()}")
        if options.only != "writes":
            earlier = make_environment(release.built(options.release), folder / "release")
            figures |= compare_nodes(prefixes | {"release": earlier}, rounds=options.rounds)
        if options.only != "node":
            figures |= compare_writes(prefixes, folder, rounds=options.write_rounds)
    missed = [name for name, ratio in figures.items() if name.endswith("package_vs_clone") and ratio > AIM]
    print(f"\nabove the aim of {AIM:.2f}: {', '.join(missed) or 'nothing'}")
    print(json.dumps(figures))
    return int(bool(missed) and not options.no_aims)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--package", type=Path, metavar="TARBALL", help="built from this clone; by default a new one")
    parser.add_argument("--release", default=RELEASE, metavar="COMMIT", help=f"the earlier release ({RELEASE})")
    parser.add_argument("--only", choices=("node", "writes"))
    parser.add_argument("--rounds", type=int, default=20, help="runs of each command (20)")
    parser.add_argument("--write-rounds", type=int, default=16, help="runs of each load (16)")
    parser.add_argument("--no-aims", action="store_true", help="exit with 0 even if a figure misses its aim")
    options = parser.parse_args()
    if min(options.rounds, options.write_rounds) < 1:
        parser.error("--rounds and --write-rounds must be at least 1")
    if options.package and not options.package.is_file():
        parser.error(f"{options.package} is not a file: name a tarball of `make package`")
    if os.geteuid() != 0:
        parser.error("needs root: the lab makes namespaces, mounts and cgroups")
    return options


def build_tarball(folder: Path) -> Path:
    builder = [sys.executable, "-m", "pyswarm.deploy.package"]
    subprocess.run([*builder, "--out", folder, "--arch", host_architecture().name], check=True)
    (tarball,) = folder.glob("pyswarm-*-linux-*.tar.gz")
    return tarball


def unpack(tarball: Path, folder: Path) -> Path:
    folder.mkdir()
    subprocess.run(["tar", "-xzf", tarball, "-C", folder], check=True)
    return folder / HOME.name


def make_environment(importable: Path, prefix: Path) -> Path:
    """Create a virtual environment with these sources and our libraries, but without the libraries' .pth files."""
    venv.create(prefix, symlinks=True)
    (site_packages,) = prefix.glob("lib/*/site-packages")
    (site_packages / "pyswarm.pth").write_text(f"{importable}\n{sysconfig.get_path('platlib')}\n")
    launcher = prefix / "bin/pyswarm"
    launcher.write_text(f"#!{prefix}/bin/python3\nfrom pyswarm.cli.launcher import main\nmain()\n")
    launcher.chmod(0o755)
    for package in ("", *release.PACKAGES):  # compileall does not follow the links
        compileall.compile_dir(importable / "pyswarm" / package, quiet=1)
    return prefix


def daemons_from(prefix: Path) -> AbstractContextManager[object]:
    """Labs and loopback managers start their daemons with `sys.executable`."""
    return mock.patch.object(sys, "executable", str(prefix / "bin/python3"))


def compare_nodes(prefixes: Mapping[str, Path], *, rounds: int) -> Figures:
    programs = {side: str(prefix / "bin/pyswarm") for side, prefix in prefixes.items()}
    docker_programs.use_debian_13(*docker_programs.DOCKER)
    docker = docker_programs.program("docker")
    with lab_with_image(hosts=len(prefixes) + 1) as lab:
        names = iter(lab.hosts)
        hosts = {"docker": boot_dockerd(lab, next(names))}
        for side, prefix in prefixes.items():
            with daemons_from(prefix):
                hosts[side] = boot_ours(lab, next(names), with_tls=False)
        # The package's launchers name its installed path.
        hosts["package"].run("mount", "--no-mtab", "--bind", str(prefixes["package"].parent), str(HOME.parent))
        for side, host in hosts.items():
            client = [docker, "--host", f"unix://{SOCKET}"] if side == "docker" else [programs[side]]
            cli.fill(host, *client, services=SERVICES, containers=CONTAINERS)
            cli.wait_for_containers(lab, host, *client, count=2 * SERVICES + CONTAINERS)
        figures = compare_commands(hosts, programs, rounds=rounds)
        time.sleep(memory.REST_SECONDS)
        return figures | compare_memory(hosts)


def compare_commands(hosts: Mapping[str, LabHost], programs: Mapping[str, str], *, rounds: int) -> Figures:
    print_heading("a command, ms")
    figures: Figures = {}
    for case in CASES:
        pairs = [("package", "clone")]
        if case.name == "service_ls":
            pairs += [("clone", "release"), ("package", "release"), *((side, "docker") for side in programs)]
        commands = {side: cli.our_invocation(case, program) for side, program in programs.items()}
        commands["docker"] = cli.docker_invocation(case, docker_programs.program("docker"), SOCKET)
        sides = sorted({side for pair in pairs for side in pair})
        for side in sides:
            cli.warm_up(hosts[side], commands[side], expected=case.expected)
        timings = alternate({side: partial(time_command, hosts[side], commands[side]) for side in sides}, rounds)
        for pair in pairs:
            figures |= report(case.name, pair, timings)
    return figures


def time_command(host: LabHost, command: cli.Invocation) -> cli.Timing:
    return cli.time_commands(host, [command], rounds=1)[0][0]


def compare_memory(hosts: Mapping[str, LabHost]) -> Figures:
    """The kernel's PSS is not compared: the clone shares its libraries with the other hosts and this script."""
    (package_pss, package_anonymous, _), (clone_pss, clone_anonymous, _) = (
        memory.report_node(f"{side}, MiB", memory.read_node(hosts[side].require_running().pid, counts_first=False))
        for side in ("package", "clone")
    )
    ratios = {"pss_alone": package_pss / clone_pss, "anonymous": package_anonymous / clone_anonymous}
    print(f"\n{'memory: package / clone':32}", *(f"{ratio:10.2f}" for ratio in ratios.values()), flush=True)
    return {f"memory_{name}_package_vs_clone": round(ratio, 2) for name, ratio in ratios.items()}


def compare_writes(prefixes: Mapping[str, Path], folder: Path, *, rounds: int) -> Figures:
    figures: Figures = {}
    with ExitStack() as stack:
        clusters = {}
        for side, prefix in prefixes.items():
            with daemons_from(prefix):
                clusters[side] = stack.enter_context(consensus_writes.three_managers(folder / f"{side}-managers"))
            time_write(clusters[side], LOADS["write_16_calls"])  # warms them up
        print_heading("a write, ms")
        for name, load in LOADS.items():
            timers = {side: partial(time_write, cluster, load) for side, cluster in clusters.items()}
            figures |= report(name, ("package", "clone"), alternate(timers, rounds))
    return figures


def time_write(cluster: Side, load: Load) -> cli.Timing:
    """Return the inverse of the write rate, and the CPU time of all three managers for one write."""

    def managers_cpu_seconds() -> float:
        return sum(cpu_seconds(process.pid) for process in cluster.processes)

    async def measure(leader: str) -> cli.Timing:
        async with open_channel(leader, channel_credentials(cluster.certificates)) as channel:
            await channel.channel_ready()
            began, cpu_before = time.monotonic(), managers_cpu_seconds()
            rate = (await load(ControlStub(channel)))["rate"]
            cores = (managers_cpu_seconds() - cpu_before) / (time.monotonic() - began)
        return cli.Timing(elapsed_seconds=1 / rate, cpu_seconds=cores / rate)

    return asyncio.run(asyncio.wait_for(measure(cluster.leader_address()), consensus_writes.GRACE_SECONDS))


def alternate(timers: Mapping[str, Callable[[], cli.Timing]], rounds: int) -> dict[str, list[cli.Timing]]:
    timings: dict[str, list[cli.Timing]] = {side: [] for side in timers}
    for number in range(rounds):
        for side in sorted(timers, reverse=number % 2 == 1):
            timings[side].append(timers[side]())
    return timings


def print_heading(title: str) -> None:
    print(f"\n{title:36}", *(f"{clock:>10} {'against':>8} {'ratio':>6}" for clock in ("elapsed", "CPU")))


def report(name: str, pair: tuple[str, str], timings: Mapping[str, Sequence[cli.Timing]]) -> Figures:
    """Print a row that compares the first side of `pair` with the second, and return its ratios."""
    figures, cells = {}, []
    for index, clock in enumerate(("elapsed", "cpu")):
        first_ms, second_ms = ([1000 * timing[index] for timing in timings[side]] for side in pair)
        ratio = statistics.median(first / second for first, second in zip(first_ms, second_ms, strict=True))
        cells.append(f"{statistics.median(first_ms):10.2f} {statistics.median(second_ms):8.2f} {ratio:6.2f}")
        figures[f"{name}_{clock}_{'_vs_'.join(pair)}"] = round(ratio, 2)
    title = f"{name}: {' / '.join(pair)}"
    print(f"{title:36}", *cells, flush=True)
    return figures


if __name__ == "__main__":
    sys.exit(main())
