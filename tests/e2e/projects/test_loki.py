"""The collector of docs/reference/logs.md: the real rsyslog reads each node's Docker API, and pushes to a receiver."""

import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster, daemon_pid
from lib.monitoring.log_collector import EXAMPLE, LokiReceiver, collector_image, receiving
from lib.network.mesh_machines import socket_in
from lib.projects.project_lab import BUSYBOX, Developer

from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

LOKI_PORT = 3100
NODE = "w1"
COLLECTOR = "logs_collector"
COUNTER = "trap 'echo last; exit' TERM; n=0; while true; do echo $((n += 1)); sleep 0.5; done"


@pytest.fixture(scope="module")
def admin(project_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Developer:
    admin = Developer(project_cluster, tmp_path_factory.mktemp("loki") / "home", "logs")
    credentials = project_cluster.pyswarm("user", "create", "admin-logs", "--role=admin", "--credentials")
    admin.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()
    return admin


@pytest.fixture(scope="module")
def loki(project_cluster: Cluster, admin: Developer) -> Iterator[LokiReceiver]:
    """The receiver of the running example, whose `build` is replaced by an image of the same packages."""
    lab = project_cluster.lab
    assert not Path("/var/run/docker.sock").exists(), "the collector would read the logs of this machine's Docker"
    project = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())
    del project["services"]["collector"]["build"]
    project["services"]["collector"]["image"] = push_to_lab(lab, collector_image(), "rsyslog:1")
    shutil.copytree(EXAMPLE, admin.folder, dirs_exist_ok=True)
    admin.write({"compose.yaml": json.dumps(project)})
    admin.laptop.environment["LOKI_URL"] = f"http://{GATEWAY}:{LOKI_PORT}"
    with receiving(socket_in(Path(f"/proc/{lab.switch.process.pid}/ns/net"), GATEWAY, port=LOKI_PORT)) as receiver:
        admin.ok("up")
        yield receiver
        admin.ok("service", "logs", COLLECTOR)
        admin.ok("down")
    assert not receiver.invalid_requests


@pytest.fixture
def counter(developer: Developer, cluster: Cluster, loki: LokiReceiver) -> str:
    """A service of an `up` project that prints 1, 2, 3 and so on, and `last` when it is stopped."""
    placement = {"placement": {"constraints": [f"node.hostname=={NODE}"]}}
    service = {"image": BUSYBOX, "command": ["sh", "-c", COUNTER.replace("$", "$$")], "deploy": placement}
    service["healthcheck"] = {"test": ["CMD", "true"], "interval": "2s"}
    developer.write({"compose.yaml": json.dumps({"services": {"counter": service}})})
    developer.ok("up")
    name = f"{developer.name}_counter"
    cluster.until(lambda: "1" in loki.query(stack=developer.name, service=name, node=NODE), "the first line")
    return name


def numbers(count: int) -> list[str]:
    return [str(number) for number in range(1, count + 1)]


def assert_catches_up(cluster: Cluster, loki: LokiReceiver, service: str) -> None:
    """Wait for a line that is written from now on, and check that a query shows each earlier one once."""
    now = time.time_ns()
    cluster.until(lambda: any(entry.nanoseconds > now for entry in loki.received(service=service)), "new lines", 90)
    lines = loki.query(service=service)
    assert lines == numbers(len(lines))


def test_a_stack_and_its_short_job_are_labelled(developer: Developer, cluster: Cluster, loki: LokiReceiver):
    agent = {"command": ["sh", "-c", "echo out; echo err >&2; exec sleep 999"], "deploy": {"mode": "global"}}
    job = {"command": ["seq", "100"], "deploy": {"mode": "replicated-job"}}
    services = {"agent": agent | {"image": BUSYBOX, "init": True}, "job": job | {"image": BUSYBOX}}
    developer.write({"stack.yaml": json.dumps({"services": services})})
    stack = developer.name
    developer.ok("stack", "deploy", "--detach", "-c", "stack.yaml", stack)

    def agent_lines() -> list[list[str]]:
        return [sorted(loki.query(stack=stack, service=f"{stack}_agent", node=node)) for node in cluster.lab.hosts]

    cluster.until(lambda: all(lines == ["err", "out"] for lines in agent_lines()), "both streams from every node")
    cluster.until(lambda: loki.query(stack=stack, service=f"{stack}_job") == numbers(100), "the job's lines")
    assert set(loki.received(stack=stack).values()) == {1}


@pytest.mark.parametrize("options", [(), ("--tty",)])
def test_a_standalone_container_is_labelled_by_name(cluster: Cluster, loki: LokiReceiver, options: tuple[str, ...]):
    name = f"tool{len(options)}"
    # A terminal's output has no frames, and rsyslog cuts it at each read of 16 KiB.
    lines = ['{"quote": "\\\\"}', "", "\ttab é \x1b[1m", "x" * (1_000 if options else 50_000), "end"]
    command = ("printf", "%s\\n", *lines)
    cluster.pyswarm("container", "run", "--detach", "--name", name, *options, BUSYBOX, *command, on=NODE)

    def received() -> list[str]:
        return [line.removesuffix("\r") for line in loki.query(service=name, container=name, node=NODE)]

    cluster.until(lambda: "end" in received(), "the last line")
    cluster.pyswarm("container", "rm", "--force", name, on=NODE)
    assert received() == lines


def test_an_update_loses_no_line_of_either_task(
    developer: Developer, cluster: Cluster, loki: LokiReceiver, counter: str
):
    developer.ok("service", "update", "--force", "--detach", counter)
    cluster.until(lambda: "last" in loki.query(service=counter), "the old task's last line")
    cluster.until(lambda: loki.query(service=counter).count("1") == 2, "the new task's first line")
    # The tasks overlap, and Docker's API gives both the name that Compose would.
    lines = loki.query(service=counter)
    highest = max(int(line) for line in lines if line != "last")
    assert sorted(lines) == sorted([*numbers(highest), *numbers(len(lines) - highest - 1), "last"])
    assert set(loki.received(service=counter).values()) == {1}


def test_a_restarted_collector_repeats_lines_exactly(
    admin: Developer, cluster: Cluster, loki: LokiReceiver, counter: str
):
    admin.ok("service", "update", "--force", COLLECTOR)
    assert_catches_up(cluster, loki, counter)
    assert max(loki.received(service=counter).values()) == 2


@pytest.mark.parametrize(("daemon", "signal"), [("engine", "TERM"), ("engine", "KILL"), ("runtime", "KILL")])
def test_a_restarted_daemon_loses_no_line(cluster: Cluster, loki: LokiReceiver, counter: str, daemon: str, signal: str):
    host = cluster.lab.host(NODE)
    pid = daemon_pid(host, f"pyswarm-{daemon}")
    host.run("kill", f"-{signal}", str(pid))
    cluster.until(lambda: daemon_pid(host, f"pyswarm-{daemon}") != pid, f"the {daemon} to restart")
    assert_catches_up(cluster, loki, counter)


def test_lines_wait_while_loki_is_unavailable(cluster: Cluster, loki: LokiReceiver, counter: str):
    loki.is_available = False
    cluster.until(lambda: loki.unavailable_responses >= 6, "the collector to retry")
    loki.is_available = True
    assert_catches_up(cluster, loki, counter)
