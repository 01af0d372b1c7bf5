"""A cluster of each release is upgraded node by node under load, and used by both command lines at every stage.

make test-upgrade      some minutes; its name keeps it out of `make test`
"""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib import http_load, release
from lib.cluster import REGISTRY, SERVICE, Cluster, daemon_pid

from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.lab import Lab

FORMAT_1_RELEASE, FORMAT_2_RELEASE = "7de8cba", "7e450e6c"
IMAGE = f"{REGISTRY}/web:1"
NEW = ("pyswarm",)
LONE_PORT, OWN_PORT = 8081, 8082

WEB = f"""
services:
  web:
    image: {IMAGE}
    ports: ["{demo.PORT}:80"]
    deploy: {{mode: global, update_config: {{order: start-first, parallelism: 0, monitor: 100ms}}}}
  lone:
    image: {IMAGE}
    ports: ["{LONE_PORT}:80"]
    deploy: {{placement: {{constraints: [node.hostname == w1]}}, update_config: {{monitor: 100ms}}}}
  own:
    image: {IMAGE}
    ports: [{{target: 80, published: {OWN_PORT}, mode: host}}]
    extra_hosts: ["node:host-gateway"]
    deploy: {{placement: {{constraints: [node.hostname == m1]}}, update_config: {{monitor: 100ms}}}}
"""

FIREWALL = "table ip firewall { chain input { type filter hook input priority -10; udp dport 4789 drop; }; }"
"""The release needed no port for tunnels."""

pytestmark = pytest.mark.timeout(900)


class UpgradeScenario:
    """Three managers and a worker that were created with the release, running the stack WEB."""

    def __init__(self, cluster: Cluster, old: Path, new: Path) -> None:
        self.cluster = cluster
        self.old = release.command_line(old)
        self._new = new

    def typed(self, command_line: Sequence[str], *words: str, on: str = "m1", input: str | None = None) -> str:
        done = self.cluster.lab.host(on).run(*command_line, *words, input=input, timeout_seconds=90)
        return done.stdout + done.stderr

    def deploy(self, command_line: Sequence[str], on: str = "m1") -> str:
        return self.typed(command_line, "stack", "deploy", "-q", "-c", "-", "web", on=on, input=WEB)

    def upgrade(self, name: str) -> None:
        """Upgrade a host by the steps in the operators' guide."""
        host = self.cluster.lab.host(name)
        daemons = ["pyswarm-runtime", "pyswarm-worker", *(["pyswarm-manager"] if host.plan.is_manager else [])]
        before = {daemon_pid(host, daemon) for daemon in daemons}
        release.install(self._new, host)
        host.run("kill", *host.run("pgrep", "--full", "pyswarm.worker.node").stdout.split())
        self.cluster.until(lambda: before.isdisjoint(daemon_pid(host, each) for each in daemons), "its new daemons")
        self.cluster.until(lambda: "(3 of 3 managers in reach" in self.typed(NEW, "raft", "status"), "all managers")
        self.cluster.recover()

    def use(self, command_line: Sequence[str], on: str) -> None:
        """Run a service through its lifecycle, with a task on every node."""

        def typed(words: str) -> str:
            return self.typed(command_line, *words.split(), on=on)

        typed(f"service create -q --name brief --update-monitor 100ms --replicas-max-per-node 1 -p 8090:80 {IMAGE}")
        typed("service update -q --env-add A=1 brief")
        typed("service scale -d brief=4")
        self.cluster.until(lambda: len(self.cluster.running("brief")) == 4, "a task on every node")
        assert typed("service ps --filter desired-state=running brief").count("Running") == 8
        logs = typed("service logs brief")
        assert all(f"@{host}" in logs for host in self.cluster.lab.hosts), logs
        assert typed("node ls").count("Ready") == 4
        typed("service rm brief")

    def containers(self) -> dict[str, int]:
        """Return the stack's tasks that run, with the pids that their hosts know."""
        tasks = self.typed(NEW, "stack", "ps", "-q", "--no-trunc", "web").split()
        there = (self.cluster.containers(host) for host in self.cluster.up())
        return {task: pid for found in there for task, pid in found.items() if task in tasks}

    def answering(self, port: int) -> set[str]:
        """Return the hosts at which a client outside gets the page."""

        def answers(address: str) -> bool:
            asked = self.cluster.lab.switch.command("busybox", "wget", "-qO-", f"http://{address}:{port}/version")
            return subprocess.run(asked, capture_output=True, timeout=10, check=False).returncode == 0

        return {host.name for host in self.cluster.up() if answers(host.address)}

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Every host has a replica, so each must serve every request that comes to it."""
        words = (sys.executable, http_load.__file__, str(demo.PORT), *(host.address for host in self.cluster.up()))
        with subprocess.Popen(self.cluster.lab.switch.command(*words), stdout=subprocess.PIPE, text=True) as load:
            assert load.stdout is not None
            try:
                assert load.stdout.readline() == "started\n"
                yield
            finally:
                load.terminate()
                report = json.loads(load.stdout.read())
        assert (report["failed"], report["passed_on"]) == ([], [])
        assert report["requests"] > 20


@pytest.fixture(scope="module")
def versions(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    commit = request.param
    assert release.is_in_history(commit), f"this clone lacks commit {commit}: `git fetch --unshallow`"
    old, new = (tmp_path_factory.mktemp(name) for name in ("old", "new"))
    return release.built(commit, old), release.importable(release.REPOSITORY, new)


@pytest.fixture
def walk(versions: tuple[Path, Path], tmp_path_factory: pytest.TempPathFactory) -> Iterator[UpgradeScenario]:
    lab = Lab.create("upgrade", managers=3, workers=1, labs=tmp_path_factory.mktemp("labs"))
    try:
        for host in lab.hosts.values():
            release.install(versions[0], host)
        lab.start_network()
        lab.form_cluster()
        made = UpgradeScenario(Cluster(lab), *versions)
        made.cluster.web_image("1")
        made.deploy(made.old)
        yield made
    finally:
        lab.down()


@pytest.mark.parametrize("versions", [FORMAT_1_RELEASE], indirect=True)
@pytest.mark.parametrize(("order", "has_firewall"), [("m1 m2 m3 w1", False), ("w1 m3 m2 m1", True)])
def test_a_released_cluster_keeps_serving_during_the_upgrade_and_gains_networks(
    walk: UpgradeScenario, order: str, has_firewall: bool
) -> None:
    cluster, hosts = walk.cluster, order.split()
    for host in cluster.up() if has_firewall else ():
        host.run("nft", FIREWALL)
    before = walk.containers()
    assert (len(before), walk.answering(LONE_PORT)) == (6, {"w1"})
    for step, name in enumerate(hosts, start=1):
        left = hosts[step:]
        with walk.under_load():
            walk.upgrade(name)
            if not any(host.startswith("m") for host in left):
                cluster.until(lambda: _accepts_networks(walk), "the format to be raised")
            # Each command line meets a manager of the other version, as long as there is one.
            for command_line, on in ((walk.old, _manager(hosts[:step])), (NEW, _manager(left))):
                walk.use(command_line, on)
                if left or command_line != NEW:
                    output = walk.deploy(command_line, on)
                    assert output.count("is unchanged") == 3, output
        assert walk.containers() == before

    if has_firewall:
        with walk.under_load():
            cluster.until(lambda: "4789" in walk.typed(NEW, "node", "ls"), "the closed port to be named", 90)
        for host in cluster.up():
            host.run("nft", "delete table ip firewall")
    cluster.until(lambda: walk.answering(LONE_PORT) == set(hosts), "the mesh to begin")
    assert walk.answering(OWN_PORT) == {"m1"}
    with walk.under_load():
        assert "Creating network web_default" in walk.deploy(NEW)
    _check_container_connectivity(walk)
    _check_old_cli_drops_nothing(walk)


@pytest.mark.parametrize("versions", [FORMAT_2_RELEASE], indirect=True)
@pytest.mark.parametrize("order", ["m1 m2 m3 w1", "w1 m3 m2 m1"])
def test_a_cluster_with_networks_and_volumes_keeps_serving_during_the_upgrade(
    walk: UpgradeScenario, order: str
) -> None:
    cluster, hosts = walk.cluster, order.split()
    on_w1 = ("--constraint", "node.hostname==w1", "--update-monitor", "100ms")
    walk.typed(walk.old, "service", "create", "-q", "--name", "db", *on_w1, "--mount", "src=db,dst=/data", IMAGE)
    before, database = walk.containers(), cluster.running("db")[0].id
    cluster.until(lambda: walk.answering(LONE_PORT) == set(hosts), "the mesh")
    for step, name in enumerate(hosts, start=1):
        with walk.under_load():
            walk.upgrade(name)
            for command_line, on in ((walk.old, _manager(hosts[:step])), (NEW, _manager(hosts[step:]))):
                walk.use(command_line, on)
                output = walk.deploy(command_line, on)
                assert output.count("is unchanged") == 3, output
        assert walk.containers() == before
        assert [task.id for task in cluster.running("db")] == [database]
        if step < len(hosts):
            _check_operations_name_the_upgrade(walk, left=hosts[step:])

    cluster.until(lambda: _all_report_allocatable(walk), "format 3, and every node to describe itself in it")
    walk.typed(NEW, "service", "update", "-q", "--mount-add", "src=db,dst=/data,exclusive", "db")
    assert [task.host for task in cluster.running("db")] == ["w1"]
    assert "across" in walk.typed(NEW, "service", "exec", "db", "busybox", "echo", "across")
    cluster.until(lambda: "1/1" in walk.typed(NEW, "service", "stats", "--no-stream"), "a usage sample")
    _check_container_connectivity(walk)


def _check_operations_name_the_upgrade(walk: UpgradeScenario, left: Sequence[str]) -> None:
    """A new command works or asks for the upgrade. Which of the two can depend on the leader's version."""
    has_old_manager = any(host.startswith("m") for host in left)
    for words, must_fail in (
        ("service exec db busybox true", "w1" in left),
        ("volume ls --nodes", True),
        ("service stats --no-stream", "m1" in left),
        ("metrics", "m1" in left),
        *([("service update -d --autoscale min=1,max=2,cpu=0.5 db", True)] if has_old_manager else []),
    ):
        done = walk.cluster.lab.host("m1").run(*NEW, *words.split(), check=False, timeout_seconds=90)
        if must_fail or done.returncode != 0:
            assert (done.returncode != 0, "pgrade" in done.stderr) == (True, True), done


def _all_report_allocatable(walk: UpgradeScenario) -> bool:
    nodes = json.loads(walk.typed(NEW, "node", "inspect", *walk.cluster.lab.hosts))
    return all(node["Description"].get("Allocatable") for node in nodes)


def _manager(hosts: Sequence[str]) -> str:
    return next((host for host in hosts if host.startswith("m")), "m2")


def _accepts_networks(walk: UpgradeScenario) -> bool:
    walk.typed(NEW, "network", "create", "trial")
    return bool(walk.typed(NEW, "network", "rm", "trial"))


def _check_container_connectivity(walk: UpgradeScenario) -> None:
    """DNS names are new. The routes that the release's guide documents still work."""
    m1, w1 = (walk.cluster.lab.host(name).address for name in ("m1", "w1"))
    (task,) = walk.cluster.running("web_own")
    for target in (
        *("lone", SERVICE, "tasks.web"),
        *(f"{m1}:{OWN_PORT}", f"node:{OWN_PORT}", f"node:{demo.PORT}", f"{m1}:{LONE_PORT}", f"{w1}:{LONE_PORT}"),
    ):
        assert walk.typed(NEW, "exec", task.id, "busybox", "wget", "-qO-", f"http://{target}/version").strip() == "1"


def _check_old_cli_drops_nothing(walk: UpgradeScenario) -> None:
    walk.typed(NEW, "update", "--mesh-nodes", "node.role==worker")
    before = walk.containers()
    for words in (
        f"service update -d --env-add A=1 {SERVICE}",
        "update --task-history-limit 3",
        "stack deploy -d -c - web",
    ):
        done = walk.cluster.lab.host("m1").run(*walk.old, *words.split(), input=WEB, check=False)
        assert (done.returncode != 0, "pgrade" in done.stderr) == (True, True), done
    assert walk.containers().items() <= before.items()
    walk.cluster.until(lambda: walk.answering(LONE_PORT) == {"w1"}, "the mesh to keep to its nodes")
