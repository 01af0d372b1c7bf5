"""Benchmark everyday `pyswarm` commands against Docker's CLI, alternating.

    python tests/bench/cli.py [--rounds 20] [--services 10] [--containers 10] [--docker PROGRAM] [--pyswarm PROGRAM]

Our node is a manager in a lab host, with services of two replicas each and standalone containers. The peer is Debian
13's `docker`, twice: calling dockerd, which manages a swarm with the same objects in a second host (`vs_dockerd`),
and calling our node through pyswarm-engine (`vs_docker`). Its command for completion is `docker __complete`, which
Cobra's completion scripts run for each Tab as Click's run `pyswarm`. A ratio is our median time over Docker's, from
spawn to exit. Ours runs from this clone; `package.py` measures the package.
PYTHONDONTWRITEBYTECODE is set, so a command uses only the bytecode that exists when the benchmark starts.

The floors are the bare interpreter, and the interpreter with the libraries that a read needs. `cli_round_trips.py` adds
the round trips through a context. Prints tables, and as its last line one JSON object. Needs root.
"""

import argparse
import json
import os
import platform
import statistics
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

import cli_round_trips
from lib.docker_api.docker_hosts import (
    IMAGE,
    SOCKET,
    WORK,
    boot_dockerd,
    boot_ours,
    inside,
    lab_with_image,
    start_dockerd,
    stop_dockerd,
)
from lib.docker_api.docker_programs import DOCKER, program, use_debian_13

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost

FLOORS = {
    "interpreter": "pass",
    "libraries": "import gc; gc.disable(); import click, msgspec, os, pyswarm.proto.v1.options_pb2; os._exit(0)",
}
SLEEPER = (IMAGE, "sleep", "86400")
TIMEOUT_SECONDS = 600.0

TIME = """
import json, os, sys, time
rounds, commands = json.loads(sys.argv[1])
silent = [(os.POSIX_SPAWN_OPEN, stream, os.devnull, os.O_WRONLY, 0) for stream in (1, 2)]
seconds = [[] for _ in commands]
for number in range(rounds):
    for index, (words, variables) in list(enumerate(commands))[:: 1 if number % 2 else -1]:
        environment = {**os.environ, **variables}
        began = time.monotonic()
        _, status, usage = os.wait4(os.posix_spawn(words[0], words, environment, file_actions=silent), 0)
        if status:
            sys.exit(f"{words} failed")
        seconds[index].append((time.monotonic() - began, usage.ru_utime + usage.ru_stime))
print(json.dumps(seconds))
"""


class Case(NamedTuple):
    """Both commands must print `expected`. With `completes`, `line` is what the user typed before Tab.

    `aim` is the highest ratio that we accept, or 0 for none.
    """

    name: str
    line: str
    expected: str
    aim: float = 4.0
    completes: bool = False


class Invocation(NamedTuple):
    words: list[str]
    variables: Mapping[str, str]


class Timing(NamedTuple):
    elapsed_seconds: float
    cpu_seconds: float


CASES = (
    Case("service_ls", "service ls", "web-0", aim=2),
    Case("ps", "ps", "sleeper-0", aim=2),
    Case("node_ls", "node ls", "Leader", aim=2),
    Case("help", "--help", "service"),
    Case("complete_command", "", "service", completes=True),
    Case("complete_subcommand", "service ", "rollback", completes=True),
    Case("complete_flag", "service create --rep", "--replicas", completes=True),
    Case("service_ps", "service ps web-0", "web-0.1", aim=0),
    Case("images", "images", "busybox", aim=0),
    Case("network_ls", "network ls", "bridge", aim=0),
    Case("exec", "exec sleeper-0 echo done", "done", aim=0),
)


def our_invocation(case: Case, program: str) -> Invocation:
    words = case.line.split(" ")
    if not case.completes:
        return Invocation([program, *words], {})
    variables = {"COMP_WORDS": f"pyswarm {case.line}", "COMP_CWORD": str(len(words))}
    return Invocation([program], {"_PYSWARM_COMPLETE": "bash_complete", **variables})


def docker_invocation(case: Case, program: str, socket: Path) -> Invocation:
    words = [program, *["__complete"] * case.completes, *case.line.split(" ")]
    return Invocation(words, {"DOCKER_HOST": f"unix://{socket}", "DOCKER_CONFIG": f"{WORK}/config"})


def boot_swarm(lab: Lab, name: str, socket: Path) -> LabHost:
    """Boot a Docker Swarm manager that also listens on `socket`, where other hosts can reach it."""
    host = boot_dockerd(lab, name)
    stop_dockerd(lab, host)
    file = inside(host, WORK / "daemon.json")
    settings = json.loads(file.read_text())
    file.write_text(json.dumps(settings | {"hosts": [*settings["hosts"], f"unix://{socket}"]}))
    start_dockerd(lab, host)
    return host


def fill(host: LabHost, *client: str, services: int, containers: int) -> None:
    host.run(*client, "swarm", "init", "--advertise-addr", host.address)
    for number in range(services):
        host.run(*client, "service", "create", "--name", f"web-{number}", "--replicas", "2", "--detach", *SLEEPER)
    for number in range(containers):
        host.run(*client, "run", "--detach", "--name", f"sleeper-{number}", *SLEEPER)


def wait_for_containers(lab: Lab, host: LabHost, *client: str, count: int) -> None:
    lab.wait_until(
        lambda: len(host.run(*client, "ps", "--quiet").stdout.split()) == count,
        f"{count} containers on {host.name}",
        timeout_seconds=TIMEOUT_SECONDS,
    )


def median_milliseconds(host: LabHost, commands: Sequence[Invocation], *, expected: str, rounds: int) -> list[float]:
    for command in commands:
        warm_up(host, command, expected=expected)
    timings = time_commands(host, commands, rounds=rounds)
    return [1000 * statistics.median(run.elapsed_seconds for run in runs) for runs in timings]


def warm_up(host: LabHost, command: Invocation, *, expected: str) -> None:
    """Run the command once, and check its output."""
    output = host.run("env", *(f"{name}={value}" for name, value in command.variables.items()), *command.words).stdout
    assert expected in output, f"{command.words} printed {output!r}"


def time_commands(host: LabHost, commands: Sequence[Invocation], *, rounds: int) -> list[list[Timing]]:
    """Return the runs of each command."""
    timer = (sys.executable, "-S", "-c", TIME, json.dumps([rounds, commands]))
    timings = json.loads(host.run(*timer, timeout_seconds=TIMEOUT_SECONDS).stdout)
    return [[Timing(*run) for run in runs] for runs in timings]


def measure(host: LabHost, rounds: int, *, pyswarm: str, docker: str, dockerd_socket: Path) -> dict[str, float]:
    """Print a row for each case."""
    print(f"client: {host.run(docker, '--version').stdout.strip()}; Python {platform.python_version()}")
    print(f"{'median, ms':<38} {'pyswarm':>8} {'dockerd':>8} {'ratio':>6} {'engine':>8} {'ratio':>6}")
    figures = {}
    for case in CASES:
        commands = [docker_invocation(case, docker, socket) for socket in (dockerd_socket, SOCKET)]
        commands.append(our_invocation(case, pyswarm))
        dockerd_ms, engine_ms, ms = median_milliseconds(host, commands, expected=case.expected, rounds=rounds)
        what = f"{case.line}{'<Tab>' * case.completes}"
        verdict = f"{'meets' if ms <= case.aim * dockerd_ms else 'misses'} the aim of {case.aim:g}"
        cells = " ".join(f"{peer_ms:>8.1f} {ms / peer_ms:>6.2f}" for peer_ms in (dockerd_ms, engine_ms))
        print(f"{what:<38} {ms:>8.1f} {cells}  {verdict if case.aim else ''}".rstrip(), flush=True)
        figures[f"{case.name}_vs_dockerd"] = round(ms / dockerd_ms, 2)
        figures[f"{case.name}_vs_docker"] = round(ms / engine_ms, 2)
    commands = [docker_invocation(CASES[0], docker, dockerd_socket)]
    commands += [Invocation([sys.executable, "-c", code], {}) for code in FLOORS.values()]
    dockerd_ms, *floors_ms = median_milliseconds(host, commands, expected="", rounds=rounds)
    for name, ms in zip(FLOORS, floors_ms, strict=True):
        what = f"floor of {CASES[0].line}: {name}"
        print(f"{what:<38} {ms:>8.1f} {dockerd_ms:>8.1f} {ms / dockerd_ms:>6.2f}", flush=True)
        figures[f"floor_{name}_vs_dockerd"] = round(ms / dockerd_ms, 2)
    return figures


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=20)
    options.add_argument("--services", type=int, default=10)
    options.add_argument("--containers", type=int, default=10, help="standalone containers, besides the tasks (10)")
    options.add_argument("--docker", help="the path of another client than Debian 13's")
    options.add_argument("--pyswarm", default=str(Path(sys.executable).with_name("pyswarm")), help="our command's path")
    chosen = options.parse_args()
    if min(chosen.rounds, chosen.services, chosen.containers) < 1:
        options.error("--rounds, --services and --containers must be at least 1")
    if os.geteuid() != 0:
        raise SystemExit("cli: needs root: the lab makes namespaces, mounts and cgroups")
    use_debian_13(*DOCKER)
    docker = chosen.docker or program("docker")
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"  # the lab passes it on
    with tempfile.TemporaryDirectory() as directory, lab_with_image(hosts=2) as lab:
        dockerd_socket = Path(directory, "dockerd.sock")
        host, peer = boot_ours(lab, "m1", with_tls=False), boot_swarm(lab, "m2", dockerd_socket)
        for node, client in ((host, ["pyswarm"]), (peer, [docker, "--host", f"unix://{SOCKET}"])):
            fill(node, *client, services=chosen.services, containers=chosen.containers)
            wait_for_containers(lab, node, *client, count=2 * chosen.services + chosen.containers)
        figures = measure(host, chosen.rounds, pyswarm=chosen.pyswarm, docker=docker, dockerd_socket=dockerd_socket)
    figures |= cli_round_trips.measure(chosen.pyswarm, rounds=min(chosen.rounds, 5))
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
