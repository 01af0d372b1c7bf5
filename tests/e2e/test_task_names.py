"""Every name and id that a command shows for a task works in every command, of `pyswarm` and of Docker's CLI."""

import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from lib.labs.startup import formed_lab
from lib.runtime.own_node import IMAGE, busybox_image
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.lab import Lab
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.thorough

SERVICES = {"db": "", "agent": "--mode global", "job": "--mode replicated-job"}
"""One task each, on m1."""

SHOWN = (
    "pyswarm service ps --format {{.Name}} SERVICE",
    "pyswarm service ps --format {{.Name}} --no-resolve SERVICE",
    "pyswarm service ps -q SERVICE",
    "pyswarm service ps -q --no-trunc SERVICE",
    "pyswarm service logs SERVICE",
    "pyswarm service logs --no-task-ids SERVICE",
    "pyswarm service logs --no-resolve --no-trunc SERVICE",
    "pyswarm ps --format {{.Names}} -f name=SERVICE[.]",
    "pyswarm ps -q -f name=SERVICE[.]",
    "docker service ps --format {{.Name}} SERVICE",
    "docker service ps --format {{.Name}} --no-trunc SERVICE",
    "docker service logs SERVICE",
    "docker ps -q -f name=SERVICE[.]",
    "docker ps -q --no-trunc -f name=SERVICE[.]",
)
"""The first word of each output is a name of the task."""

COMMANDS = (
    "pyswarm service logs --raw NAME",
    "pyswarm why --format {{.id}} NAME",
    "pyswarm inspect --type task NAME",
    "pyswarm events --since 1h --until 0s -f task=NAME",
    "pyswarm container events --since 1h --until 0s -f container=NAME",
    "docker service logs --raw NAME",
    "docker inspect --type task NAME",
    "docker events --since 1h --until 0s -f container=NAME",
    *(
        f"{program} {command}"
        for program in ("pyswarm", "docker")
        for command in (
            "logs NAME",
            "exec NAME cat /task",
            "cp NAME:/task -",
            "top NAME",
            "inspect NAME",
            "port NAME",
            "kill --signal WINCH NAME",
            "ps -q -f since=NAME",
        )
    ),
)
"""Each succeeds, and prints the task's id unless it is in `SILENT`."""
INSPECT_FIRST = ("docker logs", "docker exec", "docker port")
"""They inspect the container first. A full task id must be 404 there, so that `docker inspect ID` finds the task."""
SILENT = (" port ", " kill ", " ps ")


@dataclass(frozen=True)
class Hosts:
    lab: Lab

    def attempt(self, line: str, *more: str, on: str = "m1") -> subprocess.CompletedProcess[str]:
        host, (program, *words) = self.lab.host(on), line.split()
        if program == "docker":
            socket = NodePaths(host.state).docker_socket
            words = ["--host", f"unix://{socket}", "--config", str(self.lab.directory / "docker"), *words]
        return host.run(program, *words, *more, check=False, timeout_seconds=TIMEOUT_SECONDS)

    def output(self, line: str, *more: str, on: str = "m1") -> str:
        result = self.attempt(line, *more, on=on)
        assert result.returncode == 0, (line, result.stderr)
        return result.stdout.strip()

    def until_logged(self, name: str, *, other_than: str = "") -> str:
        """Return the id of the task that `name` means, once it has logged it."""
        line = f"pyswarm service logs --raw {name}"
        self.lab.wait_until(
            lambda: self.attempt(line).stdout.strip() not in ("", other_than), name, timeout_seconds=TIMEOUT_SECONDS
        )
        return self.output(line)

    def create(self, name: str, flags: str = "") -> str:
        self.output(
            f"pyswarm service create -d --no-resolve-image --name {name} --stop-grace-period 0s {flags} "
            f"--constraint node.hostname==m1 --env TASK={{{{.Task.ID}}}} {IMAGE} sh -c",
            'echo $TASK | tee /task; exec sh -c "sleep 999; : $TASK"',
        )
        return self.until_logged(name)


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with formed_lab(managers=1, workers=1) as lab:
        images.write_layout(busybox_image(), lab.directory / "image.tar", IMAGE)
        for host in ("m1", "w1"):
            Hosts(lab).output(f"pyswarm load --input {lab.directory / 'image.tar'}", on=host)
        yield Hosts(lab)


@pytest.mark.parametrize("service", SERVICES)
def test_every_shown_name_works_in_every_command(hosts: Hosts, service: str) -> None:
    task_id = hosts.create(service, SERVICES[service])
    names = {hosts.output(line.replace("SERVICE", service)).split()[0] for line in SHOWN}
    names.add(hosts.output(f"docker container inspect --format {{{{.Name}}}} {task_id[:12]}"))
    names |= {"agent.m1"} if service == "agent" else set()
    events = "docker events --since 1h --until 0s -f type=container"  # Docker's client rounds down to a whole second
    hosts.lab.wait_until(lambda: task_id in hosts.output(events), "the task's events", timeout_seconds=TIMEOUT_SECONDS)
    failures = []
    for name in sorted(names):
        for command in COMMANDS:
            if " cp " in command and name.startswith("/"):
                continue  # that is a path of this machine
            if name == task_id and command.startswith(INSPECT_FIRST):
                continue
            result = hosts.attempt(command.replace("NAME", name))
            if result.returncode or not (task_id in result.stdout or any(word in command for word in SILENT)):
                failures.append(f"{command.replace('NAME', name)}: {result.stderr.strip()}")
        for program in ("pyswarm", "docker"):
            if "on node m1" not in (error := hosts.attempt(f"{program} top {name}", on="w1").stderr):
                failures.append(f"on w1, {program} top {name}: {error.strip()}")
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("network", ["overlay", "bridge", "host"])
def test_a_container_joins_the_namespaces_of_a_task(hosts: Hosts, network: str) -> None:
    if network == "overlay":
        hosts.output("pyswarm network create overlay")
    hosts.create(f"on-{network}", f"--network {network}")
    script = "readlink /proc/self/ns/net; readlink /proc/self/ns/pid; hostname; grep nameserver /etc/resolv.conf; :"
    expected = hosts.output(f"pyswarm exec on-{network}.1 sh -c", script)
    shared = f"--network container:on-{network}.1 --pid container:on-{network}.1"
    for program in ("pyswarm", "docker"):
        assert hosts.output(f"{program} run --rm {shared} {IMAGE} sh -c", script) == expected


def test_a_slot_follows_its_task_to_another_node(hosts: Hosts) -> None:
    first = hosts.create("mover")
    hosts.output("pyswarm service update -d --constraint-rm node.hostname==m1 --constraint-add node.hostname==w1 mover")
    second = hosts.until_logged("mover.1", other_than=first)
    for program in ("pyswarm", "docker"):
        assert hosts.output(f"{program} exec mover.1 cat /task", on="w1") == second
        assert hosts.output(f"{program} logs mover.1.{first[:12]}") == first
    assert "on node w1" in hosts.attempt("docker top mover.1").stderr
    assert second in hosts.output("pyswarm top mover.1")
