"""Benchmark Docker's CLI against our engine and against Debian 13's dockerd, alternating, each on its default bridge.

    python tests/bench/engine.py [--rounds 5] [--containers 500] [--log-mb 50]

Uses two hosts of one lab and the same client, run on the host itself. A ratio is our median time over dockerd's; both
include the client's startup. Prints a table, and as its last line one JSON object; its `ps500_floor` is the ratio with
a server that does nothing. `engine_mib` is measured at the end, after the engine has idled for some seconds, and
`engine_mib_at_work` right after the last list. Needs root.
"""

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.docker_api.docker_hosts import IMAGE, SOCKET, WORK, boot_dockerd, boot_ours, inside, lab_with_image
from lib.docker_api.docker_programs import DOCKER, program, use_debian_13

from pyswarm.common.daemon.free_memory import CHECK_SECONDS
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.paths import NodePaths

AIMS = {"run_vs_docker": 0.35, "run16_vs_docker": 0.2, "ps500_vs_docker": 0.5, "logs_vs_docker": 0.5, "engine_mib": 25}
LINE = "x" * 99
TIMEOUT_SECONDS = 1800.0

TIME = """
import os, sys, time
repeats, at_once, command = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
silent = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
for _ in range(repeats):
    began = time.monotonic()
    pids = [os.posix_spawn(command[0], command, os.environ, file_actions=silent) for _ in range(at_once)]
    if any([os.waitpid(pid, 0)[1] for pid in pids]):
        sys.exit(1)
    print(time.monotonic() - began)
"""

CANNED = """
import socket, sys
engine, own = sys.argv[1:]
answers = {}
with socket.socket(socket.AF_UNIX) as listener:
    listener.bind(own)
    listener.listen()
    print(flush=True)
    while True:
        with listener.accept()[0] as client:
            while request := client.recv(1 << 16):
                if request not in answers:
                    with socket.socket(socket.AF_UNIX) as real:
                        real.connect(engine)
                        real.sendall(request)
                        real.shutdown(socket.SHUT_WR)
                        answers[request] = real.makefile("rb").read()
                client.sendall(answers[request])
"""
"""A server that does no work: it queries the engine once and replays the cached response."""


def client(socket: Path = SOCKET) -> tuple[str, ...]:
    return (program("docker"), "--config", f"{WORK}/config", "--host", f"unix://{socket}")


def docker(host: LabHost, *words: str) -> str:
    return host.run(*client(), *words, timeout_seconds=TIMEOUT_SECONDS).stdout


def timed(
    host: LabHost, words: Sequence[str], *, repeats: int = 1, at_once: int = 1, socket: Path = SOCKET
) -> list[float]:
    """Return the seconds of each repetition of `docker …`."""
    command = (sys.executable, "-S", "-c", TIME, str(repeats), str(at_once), *client(socket), *words)
    return [float(line) for line in host.run(*command, timeout_seconds=TIMEOUT_SECONDS).stdout.split()]


def compare(what: str, hosts: Sequence[LabHost], rounds: int, measure: Callable[[LabHost], list[float]]) -> float:
    """Print both medians and return their ratio. A first round warms both up, and the hosts alternate in
    going first.
    """
    seconds: dict[str, list[float]] = {host.name: [] for host in hosts}
    for number in range(rounds + 1):
        for host in hosts[:: 1 if number % 2 else -1]:
            found = measure(host)
            seconds[host.name] += found if number else []
    ours, theirs = (statistics.median(seconds[host.name]) for host in hosts)
    print(f"{what:<40} {1000 * ours:>10.1f} {1000 * theirs:>10.1f} {ours / theirs:>7.3f}", flush=True)
    return round(ours / theirs, 3)


def engine_mib(host: LabHost) -> float:
    """Return the engine's proportional set size, the measure that the memory budget for a node's daemons uses too."""
    pid = json.loads(inside(host, NodePaths(host.state).run / "pyswarm-engine.pid").read_text())["pid"]
    rollup = inside(host, Path(f"/proc/{pid}/smaps_rollup")).read_text()
    return round(int(rollup.partition("\nPss:")[2].split()[0]) / 1024, 1)


def fill(host: LabHost, containers: int) -> None:
    """Start sleeping containers. They are not measured, and are removed with the host."""
    script = 'count=$1; shift; seq "$count" | xargs -P 4 -I N "$@"'
    run = (*client(), "run", "-d", "--name", "sleeper-N", IMAGE, "sleep", "86400")
    host.run("sh", "-c", script, "sh", str(containers), *run, timeout_seconds=TIMEOUT_SECONDS)
    assert len(docker(host, "ps", "-q").split()) == containers


def measure(hosts: Sequence[LabHost], rounds: int, containers: int, log_mb: int) -> dict[str, float]:
    for host in hosts:
        docker(host, "pull", IMAGE)
    print(f"{'median, ms':<40} {'ours':>10} {'dockerd':>10} {'ratio':>7}")
    run = ("run", "--rm", IMAGE, "true")
    compare("docker --version: the client alone", hosts, rounds, lambda host: timed(host, ["--version"], repeats=3))
    one = compare("docker run --rm IMAGE true", hosts, rounds, lambda host: timed(host, run, repeats=6))
    sixteen = compare("16 of them at once", hosts, rounds, lambda host: timed(host, run, at_once=16))
    for host in hosts:
        write = f"yes {LINE} | head -n {log_mb * 10_000}"
        docker(host, "run", "-d", "--name", "talker", "--log-opt", "max-size=10g", IMAGE, "sh", "-c", write)
        docker(host, "wait", "talker")
        assert len(docker(host, "logs", "talker")) == log_mb * 1_000_000
    logs = compare(f"docker logs, {log_mb} MB", hosts, rounds, lambda host: timed(host, ["logs", "talker"]))
    for host in hosts:
        docker(host, "rm", "talker")
        fill(host, containers)
    ps = compare(f"docker ps, {containers} running", hosts, rounds, lambda host: timed(host, ["ps"], repeats=4))
    at_work, floor = engine_mib(hosts[0]), floor_of_ps(hosts, rounds)
    time.sleep(2.5 * CHECK_SECONDS)
    figures = dict(zip(AIMS, (one, sixteen, ps, logs, engine_mib(hosts[0])), strict=True))
    return figures | {"ps500_floor": floor, "engine_mib_at_work": at_work}


def floor_of_ps(hosts: Sequence[LabHost], rounds: int) -> float:
    """Return the ratio that no server can go below: the client has to start, decode the list and lay it out."""
    canned = WORK / "canned.sock"
    begin = '("$0" -S -c "$@" 2>/dev/null &) | head -n 1'  # it goes with the host
    hosts[0].run("sh", "-c", begin, sys.executable, CANNED, str(SOCKET), str(canned))

    def ps(host: LabHost) -> list[float]:
        return timed(host, ["ps"], repeats=4, socket=canned if host is hosts[0] else SOCKET)

    return compare("the same, ours from a canned answer", hosts, rounds, ps)


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=5)
    options.add_argument("--containers", type=int, default=500, help="that run while `docker ps` is timed (500)")
    options.add_argument("--log-mb", type=int, default=50, help="in lines of 100 bytes (50)")
    chosen = options.parse_args()
    if os.geteuid() != 0:
        raise SystemExit("engine: needs root: the lab makes namespaces, mounts and cgroups")
    use_debian_13(*DOCKER)
    with lab_with_image(hosts=2) as lab:
        hosts = boot_ours(lab, "m1", with_tls=False), boot_dockerd(lab, "m2")
        figures = measure(hosts, chosen.rounds, chosen.containers, chosen.log_mb)
    for name, aim in AIMS.items():
        print(f"{name:<16} {figures[name]:>7} {'meets' if figures[name] <= aim else 'misses'} the aim of {aim}")
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
