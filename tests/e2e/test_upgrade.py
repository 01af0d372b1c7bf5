"""The two ways to upgrade, under load: rolling from the previous release, and cold from older ones."""

import json
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest
from lib.labs import http_load, release
from lib.labs.cluster import REGISTRY, Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.routes.route_lab import RouteClient, RouteLab
from lib.volumes.volume_lab import wait_for_standby

from pyswarm.deploy.lab import demo
from pyswarm.deploy.package import shell_scripts
from pyswarm.proto.version import VERSION

RELEASE_0_3, RELEASE_0_6 = "f4c4e27c", "5497112b"
HOSTS = ("m1", "m2", "m3", "w1")
IMAGE = f"{REGISTRY}/web:1"
NEW = ("pyswarm",)
LONE_PORT, OWN_PORT, LOOPBACK_PORT = 8081, 8082, 8083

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

VAULT = f"""
services:
  keep:
    image: {IMAGE}
    entrypoint: [busybox, httpd, -f, -p, "8000", -h, /data]
    healthcheck: {{disable: true}}
    stop_grace_period: 100ms
    ports: ["vault.test:8000/https"]
    volumes: [data:/data]
    deploy:
      labels: {{com.pyswarm.metadata-access: "false"}}  # or the first deploy after the upgrade would bring that default
      placement: {{constraints: [node.hostname != m2, node.hostname != m3]}}
      update_config: {{monitor: 100ms}}
volumes:
  data: {{driver: cluster, driver_opts: {{standby: 10s}}}}
"""
DEPLOY_VAULT = ("stack", "deploy", "-q", "-c", "-", "vault")
ROWS_URL = "https://vault.test/rows"

PROJECT = f"""
name: local
services:
  admin:
    image: {IMAGE}
    ports: ["127.0.0.1:{LOOPBACK_PORT}:80"]
    deploy: {{placement: {{constraints: [node.hostname == w1]}}, update_config: {{monitor: 100ms}}}}
"""

IDLE = f"services: {{none: {{image: '{IMAGE}', deploy: {{replicas: 0}}}}}}"
DEPLOY_IDLE = ("stack", "deploy", "-d", "-c", "-", "idle")
NEEDS_NEW_FORMAT = ("compose", "-p", "idle", "restart")
"""The previous format cannot store the restart of a service that is not persistent."""

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]


class UpgradeScenario:
    """Three managers and a worker that were created with the release, running the stack WEB."""

    def __init__(self, cluster: Cluster, old: Path, new: Path) -> None:
        self.cluster = cluster
        self.old = release.command_line(old)
        self.new = new

    def typed(self, command_line: Sequence[str], *words: str, on: str = "m1", input: str | None = None) -> str:
        done = self.cluster.lab.host(on).run(*command_line, *words, input=input, timeout_seconds=90)
        return done.stdout + done.stderr

    def deploy(self, command_line: Sequence[str], on: str = "m1") -> str:
        return self.typed(command_line, "stack", "deploy", "-q", "-c", "-", "web", on=on, input=WEB)

    def upgrade(self, name: str) -> None:
        """Upgrade a host by the steps in the operators' guide."""
        release.upgrade(self.new, self.cluster, name)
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

    def containers(self, command_line: Sequence[str] = NEW) -> dict[str, int]:
        """Return the stack's tasks that run, with the pids that their hosts know."""
        tasks = self.typed(command_line, "stack", "ps", "-q", "--no-trunc", "web").split()
        there = (self.cluster.containers(host) for host in self.cluster.up())
        return {task: pid for found in there for task, pid in found.items() if task in tasks}

    @contextmanager
    def under_load(self, *, requests_min: int = 21) -> Iterator[None]:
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
        assert report["requests"] >= requests_min


@pytest.fixture(scope="module")
def versions(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    commit = request.param
    return release.built(commit), release.importable(release.REPOSITORY, tmp_path_factory.mktemp("new"))


@pytest.fixture
def walk(versions: tuple[Path, Path]) -> Iterator[UpgradeScenario]:
    with formed_lab(managers=3, workers=1, version=versions[0]) as lab:
        made = UpgradeScenario(Cluster(lab), *versions)
        made.cluster.web_image("1")
        made.deploy(made.old)
        yield made


@pytest.mark.journey("upgrade")
@pytest.mark.parametrize("versions", [release.LAST_RELEASE], indirect=True)
def test_a_rolling_upgrade_keeps_serving_and_opens_no_port(walk: UpgradeScenario) -> None:
    cluster, routes = walk.cluster, RouteLab(walk.cluster)
    # The volume starts on the node that is upgraded first, and moves to the one that is upgraded last.
    walk.typed(walk.old, "node", "update", "--availability", "pause", "w1")
    walk.typed(walk.old, *DEPLOY_VAULT, input=VAULT)
    walk.typed(walk.old, "node", "update", "--availability", "active", "w1")
    (project := cluster.lab.directory / "project").mkdir()
    (project / "compose.yaml").write_text(PROJECT)
    walk.typed(walk.old, "up", "-f", str(project / "compose.yaml"))
    rows = _append_row(walk, walk.old, "released")
    clients = [routes.client(name) for name in HOSTS]
    assert [routes.wait_for(client, ROWS_URL).body for client in clients] == [rows] * len(HOSTS)
    before, (task,) = walk.containers(), cluster.running("vault_keep")
    assert task.host == "m1"

    with _keeping_to_loopback(walk):
        for step, name in enumerate(HOSTS, start=1):
            if name == "m3":
                assert walk.containers() == before
                _check_new_leader_beside(walk, "m3")
                _check_leader_works_while_down(walk, "m3", rows)
                before = walk.containers()
                routes.wait_for(clients[2], ROWS_URL)
            if name == "w1":
                cluster.until(lambda: bool(walk.typed(NEW, *NEEDS_NEW_FORMAT)), "the migration")
                walk.typed(NEW, "volume", "move", "--to", name, "vault_data")
                assert [routes.wait_for(client, ROWS_URL).body for client in clients] == [rows] * len(HOSTS)
                (task,) = cluster.running("vault_keep")
                assert task.host == name

            with walk.under_load(), _under_route_load(clients, rows):
                walk.upgrade(name)
                # Each command line meets a manager of the other version, as long as there is one.
                for command_line, on in ((walk.old, _manager(HOSTS[:step])), (NEW, _manager(HOSTS[step:]))):
                    assert "is unchanged" in walk.typed(command_line, *DEPLOY_VAULT, on=on, input=VAULT)
                rows += _append_row(walk, NEW if step % 2 else walk.old, name)
            assert [each.id for each in cluster.running("vault_keep")] == [task.id]

    assert [client.get(ROWS_URL).body for client in clients] == [rows] * len(HOSTS)
    assert walk.containers() == before, walk.typed(NEW, "stack", "ps", "--no-trunc", "web")
    assert cluster.pyswarm("service", "exec", "local_admin", "busybox", "ls", "/note") == "/note\n"
    wait_for_standby(cluster, "vault_data")


@pytest.mark.parametrize("versions", [RELEASE_0_3], indirect=True)
def test_a_cold_upgrade_restarts_no_container(walk: UpgradeScenario) -> None:
    cluster, routes = walk.cluster, RouteLab(walk.cluster)
    walk.typed(walk.old, *DEPLOY_VAULT, input=VAULT)
    rows = _append_row(walk, walk.old, "released")
    clients = [routes.client(name) for name in HOSTS]
    assert [routes.wait_for(client, ROWS_URL).body for client in clients] == [rows] * len(HOSTS)
    before = _users_containers(cluster, walk.old)
    assert len(before) == 7

    with walk.under_load(), _under_route_load(clients, rows):
        release.upgrade_cold(walk.new, cluster)
        cluster.recover()
        cluster.until(lambda: {node["EngineVersion"] for node in cluster.nodes()} == {VERSION}, "every node to report")
        cluster.until(lambda: bool(walk.typed(NEW, *DEPLOY_IDLE, input=IDLE)), "a write")
        cluster.until(lambda: bool(walk.typed(NEW, *NEEDS_NEW_FORMAT)), "the migration")
        walk.use(NEW, "m2")

    cluster.until(lambda: _users_containers(cluster).keys() <= before.keys(), "the brief service to be gone")
    assert _users_containers(cluster) == before
    assert _package_refusal(cluster, "m1") == ""


@pytest.mark.parametrize("versions", [RELEASE_0_3], indirect=True)
def test_a_rolling_upgrade_from_an_older_release_is_refused_and_can_be_taken_back(
    walk: UpgradeScenario, versions: tuple[Path, Path]
) -> None:
    cluster, before = walk.cluster, walk.containers(walk.old)
    for name in ("m1", "w1"):
        assert "too old for a rolling upgrade" in _package_refusal(cluster, name)

    with walk.under_load():
        release.start_pyswarmd(walk.new, [cluster.lab.host("m3")])
        cluster.until(lambda: "too old for a rolling upgrade" in cluster.log("m3", "pyswarm-manager"), "the refusal")
        release.start_pyswarmd(versions[0], [cluster.lab.host("m3")])
        cluster.until(lambda: "(3 of 3 managers in reach" in walk.typed(walk.old, "raft", "status"), "all managers")
        cluster.recover()
    assert walk.containers(walk.old) == before


@pytest.mark.parametrize("versions", [RELEASE_0_6], indirect=True)
def test_a_paused_update_and_the_volume_of_a_down_node_outlast_a_cold_upgrade(walk: UpgradeScenario) -> None:
    """The release has both facts only in old tasks: which version works, and where the previous volume is."""
    cluster = walk.cluster

    def old(words: str) -> str:
        return walk.typed(walk.old, *words.split())

    def new(words: str) -> str:
        return walk.typed(NEW, *words.split())

    create = "service create -q --update-monitor 100ms --rollback-monitor 100ms"
    old(f"{create} --name ledger --constraint node.hostname==w1 --mount src=first,dst=/data {IMAGE}")
    old("service exec ledger busybox touch /data/first-row")
    old("service update -q --constraint-rm node.hostname==w1 ledger")  # only the volume leads back to w1
    old("service update -q --constraint-add node.hostname==m1 --mount-add src=second,dst=/data ledger")
    old(f"{create} --name typo --replicas 2 --constraint node.role==manager {IMAGE}")
    mistyped = f"service update -q --no-resolve-image --image {REGISTRY}/web:missing typo"
    assert "the update is paused" in _refusal(walk, *walk.old, *mistyped.split())
    cluster.lab.kill("w1")
    cluster.until(lambda: "Down" in old("node ls"), "w1 to be down")
    before = _all_containers(cluster)

    release.upgrade_cold(walk.new, cluster)
    cluster.until(lambda: "Last Working Version" in new("service inspect --pretty typo"), "the migration")
    cluster.until(lambda: new("node ls").count("Ready") == 3, "the managers' agents")
    new("update --task-history-limit 0")
    cluster.until(lambda: len(cluster.replicas("ledger")) == 1, "the history to be deleted")
    assert _all_containers(cluster) == before

    assert "its update is paused" in new("service scale typo=4")
    assert [task.image.partition("@")[0] for task in cluster.running("typo")] == [IMAGE] * 4

    new("service rollback -d ledger")
    cluster.until(lambda: any("w1" in task.error for task in cluster.replicas("ledger")), "the task to wait for w1")
    release.install(walk.new, cluster.lab.host("w1"))
    cluster.recover()
    cluster.until(lambda: [task.host for task in cluster.running("ledger")] == ["w1"], "the rollback")
    assert "first-row" in new("service exec ledger busybox ls /data")


def _all_containers(cluster: Cluster) -> dict[str, int]:
    return {task_id: pid for host in cluster.up() for task_id, pid in cluster.containers(host).items()}


def _users_containers(cluster: Cluster, command_line: Sequence[str] = NEW) -> dict[str, int]:
    """Leave out the proxy, which a new release may replace start-first."""
    proxies = cluster.lab.host("m1").run(*command_line, "service", "ps", "-q", "--no-trunc", "pyswarm-proxy").stdout
    return {task_id: pid for task_id, pid in _all_containers(cluster).items() if task_id not in proxies}


def _package_refusal(cluster: Cluster, name: str) -> str:
    """Return what the package's first script says on a host, whose sockets are below its own root."""
    host = cluster.lab.host(name)
    script = shell_scripts.script("preinst").replace("=/run/pyswarm/", f"={host.state}/run/pyswarm/")
    done = host.run("sh", "-s", "upgrade", input=script, check=False)
    assert (done.returncode != 0) == bool(done.stderr)
    return done.stderr


def _check_leader_works_while_down(walk: UpgradeScenario, old_manager: str, rows: str) -> None:
    """Without the last manager of the release, tasks fail over, and only what needs the new format is refused."""
    cluster, routes = walk.cluster, RouteLab(walk.cluster)
    walk.typed(NEW, *DEPLOY_IDLE, input=IDLE)
    on_managers = ("--constraint", "node.role==manager", "--update-monitor", "100ms")
    walk.typed(NEW, "service", "create", "-q", "--name", "spread", "--replicas", "3", *on_managers, IMAGE)
    assert old_manager in {task.host for task in cluster.running("spread")}
    cluster.lab.kill(old_manager)

    def runs_without_it() -> bool:
        hosts = [task.host for task in cluster.running("spread")]
        return len(hosts) == 3 and old_manager not in hosts

    cluster.until(runs_without_it, "its task to fail over")
    with walk.under_load(), _under_route_load([routes.client(host.name) for host in cluster.up()], rows):
        assert "until all managers are upgraded" in _refusal(walk, *NEW, *NEEDS_NEW_FORMAT)
        walk.typed(NEW, "service", "exec", "local_admin", "busybox", "touch", "/note")
        (task,) = cluster.running("local_admin")
        walk.typed(NEW, "compose", "-p", "local", "restart")
        assert [each.id != task.id for each in cluster.running("local_admin")] == [True]

    cluster.recover()  # it still runs the release, and reads what was written meanwhile
    cluster.until(lambda: "(3 of 3 managers in reach" in walk.typed(NEW, "raft", "status"), "all managers")
    cluster.until(lambda: len(walk.containers()) == 6, "its global task")


@contextmanager
def _keeping_to_loopback(walk: UpgradeScenario) -> Iterator[None]:
    """The project's port answers on its node's loopback before and after, and never at a node's address."""
    lab = walk.cluster.lab
    fetch = ("timeout", "1", "busybox", "wget", "-qO-")

    def check_closed() -> None:
        for host in lab.hosts.values():
            command = lab.switch.command(*fetch, f"http://{host.address}:{LOOPBACK_PORT}/version")
            assert subprocess.run(command, capture_output=True, check=False).returncode != 0, host.name

    def answers_locally() -> bool:
        return bool(lab.host("w1").run(*fetch, f"http://127.0.0.1:{LOOPBACK_PORT}/version").stdout)

    walk.cluster.until(answers_locally, "the port to answer on loopback")
    with _repeating(check_closed, pause_seconds=0.5):
        yield
    walk.cluster.until(answers_locally, "the port to answer on loopback")


def _append_row(walk: UpgradeScenario, command_line: Sequence[str], row: str) -> str:
    walk.typed(command_line, "service", "exec", "vault_keep", "busybox", "sh", "-c", f"echo {row} >> /data/rows")
    return f"{row}\n"


def _under_route_load(clients: Sequence[RouteClient], rows: str) -> AbstractContextManager[None]:
    """Every node must answer every request with the rows written so far, and a certificate of the release's CA."""

    def send_requests() -> None:
        for client in clients:
            response = client.get(ROWS_URL)
            assert (response.status, response.body[: len(rows)]) == (200, rows)

    return _repeating(send_requests, pause_seconds=0.1)


@contextmanager
def _repeating(check: Callable[[], None], *, pause_seconds: float) -> Iterator[None]:
    stopped = threading.Event()

    def repeat() -> int:
        rounds = 0
        while not stopped.wait(pause_seconds):
            check()
            rounds += 1
        return rounds

    with ThreadPoolExecutor(max_workers=1) as pool:
        repeated = pool.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
    assert repeated.result() > 1


def _refusal(walk: UpgradeScenario, *command: str, on: str = "m1", input: str | None = None) -> str:
    done = walk.cluster.lab.host(on).run(*command, input=input, check=False, timeout_seconds=90)
    print(done.stderr)
    assert done.returncode != 0, done
    return done.stderr


def _check_new_leader_beside(walk: UpgradeScenario, old_manager: str) -> None:
    """The last manager of the release can read what an upgraded leader writes."""
    cluster, host = walk.cluster, walk.cluster.lab.host(old_manager)
    _end_leadership(cluster, old_manager)
    cluster.recover()
    pid = daemon_pid(host, "pyswarm-manager")
    walk.use(NEW, cluster.leader())
    assert "(3 of 3 managers in reach" in walk.typed(NEW, "raft", "status")
    assert daemon_pid(host, "pyswarm-manager") == pid


def _end_leadership(cluster: Cluster, name: str) -> None:
    host = cluster.lab.host(name)
    while cluster.leader() == name:
        pid = daemon_pid(host, "pyswarm-manager")
        host.run("kill", str(pid))
        cluster.until(lambda pid=pid: daemon_pid(host, "pyswarm-manager") != pid, "the manager to restart")
        cluster.until(lambda: all(cluster.nodes(on=each) for each in cluster.managers()), "every manager to answer")


def _manager(hosts: Sequence[str]) -> str:
    return next((host for host in hosts if host.startswith("m")), "m2")
