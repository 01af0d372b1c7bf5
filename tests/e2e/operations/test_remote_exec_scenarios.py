"""`service exec`, `attach`, `cp`, `top` and `port-forward` on a lab, with the real psql, curl and a terminal."""

import json
import os
import random
import signal
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.applications.postgres import BIN, POSTGRES
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.laptop import Laptop
from lib.labs.startup import formed_lab
from lib.labs.task_commands import in_background, on_terminal, run_binary
from lib.runtime.own_node import busybox_image

from pyswarm.deploy.lab.machine import LabHost

pytestmark = pytest.mark.exhaustive

SERVE = "mkdir /www; hostname | tee /www/index.html; exec busybox httpd -f -p 127.0.0.1:80 -h /www"
ON_WORKER = ("--constraint=node.hostname==w1", "--stop-grace-period=0s", "--hostname={{.Task.ID}}")
SHELL_STACK = """
services:
  shell:
    image: {image}
    tty: true
    stdin_open: true
    deploy: {{restart_policy: {{condition: none}}, placement: {{constraints: [node.hostname==w1]}}}}
"""
CURL = ("curl", "-sS", "--noproxy", "*")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=3, workers=1) as lab:
        yield Cluster(lab)


@pytest.fixture(scope="module")
def image(cluster: Cluster) -> str:
    return push_to_lab(cluster.lab, busybox_image(), "busybox:1")


@pytest.fixture(scope="module")
def manager(cluster: Cluster, image: str) -> LabHost:
    """m2, with two tasks of the service `web` running on w1."""
    create(cluster, "web", "--replicas=2", image, "sh", "-c", SERVE)
    cluster.until(lambda: len(cluster.running("web")) == 2, "both tasks to run")
    return cluster.lab.host("m2")


def create(cluster: Cluster, name: str, *arguments: str) -> None:
    cluster.pyswarm("service", "create", "-d", f"--name={name}", *ON_WORKER, *arguments)
    cluster.until(lambda: bool(cluster.running(name)), f"{name} to run", 90)


def pyswarm(host: LabHost, line: str, *more: str, input: bytes = b"", status: int = 0) -> str:
    """Return standard output, or standard error if the status is not 0."""
    done = run_binary(host, "pyswarm", *line.split(), *more, input=input)
    print(f"$ pyswarm {line} {' '.join(more)}\n{(done.stderr + done.stdout[:1000]).decode(errors='replace')}")
    assert done.returncode == status
    return (done.stderr if status else done.stdout).decode()


def test_exec_passes_bytes_and_exit_statuses(manager: LabHost):
    data = random.Random(1).randbytes(8_000_000)
    done = run_binary(manager, "pyswarm", "service", "exec", "-i", "web.2", "cat", input=data)
    assert (done.returncode, done.stderr, done.stdout == data) == (0, b"", True)
    assert "missing" in pyswarm(manager, "exec web.1 missing", status=127)
    assert pyswarm(manager, "service exec -d web.1 sleep 999") == ""
    assert "sleep 999" in pyswarm(manager, "service top web.1")
    assert "wbe" in pyswarm(manager, "service exec wbe sh", status=1)
    lines = pyswarm(manager, "service exec --all -i web sh", input=b"echo $((6 * 7))").splitlines()
    assert sorted(lines) == ["web.1@w1 | 42", "web.2@w1 | 42"]


def test_a_shell_has_a_terminal_that_follows_resizes(manager: LabHost):
    with on_terminal(manager, "pyswarm", "service", "exec", "-it", "web", "sh") as shell:
        shell.expect("# ")
        shell.type("stty size\n")
        shell.expect("30 100")
        termios.tcsetwinsize(shell.descriptor, (40, 120))
        shell.signal(signal.SIGWINCH)
        shell.type("until stty size | grep '40 120'; do sleep 0.1; done; exit 9\n")
        assert shell.status() == 9


def test_attach_detaches_and_logs_end_with_the_task(cluster: Cluster, manager: LabHost, image: str):
    (manager.state / "stack.yaml").write_text(SHELL_STACK.format(image=image))
    pyswarm(manager, f"stack deploy -d -c {manager.state}/stack.yaml a")
    cluster.until(lambda: bool(cluster.running("a_shell")), "the shell to run")
    with in_background(manager, "pyswarm", "logs", "-f", "a_shell.1") as logs:
        for command, keys, status in (
            (("service", "attach", "a_shell"), "\x10\x11", 0),
            (("attach", "a_shell.1"), "exit 4\n", 4),
        ):
            with on_terminal(manager, "pyswarm", *command) as shell:
                shell.type("echo is $((6 * 7))\n")
                shell.expect("is 42")
                shell.type(keys)
                assert shell.status() == status
        logs.expect("is 42")
        assert logs.status() == 0


def test_cp_in_both_directions(manager: LabHost):
    folder, data = manager.state / "files", random.Random(2).randbytes(3_000_000)
    (folder / "site/empty").mkdir(parents=True)
    (folder / "site/big").write_bytes(data)
    (folder / "site/link").symlink_to("/etc/passwd")
    pyswarm(manager, f"service cp {folder}/site web.1:/uploaded")
    archive = run_binary(manager, "pyswarm", "cp", "web.1:/uploaded", "-").stdout
    pyswarm(manager, "service cp - web.2:/www", input=archive)
    pyswarm(manager, f"service cp web.2:/www/uploaded {folder}/back")
    assert sorted(os.listdir(folder / "back")) == ["big", "empty", "link"]
    assert (folder / "back/big").read_bytes() == data
    assert os.readlink(folder / "back/link") == "/etc/passwd"
    assert "could not find the file /no" in pyswarm(manager, f"service cp web.1:/no {folder}", status=1)
    assert "web.2" in pyswarm(manager, f"service cp web:/www {folder}", status=1)


def test_psql_through_exec_and_a_forward(cluster: Cluster, manager: LabHost):
    create(cluster, "db", push_to_lab(cluster.lab, debian_image(POSTGRES), "postgres:15"))
    ready = ("exec", "db.1", "pg_isready", "-h", "127.0.0.1")
    cluster.until(lambda: "accepting" in cluster.pyswarm(*ready, on="m2"), "PostgreSQL to accept connections", 90)
    dump = b"copy rows from stdin;\n" + b"".join(b"%d\n" % row for row in range(20_000)) + b"\\.\n"
    assert pyswarm(manager, "service exec -i db.1 psql -h /tmp", input=dump) == "COPY 20000\n"
    with in_background(manager, "pyswarm", "service", "port-forward", "db", "15432:5432") as forward:
        psql = (f"{BIN}/psql", "-XAt", "-h", "127.0.0.1", "-p", forward.forwarded_port(), "-U", "postgres")
        rows = manager.run(*psql, "-c", "select id from rows order by id").stdout.split()
        assert rows == [str(row) for row in range(20_000)]
        forward.signal(signal.SIGINT)
        assert forward.status() == 130


def test_curl_through_a_forward_that_follows_a_replaced_task(cluster: Cluster, manager: LabHost, image: str):
    create(cluster, "site", image, "sh", "-c", SERVE)
    with in_background(manager, "pyswarm", "service", "port-forward", "site", ":80", ":81") as forward:
        served, closed = (f"http://127.0.0.1:{forward.forwarded_port()}/" for _ in range(2))
        assert manager.run(*CURL, closed, check=False).returncode != 0
        forward.expect("A connection to port 81 failed: .*\n")
        first = manager.run(*CURL, served).stdout.strip()
        assert first == cluster.running("site")[0].id
        cluster.pyswarm("service", "update", "-d", "--force", "site")
        forward.expect("Lost task site.1 on node w1")
        forward.forwarded_port()
        cluster.until(lambda: manager.run(*CURL, served).stdout.strip() not in ("", first), "the new task to answer")
        cluster.pyswarm("service", "rm", "site")
        forward.expect("Error: .*site.*\n")
        assert forward.status() == 125


def test_a_context_reaches_tasks_through_a_follower(cluster: Cluster, manager: LabHost, tmp_path: Path):
    laptop, leader = Laptop(cluster.lab, tmp_path / "laptop"), cluster.leader()
    invitation = cluster.pyswarm("user", "create", "-q", "--role=operator", "ann")
    laptop.ok("context", "create", "prod", "--invitation", "-", cluster.lab.host(leader).address, input=invitation)
    task = next(replica.id for replica in cluster.running("web") if replica.name == "web.1")
    assert laptop.ok("--context=prod", "exec", "-i", task[:12], "cat", input="in") == "in"
    assert last_manager(cluster, laptop).name != leader
    assert laptop.ok("--context=prod", "logs", "web.1") == f"{task}\n"
    assert "httpd" in laptop.ok("--context=prod", "top", f"web.1.{task}")
    laptop.ok("--context=prod", "cp", "web.1:/www/index.html", str(tmp_path / "page"))
    assert (tmp_path / "page").read_text() == f"{task}\n"
    assert "SERVICE.SLOT" in laptop.fails("--context=prod", "exec", "web", "true")


def test_a_forward_moves_to_another_manager(cluster: Cluster, manager: LabHost, tmp_path: Path):
    laptop = Laptop(cluster.lab, tmp_path / "laptop")
    invitation = cluster.pyswarm("user", "create", "-q", "--role=operator", "bob")
    laptop.ok("context", "create", "prod", "--invitation", "-", manager.address, input=invitation)
    with laptop.popen("pyswarm", "--context=prod", "service", "port-forward", "web.1", "18080:80") as forward:
        try:
            first_line, relaying = forward.stdout.readline(), last_manager(cluster, laptop)
            assert first_line.startswith("Forwarding 127.0.0.1:18080 to port 80 of task web.1")
            cluster.lab.kill(relaying.name)
            assert forward.stdout.readline() == first_line
            assert forward.stderr.readline().startswith("Lost task web.1")
            assert f"({laptop.run(*CURL, 'http://127.0.0.1:18080/').stdout[:12]})" in first_line
        finally:
            forward.kill()
            cluster.recover()


def last_manager(cluster: Cluster, laptop: Laptop) -> LabHost:
    """Return the manager to which the laptop's only context connected last."""
    (learned,) = laptop.home.rglob("learned-*.json")
    address = json.loads(learned.read_text())["preferred"].partition(":")[0]
    return next(host for host in cluster.lab.hosts.values() if host.address == address)


def test_losing_the_agent_ends_exec_with_125(cluster: Cluster, manager: LabHost):
    with in_background(manager, "pyswarm", "exec", "web.1", "sh", "-c", "echo begun; sleep 999") as command:
        command.expect("begun")
        worker = cluster.lab.host("w1")
        worker.run("sh", "-c", f"kill -9 {daemon_pid(worker, 'pyswarm-worker')}")
        command.expect("Error: lost the connection to task web.1 on node w1: .*\n")
        assert command.status() == 125
