"""What a user does with a worker that uses Debian's dockerd, as steps that any kind of agent can be put through.

The lab has the manager m1 and the worker m2. An `EngineNode` controls m2's agent: `LinuxNode` here, or one under Wine.
Each step needs a joined node unless it says otherwise, and removes the services that it creates.
"""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

from lib.applications.postgres import DATA, PORT, POSTGRES, RowWriter
from lib.docker_api.docker_hosts import DEBIANS_CLIENT, IMAGE, SOCKET, WORK, boot_dockerd, lab_with_image
from lib.docker_api.docker_programs import DOCKERD
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster, Replica, daemon_pid

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.paths import NodePaths

Result = subprocess.CompletedProcess[str]

WORKER = "m2"
SECRET = "s3cret-of-the-scenario"
WAIT_SECONDS = 90.0

_WEB = """
trap 'echo terminated >> /data/stops; exit 0' TERM
mkdir -p /www /data
echo "$VERSION $(hostname)" > /www/index.html
touch /www/healthy
echo "serving $VERSION"
httpd -f -p 80 -h /www &
wait
"""


class EngineNode(Protocol):
    """`join` and `leave` return the command's result whatever its status."""

    @property
    def certificates(self) -> Path:
        """The directory of the node's certificate, as seen from outside the host."""

    def join(self, token: str, address: str) -> Result: ...

    def leave(self) -> Result: ...

    def kill_agent(self) -> None:
        """Kill the agent's process, and see to it that another one starts."""

    def restart_agent(self) -> None:
        """Restart the agent as an upgrade does."""


class LinuxNode:
    """`pyswarm join --runtime docker`, with dockerd's socket at the default path below the host's root."""

    def __init__(self, host: LabHost) -> None:
        self.host, self.paths = host, NodePaths(host.state)
        (host.state / "var/run").mkdir()
        (host.state / "var/run/docker.sock").symlink_to(SOCKET)

    @property
    def certificates(self) -> Path:
        return self.paths.certificates

    def pyswarm(self, *arguments: str) -> Result:
        return self.host.run("pyswarm", *arguments, check=False, timeout_seconds=120)

    def join(self, token: str, address: str, *options: str) -> Result:
        return self.pyswarm("join", "--runtime", "docker", "--token", token, *options, address)

    def leave(self) -> Result:
        return self.pyswarm("leave")

    def kill_agent(self) -> None:
        self.host.run("kill", "-KILL", str(daemon_pid(self.host, "pyswarm-agent")))

    def restart_agent(self) -> None:
        """Stop pyswarmd; the host's first process starts it again."""
        self.host.run("python", "-m", "pyswarm.deploy.package.node", "stop", "--root", str(self.paths.root))


@contextmanager
def cluster_with_dockerd() -> Iterator[Cluster]:
    """A lab in which m1 is a manager, and m2 runs dockerd and is in no cluster."""
    with lab_with_image(hosts=2) as lab:
        manager = lab.boot("m1")
        boot_dockerd(lab, WORKER)
        lab.wait_for_supervisors()
        manager.run("pyswarm", "init", "--advertise-addr", manager.address)
        yield Cluster(lab)


class Scenario:
    def __init__(self, cluster: Cluster, node: EngineNode) -> None:
        self.cluster, self.node = cluster, node
        self.manager, self.host = cluster.lab.host("m1"), cluster.lab.host(WORKER)
        self.address = f"{self.manager.address}:2377"
        self._foreign_started_at = ""

    # -- steps

    def start_foreign_container(self) -> None:
        """Before the join. It has the labels of another node's task, which must not be enough to touch it."""
        labels = ("--label", "pyswarm.task=foreign", "--label", "pyswarm.node=another")
        self.docker("run", "-d", "--name=foreign", "--restart=always", "--stop-timeout=0", *labels,
                    "-v", "foreign:/data", "-p", "90:80", IMAGE, "sh", "-c", _WEB)  # fmt: skip
        self.until(lambda: bool(self.fetch(self.host, 90)), "the foreign container to answer")
        self._foreign_started_at = self._started_at("foreign")

    def check_foreign_container(self) -> None:
        assert self._started_at("foreign") == self._foreign_started_at
        assert self.fetch(self.host, 90)
        assert "foreign" in self.docker("volume", "ls", "-q").split()

    def refuse_tokens(self) -> None:
        """Before the join."""
        self.check_refused(self.node.join(self.token("manager"), self.address), "can only be a worker")
        token = self.token("worker")
        wrong = token[:-1] + ("a" if token[-1] != "a" else "b")
        self.check_refused(self.node.join(wrong, self.address), "token")

    def join(self) -> None:
        joined = self.node.join(self.token("worker"), self.address)
        assert joined.returncode == 0, joined.stderr
        self.until(self.is_ready, "the node to be ready")
        assert "Docker Engine" in self.cluster.refused("node", "promote", WORKER, on="m1")

    def run_replicated_service(self) -> None:
        """With a secret, a config, a volume, a health check, logs and an ingress port, through an update."""
        self.manager.run("pyswarm", "secret", "create", "password", "-", input=SECRET)
        self.manager.run("pyswarm", "config", "create", "motd", "-", input="welcome")
        files = ("--secret", "password", "--config", "source=motd,target=/etc/motd", "--mount", "src=web,dst=/data")
        health = ("--health-cmd", "test -e /www/healthy", "--health-interval", "1s", "--health-retries", "2")
        with self.service("web", "--replicas", "2", "--publish", "8080:80", *files, *health):
            first, second = (task.id for task in self.until_running("web", 2))
            assert self.docker("exec", first, "cat", "/run/secrets/password", "/etc/motd") == f"{SECRET}welcome"
            assert SECRET not in self.docker("inspect", first)
            assert self.pyswarm("service", "logs", "web").count("serving 1") == 2
            for entry in (self.host, self.manager):
                self._until_served(entry, 8080, version="1", tasks=2)

            self.pyswarm("service", "update", "-d", "--update-order", "start-first", "--env-add", "VERSION=2", "web")
            self.until(lambda: self._is_replaced_without_outage({first, second}), "the update")
            self._until_served(self.host, 8080, version="2", tasks=2)

            sick = self.until_running("web", 2)[0].id
            assert self.docker("exec", sick, "cat", "/data/stops").split() == ["terminated"] * 2
            self.docker("exec", sick, "rm", "/www/healthy")
            self.until(lambda: "unhealthy" in self._task("web", sick).error, "the health check to fail")
            self.until_running("web", 2)
        self.pyswarm("secret", "rm", "password")
        self.pyswarm("config", "rm", "motd")
        assert "web" in self.docker("volume", "ls", "-q").split()

    def run_global_service_and_drain(self) -> None:
        with self.service("each", "--mode", "global", "--publish", "mode=host,published=8081,target=80"):
            self._until_served(self.host, 8081, version="1", tasks=1)
            self.pyswarm("node", "update", "--availability", "drain", WORKER)
            self.until(lambda: not self.containers(), "the drain to stop the task")
            self.pyswarm("node", "update", "--availability", "active", WORKER)
            self._until_served(self.host, 8081, version="1", tasks=1)

    def run_jobs(self) -> None:
        job = ("--mode", "replicated-job", "--restart-condition", "none")
        with (
            self.service("good", *job, "--replicas", "2", script="echo done"),
            self.service("bad", *job, script="exit 3"),
        ):
            self.until(
                lambda: [task.current.split()[0] for task in self.cluster.replicas("good")] == ["Complete"] * 2,
                "the job to complete",
            )
            assert self.pyswarm("service", "logs", "--raw", "good").split() == ["done"] * 2
            self.until(lambda: any("exit (3)" in task.error for task in self.cluster.replicas("bad")), "the exit code")

    def run_postgres(self) -> None:
        """Rows written through the manager's routing mesh survive the replacement of the task."""
        image = push_to_lab(self.cluster.lab, debian_image(POSTGRES), "postgres:15")
        options = ("--publish", f"{PORT}:{PORT}", "--mount", f"source=pg,target={DATA}", "--limit-memory", "256m")
        rows = RowWriter(self.cluster, "m1")
        with self.service("db", *options, image=image, script=""):
            self.until(rows.is_ready, "PostgreSQL to answer")
            with rows.writing():
                rows.wait_for_rows("the start", 3)
            self.pyswarm("service", "update", "--force", "db")
            self.until(rows.is_ready, "the new task to answer")
            assert set(rows.acknowledged) <= rows.stored()

    def kill_and_restart_agent(self) -> None:
        with self.service("steady", "--publish", "8082:80"):
            (task,) = self.until_running("steady", 1)
            started_at = self._started_at(task.id)
            for interrupt in (self.node.kill_agent, self.node.restart_agent):
                interrupt()
                # Only an agent that has resumed the task relays its port and reads its log.
                self._until_served(self.host, 8082, version="1", tasks=1)
                self.until(lambda: "serving 1" in self.pyswarm("service", "logs", "steady"), "the task's log")
                replicas = self.cluster.replicas("steady")
                assert [each.id for each in replicas] == [task.id], f"after {interrupt.__name__}: {replicas}"
                assert self._started_at(task.id) == started_at, f"{interrupt.__name__} restarted the container"

    def restart_dockerd(self) -> None:
        """The Engine stops its containers, so the task is replaced; meanwhile the node has a condition."""
        with self.service("steady", "--publish", "8082:80"):
            (task,) = self.until_running("steady", 1)
            self.stop_dockerd()
            self.until(lambda: "Docker Engine" in self.conditions(), "the node's condition")
            self.start_dockerd()
            self.until(lambda: not self.conditions(), "the condition to clear")
            self.until(lambda: [each.id != task.id for each in self.cluster.running("steady")] == [True], "a new task")
            self._until_served(self.host, 8082, version="1", tasks=1)

    def renew_certificate(self) -> None:
        """A root rotation makes every node renew its certificate and follow the new root."""
        files = [self.node.certificates / name for name in ("node.crt", "root-ca.crt")]
        before = [file.read_bytes() for file in files]
        with self.service("steady"):
            (task,) = self.until_running("steady", 1)
            self.pyswarm("ca", "--rotate")
            self.until(lambda: all(f.exists() and f.read_bytes() not in before for f in files), "new certificates")
            self.pyswarm("service", "scale", "-d", "steady=2")
            assert task.id in [each.id for each in self.until_running("steady", 2)]

    def leave(self) -> None:
        self.manager.run("pyswarm", "secret", "create", "last", "-", input=SECRET)
        self.create("last", "--secret", "last", "--mount", "src=last,dst=/data")
        self.until_running("last", 1)
        left = self.node.leave()
        assert left.returncode == 0, left.stderr
        assert self.docker("ps", "--all", "--format", "{{.Names}}").split() == ["foreign"]
        assert self.docker("run", "--rm", "-v", "last:/data", IMAGE, "cat", "/data/stops") == "terminated\n"
        assert not self.node.certificates.exists()
        self.pyswarm("service", "rm", "last")
        self.pyswarm("secret", "rm", "last")
        self.remove_node()

    # -- acting

    def pyswarm(self, *arguments: str) -> str:
        return self.cluster.pyswarm(*arguments, on="m1", timeout_seconds=180)

    def docker(self, *arguments: str) -> str:
        return self.host.run(DEBIANS_CLIENT, "--config", f"{WORK}/config", "-H", f"unix://{SOCKET}", *arguments).stdout

    def token(self, role: str) -> str:
        return self.pyswarm("join-token", "-q", role).strip()

    def create(self, name: str, *options: str, image: str = IMAGE, script: str = _WEB) -> None:
        on_worker = ("--constraint", f"node.hostname=={WORKER}", "--env", "VERSION=1", "--restart-delay", "1s")
        monitor = () if "replicated-job" in options else ("--update-monitor", "1s")
        command = ("sh", "-c", script) if script else ()
        self.pyswarm("service", "create", "-d", "--name", name, *on_worker, *monitor, *options, image, *command)

    @contextmanager
    def service(self, name: str, *options: str, image: str = IMAGE, script: str = _WEB) -> Iterator[None]:
        self.create(name, *options, image=image, script=script)
        yield
        tasks = {task.id for task in self.cluster.replicas(name)}
        self.pyswarm("service", "rm", name)
        self.until(lambda: tasks.isdisjoint(self.containers("--all")), f"the containers of {name} to be removed")

    def remove_node(self) -> None:
        self.until(lambda: self._node()["Status"]["State"] == "down", "the managers to see the node go")
        self.pyswarm("node", "rm", WORKER)

    def signal_dockerd(self, name: str) -> str:
        pid = self.host.run("cat", "/run/docker.pid").stdout.strip()
        self.host.run("kill", f"-{name}", pid)
        return pid

    def stop_dockerd(self, signal: str = "TERM") -> None:
        pid = self.signal_dockerd(signal)
        self.until(lambda: self.host.run("kill", "-0", pid, check=False).returncode != 0, "dockerd to exit")

    def start_dockerd(self) -> None:
        log = self.host.state / "var/log/dockerd.log"
        self.host.run("sh", "-c", f'setsid {DOCKERD} --config-file {WORK}/daemon.json >>"{log}" 2>&1 &')
        self.until(lambda: "running" in self._started_at("foreign"), "dockerd to respond")
        self.until(lambda: bool(self.fetch(self.host, 90)), "dockerd to restart the foreign container")
        self._foreign_started_at = self._started_at("foreign")

    # -- observing

    def until(self, holds: Callable[[], bool], what: str) -> None:
        try:
            self.cluster.until(holds, what, WAIT_SECONDS)
        except TimeoutError as error:
            services = self.pyswarm("service", "ls", "-q").split()
            error.add_note(self.pyswarm("service", "ps", "--no-trunc", *services) if services else "no services")
            logs = map(str, (self.host.state / "var/log/pyswarm").glob("*agent*.log"))
            error.add_note(self.host.run("tail", "-n", "40", *logs, check=False).stdout)
            raise

    def until_running(self, service: str, count: int) -> list[Replica]:
        self.until(lambda: len(self.cluster.running(service)) == count, f"{count} tasks of {service} to run")
        return self.cluster.running(service)

    def is_ready(self) -> bool:
        return self._node()["Status"]["State"] == "ready"

    def conditions(self) -> str:
        conditions = self._node()["Status"].get("Conditions")
        return json.dumps(conditions) if conditions else ""

    def containers(self, *options: str) -> set[str]:
        return set(self.docker("ps", *options, "--format", "{{.Names}}").split()) - {"foreign"}

    def fetch(self, entry: LabHost, port: int) -> str:
        """Return the page at a host's port as a machine outside the cluster gets it; "" if there is none."""
        curl = ("curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "3", f"http://{entry.address}:{port}/")
        return subprocess.run(
            self.cluster.lab.switch.command(*curl), capture_output=True, text=True, check=False
        ).stdout

    def check_refused(self, result: Result, reason: str) -> None:
        assert result.returncode != 0
        assert reason in result.stderr
        assert not self.node.certificates.exists()
        assert [node["Hostname"] for node in self.cluster.nodes()] == ["m1"]

    def _node(self) -> dict[str, Any]:
        node: dict[str, Any] = json.loads(self.pyswarm("node", "inspect", WORKER))[0]
        return node

    def _task(self, service: str, task_id: str) -> Replica:
        return next(task for task in self.cluster.replicas(service) if task.id == task_id)

    def _started_at(self, container: str) -> str:
        return self.docker("inspect", "--format", "{{.State.Status}} {{.State.StartedAt}}", container)

    def _until_served(self, entry: LabHost, port: int, *, version: str, tasks: int) -> None:
        pages: set[str] = set()

        def all_answered() -> bool:
            pages.add(self.fetch(entry, port))
            return sum(page.startswith(f"{version} ") for page in pages) >= tasks

        self.until(all_answered, f"{tasks} tasks of version {version} to answer at {entry.name}:{port}")

    def _is_replaced_without_outage(self, old: set[str]) -> bool:
        assert self.fetch(self.host, 8080), "a request failed during a start-first update"
        return old.isdisjoint(self.containers())
