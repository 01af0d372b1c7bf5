"""A cluster of each release is upgraded node by node under load, and used by both command lines at every stage."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.labs import http_load, release
from lib.labs.cluster import REGISTRY, SERVICE, Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.routes.route_lab import RouteClient, RouteLab
from lib.specs.workload_spec import WORKLOAD
from lib.volumes.volume_lab import wait_for_standby

from pyswarm.deploy.lab import demo
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.version import VERSION

FORMAT_1_RELEASE, FORMAT_2_RELEASE, FORMAT_3_RELEASE = "7de8cba", "7e450e6c", "f4c4e27c"
FORMAT_4_RELEASE, FORMAT_5_RELEASE, FORMAT_6_RELEASE = "6106a13d", "1ea9e419", "5497112b"
MANAGERS_FIRST, WORKER_FIRST = "m1 m2 m3 w1", "w1 m3 m2 m1"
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
      placement: {{constraints: [node.hostname != m2, node.hostname != m3]}}
      update_config: {{monitor: 100ms}}
volumes:
  data: {{driver: cluster, driver_opts: {{standby: 10s}}}}
"""
ROWS_URL = "https://vault.test/rows"

POD = f"""
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db}}
spec:
  serviceName: db
  replicas: 2
  selector: {{matchLabels: {{app: db}}}}
  template:
    metadata: {{labels: {{app: db}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: db
          image: {IMAGE}
          command: [busybox, httpd, -f, -p, "8080", -h, /pages]
          env: [{{name: KEY, valueFrom: {{secretKeyRef: {{name: db, key: key}}}}}}]
          volumeMounts: [{{name: pages, mountPath: /pages}}, {{name: data, mountPath: /data}}]
        - name: writer
          image: {IMAGE}
          command: [busybox, sh, -c, "busybox hostname > /pages/name; exec busybox sleep 1000"]
          volumeMounts: [{{name: pages, mountPath: /pages}}]
      volumes: [{{name: pages, emptyDir: {{}}}}]
  volumeClaimTemplates: [{{metadata: {{name: data}}, spec: {{accessModes: [ReadWriteOnce]}}}}]
---
apiVersion: v1
kind: Service
metadata: {{name: db}}
spec: {{clusterIP: None, selector: {{app: db}}, ports: [{{port: 8080}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: front}}
spec: {{selector: {{app: db}}, ports: [{{port: 80, targetPort: 8080}}]}}
---
apiVersion: v1
kind: Secret
metadata: {{name: db}}
stringData: {{key: one}}
"""

PINNED = f"""
services:
  pod:
    image: {IMAGE}
    volumes: [{{type: task, source: scratch, target: /scratch}}]
    deploy: {{placement: {{constraints: [node.hostname == w1]}}, restart_policy: {{delay: 1s}}}}
  idle: {{image: "{IMAGE}", run_as_non_root: true, deploy: {{replicas: 0}}}}
"""

DECODE = """
import sys
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import types_pb2
spec = from_message(types_pb2.ServiceSpec.FromString(sys.stdin.buffer.read()), ServiceSpec)
print(*(mount.type.name for mount in spec.task_template.container_spec.mounts))
"""

START_ENGINE = """
import os, socket, subprocess, sys
listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1])
listener.listen()
assert listener.fileno() == 3
command = [sys.executable, "-m", "pyswarm.engine.main", "--root", sys.argv[2]]
environment = os.environ | {"LISTEN_FDS": "1"}
quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
print(subprocess.Popen(command, env=environment, pass_fds=[3], **quiet).pid)
"""

FIREWALL = "table ip firewall { chain input { type filter hook input priority -10; udp dport 4789 drop; }; }"
"""The release needed no port for tunnels."""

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


@pytest.mark.parametrize("versions", [FORMAT_1_RELEASE], indirect=True)
@pytest.mark.parametrize(("order", "has_firewall"), [("m2 m3 m1 w1", False), ("w1 m3 m2 m1", True)])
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
        assert walk.containers() == before, walk.typed(NEW, "stack", "ps", "--no-trunc", "web")

    if has_firewall:
        with walk.under_load(requests_min=1):  # the port may be named already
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
@pytest.mark.parametrize("order", ["m2 m3 m1 w1", "w1 m3 m2 m1"])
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
        assert walk.containers() == before, walk.typed(NEW, "stack", "ps", "--no-trunc", "web")
        assert [task.id for task in cluster.running("db")] == [database]
        if step < len(hosts):
            _check_operations_name_the_upgrade(walk, left=hosts[step:])

    cluster.until(lambda: _all_report_allocatable(walk), "format 3, and every node to describe itself in it")
    walk.typed(NEW, "service", "update", "-q", "--mount-add", "src=db,dst=/data,exclusive", "db")
    assert [task.host for task in cluster.running("db")] == ["w1"]
    assert "across" in walk.typed(NEW, "service", "exec", "db", "busybox", "echo", "across")
    cluster.until(lambda: "1/1" in walk.typed(NEW, "service", "stats", "--no-stream"), "a usage sample")
    _check_container_connectivity(walk)


@pytest.mark.parametrize(
    ("versions", "order"),
    [
        *(
            (commit, order)
            for commit in (FORMAT_3_RELEASE, FORMAT_4_RELEASE, FORMAT_5_RELEASE, FORMAT_6_RELEASE)
            for order in (MANAGERS_FIRST, WORKER_FIRST)
        ),
        pytest.param(release.LAST_RELEASE, MANAGERS_FIRST, marks=pytest.mark.journey("upgrade")),
        (release.LAST_RELEASE, WORKER_FIRST),
    ],
    indirect=["versions"],
)
def test_a_route_and_a_cluster_volume_keep_serving_during_the_upgrade(walk: UpgradeScenario, order: str) -> None:
    cluster, hosts, routes = walk.cluster, order.split(), RouteLab(walk.cluster)
    deploy = ("stack", "deploy", "-q", "-c", "-", "vault")
    # The volume starts on the node that is upgraded first, and moves to the one that is upgraded last.
    walk.typed(walk.old, "node", "update", "--availability", "pause", hosts[-1])
    walk.typed(walk.old, *deploy, input=VAULT)
    walk.typed(walk.old, "node", "update", "--availability", "active", hosts[-1])
    rows = _append_row(walk, walk.old, "released")
    clients = [routes.client(name) for name in hosts]
    assert [routes.wait_for(client, ROWS_URL).body for client in clients] == [rows] * len(hosts)
    before, (task,) = walk.containers(), cluster.running("vault_keep")
    assert task.host == hosts[0]

    for step, name in enumerate(hosts, start=1):
        if name == hosts[-1]:
            walk.typed(NEW, "volume", "move", "--to", name, "vault_data")
            assert [routes.wait_for(client, ROWS_URL).body for client in clients] == [rows] * len(hosts)
            (task,) = cluster.running("vault_keep")
            assert task.host == name
        with walk.under_load(), _under_route_load(clients, rows):
            walk.upgrade(name)
            # Each command line meets a manager of the other version, as long as there is one.
            for command_line, on in ((walk.old, _manager(hosts[:step])), (NEW, _manager(hosts[step:]))):
                assert "is unchanged" in walk.typed(command_line, *deploy, on=on, input=VAULT)
            rows += _append_row(walk, NEW if step % 2 else walk.old, name)
        if len(old_managers := [host for host in hosts[step:] if host.startswith("m")]) == 1:
            _check_new_leader_beside(walk, *old_managers)
        assert [each.id for each in cluster.running("vault_keep")] == [task.id]

    assert [client.get(ROWS_URL).body for client in clients] == [rows] * len(hosts)
    assert walk.containers() == before, walk.typed(NEW, "stack", "ps", "--no-trunc", "web")
    wait_for_standby(cluster, "vault_data")


@pytest.mark.parametrize("versions", [FORMAT_6_RELEASE], indirect=True)
def test_a_paused_update_and_the_volume_of_a_down_node_outlast_the_upgrade(walk: UpgradeScenario) -> None:
    """The release has both facts only in old tasks: which version works, and where the previous volume is."""
    cluster = walk.cluster

    def old(words: str) -> str:
        return walk.typed(walk.old, *words.split())

    def new(words: str) -> str:
        return walk.typed(NEW, *words.split())

    def containers() -> set[tuple[str, int]]:
        return {container for host in cluster.up() for container in cluster.containers(host).items()}

    def upgrade(name: str) -> None:
        release.upgrade(walk.new, cluster, name)
        cluster.until(lambda: "(3 of 3 managers in reach" in new("raft status"), "all managers")
        cluster.until(lambda: new("node ls").count("Ready") == 3, "the managers' agents")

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
    before = containers()

    upgrade("m1")
    upgrade("m2")
    _end_leadership(cluster, "m3")
    assert "its update is paused" in new("service scale typo=3")
    assert containers() > before

    before = containers()
    upgrade("m3")
    cluster.until(lambda: "Last Working Version" in new("service inspect --pretty typo"), "format 7")
    new("update --task-history-limit 0")
    cluster.until(lambda: len(cluster.replicas("ledger")) == 1, "the history to be deleted")
    assert containers() == before

    assert "its update is paused" in new("service scale typo=4")
    assert [task.image.partition("@")[0] for task in cluster.running("typo")] == [IMAGE] * 4
    assert old("service ps --filter desired-state=running typo").count("Running") == 8

    new("service rollback -d ledger")
    cluster.until(lambda: any("w1" in task.error for task in cluster.replicas("ledger")), "the task to wait for w1")
    cluster.recover()  # w1 still runs the release
    cluster.until(lambda: [task.host for task in cluster.running("ledger")] == ["w1"], "the rollback")
    assert "first-row" in new("service exec ledger busybox ls /data")


@pytest.mark.parametrize("versions", [FORMAT_4_RELEASE], indirect=True)
def test_either_pyswarmd_supervises_daemons_of_the_other_version(versions: tuple[Path, Path]) -> None:
    with formed_lab(managers=1, workers=0, version=versions[0]) as lab:
        cluster, host = Cluster(lab), lab.host("m1")

        def doctor() -> str:
            return " ".join(host.run("pyswarm", "doctor", check=False).stdout.split())

        def pids() -> list[int]:
            return [daemon_pid(host, f"pyswarm-{name}") for name in ("runtime", "worker", "manager")]

        release.install(versions[1], host)
        assert "the daemons run an earlier release" in doctor()
        host.run("kill", "-9", str(daemon_pid(host, "pyswarm-worker")))
        cluster.until(lambda: cluster.nodes()[0]["EngineVersion"] == VERSION, "the old pyswarmd to start a new worker")

        before = pids()
        host.run("kill", "-9", *host.run("pgrep", "--full", "pyswarm.worker.node").stdout.split())
        cluster.until(lambda: "some daemons (pyswarm-runtime, " in doctor(), "the new pyswarmd to adopt the daemons")
        cluster.until(lambda: cluster.nodes()[0]["Conditions"] == "RestartRequired", "the old manager to show it")
        assert pids() == before

        release.upgrade(versions[1], cluster, "m1")
        cluster.until(lambda: cluster.nodes()[0]["Conditions"] == "", "the condition to clear")
        assert "RestartRequired" not in doctor()


@pytest.mark.parametrize("versions", [FORMAT_4_RELEASE], indirect=True)
def test_opting_out_of_user_namespaces_changes_nothing_before_or_after_an_upgrade(versions: tuple[Path, Path]) -> None:
    with formed_lab(managers=1, workers=0, version=versions[0]) as lab:
        cluster, host = Cluster(lab), lab.host("m1")
        new = release.command_line(versions[1])

        def deploy(command_line: Sequence[str], mode: str) -> subprocess.CompletedProcess[str]:
            keys = f"userns_mode: {mode}, deploy: {{update_config: {{monitor: 100ms}}}}"
            file = f"services: {{web: {{image: '{IMAGE}', {keys}}}}}"
            return host.run(*command_line, "stack", "deploy", "-q", "-c", "-", "s", input=file, check=False)

        cluster.web_image("1")
        deploy(release.command_line(versions[0]), "host").check_returncode()
        before = cluster.containers(host)
        deploy(new, "host").check_returncode()
        assert "until all managers are upgraded" in deploy(new, "auto").stderr
        release.upgrade(versions[1], cluster, "m1")
        cluster.until(lambda: deploy(new, "host").returncode == 0, "the new manager to take the stack")
        assert cluster.containers(host) == before


@pytest.mark.parametrize("versions", [FORMAT_1_RELEASE, FORMAT_2_RELEASE], indirect=True)
def test_a_release_decodes_a_service_with_every_newer_setting(versions: tuple[Path, Path]) -> None:
    wire = to_message(WORKLOAD, types_pb2.ServiceSpec).SerializeToString()
    command = ("env", f"PYTHONPATH={versions[0]}", sys.executable, "-c", DECODE)
    done = subprocess.run(command, input=wire, capture_output=True, check=False)
    assert done.stdout == b"TMPFS VOLUME\n", done.stderr.decode()


@pytest.mark.parametrize("versions", [FORMAT_2_RELEASE], indirect=True)
def test_kubernetes_workloads_run_beside_released_nodes_and_clients(walk: UpgradeScenario) -> None:
    cluster, before = walk.cluster, walk.containers()
    deploy = ("stack", "deploy", "-q", "-c", "-", "shop")
    for name in ("m1", "m2"):
        walk.upgrade(name)
        stored = [walk.typed(NEW, kind, "ls", "-q") for kind in ("service", "secret", "network")]
        assert "until all managers are upgraded" in _refusal(walk, *NEW, *deploy, input=POD)
        assert [walk.typed(NEW, kind, "ls", "-q") for kind in ("service", "secret", "network")] == stored
    walk.upgrade("m3")
    cluster.until(lambda: bool(walk.typed(NEW, *deploy, input=POD)), "format 3")
    assert walk.deploy(NEW).count("is unchanged") == 3

    assert "w1" not in {task.host for task in cluster.running("shop_db")}
    walk.typed(NEW, "stack", "deploy", "-d", "-c", "-", "pinned", input=PINNED)
    cluster.until(lambda: "pgrade" in _why(walk, "pinned_pod"), "`why` to name the old agent")
    _check_old_worker_reaches_pods(walk)
    first_release = release.command_line(release.built(FORMAT_1_RELEASE))
    _check_old_clients_list_and_keep_pods(walk, first_release)
    assert walk.containers() == before, walk.typed(NEW, "stack", "ps", "--no-trunc", "web")
    _check_old_runtime_gets_no_task_volume(walk)
    assert "Secret shop_db" in walk.typed(walk.old, "stack", "rm", "shop")


def _append_row(walk: UpgradeScenario, command_line: Sequence[str], row: str) -> str:
    walk.typed(command_line, "service", "exec", "vault_keep", "busybox", "sh", "-c", f"echo {row} >> /data/rows")
    return f"{row}\n"


@contextmanager
def _under_route_load(clients: Sequence[RouteClient], rows: str) -> Iterator[None]:
    """Every node must answer every request with the rows written so far, and a certificate of the release's CA."""
    stopped = threading.Event()

    def send_requests() -> int:
        rounds = 0
        while not stopped.wait(0.1):
            for client in clients:
                response = client.get(ROWS_URL)
                assert (response.status, response.body[: len(rows)]) == (200, rows)
            rounds += 1
        return rounds

    with ThreadPoolExecutor(max_workers=1) as pool:
        load = pool.submit(send_requests)
        try:
            yield
        finally:
            stopped.set()
    assert load.result() > 1


def _refusal(walk: UpgradeScenario, *command: str, on: str = "m1", input: str | None = None) -> str:
    done = walk.cluster.lab.host(on).run(*command, input=input, check=False, timeout_seconds=90)
    print(done.stderr)
    assert done.returncode != 0, done
    return done.stderr


def _why(walk: UpgradeScenario, service: str) -> str:
    output = walk.cluster.lab.host("m1").run(*NEW, "why", service, check=False).stdout
    print(output)
    return output


def _check_old_worker_reaches_pods(walk: UpgradeScenario) -> None:
    on_w1 = ("--constraint", "node.hostname==w1", "--update-monitor", "100ms", "--network", "shop_default")
    walk.typed(walk.old, "service", "create", "-q", "--name", "client", *on_w1, IMAGE)
    (client,) = walk.cluster.running("client")

    def page(target: str) -> str:
        return walk.typed(walk.old, "exec", client.id, "busybox", "wget", "-qO-", f"http://{target}/name", on="w1")

    walk.cluster.until(lambda: page("db-1.db:8080") == "db-1\n", "a task alias to resolve")
    assert page("db-0.db.default.svc.cluster.local:8080") == "db-0\n"
    assert {page("db:8080"), page("front"), page("front.default.svc.cluster.local")} <= {"db-0\n", "db-1\n"}
    socket = f"unix://{NodePaths(walk.cluster.lab.host('w1').state).docker_socket}"
    for command in (walk.old, ("docker", "-H", socket, "--config", str(walk.cluster.lab.directory))):
        assert "client.1" in walk.typed(command, "ps", on="w1")
        assert "shop_default" in walk.typed(command, "network", "ls", on="w1")
    walk.typed(NEW, "service", "rm", "client")


def _check_old_clients_list_and_keep_pods(walk: UpgradeScenario, first_release: Sequence[str]) -> None:
    def spec() -> object:
        return json.loads(walk.typed(NEW, "service", "inspect", "shop_db"))[0]["Spec"]

    stored, task = spec(), walk.cluster.running("shop_db")[0]
    with _old_docker_api(walk, task.host) as docker:
        for client in (walk.old, first_release, docker):
            # Both releases' CLIs refuse every command that looks up a service with unknown fields.
            by_name = ("service ps shop_db", "service inspect shop_db") if client == docker else ()
            for words in ("service ls", "stack services shop", "stack ps shop", f"node ps {task.host}", *by_name):
                assert "shop_db" in walk.typed(client, *words.split(), on=task.host)
            containers = walk.typed(client, "container", "ls", "-q", on=task.host).split()
            # A release lists the sidecar too, but may not find it by its id.
            inspected = walk.cluster.lab.host(task.host).run(*client, "container", "inspect", *containers, check=False)
            assert task.id in inspected.stdout, inspected.stderr
            for words in ("service update -d --env-add A=1 shop_db", "service scale -d shop_db=3"):
                cause = "the tmpfs at /pages has a source" if client == docker else "upgrade"
                assert cause in _refusal(walk, *client, *words.split(), on=task.host)
        # Without its unknown field this service is valid, so only the managers can refuse the update.
        assert "Upgrade the client" in _refusal(walk, *docker, "service", "scale", "-d", "pinned_idle=1", on=task.host)
    assert spec() == stored


@contextmanager
def _old_docker_api(walk: UpgradeScenario, name: str) -> Iterator[Sequence[str]]:
    """Serve the release's Docker API on an upgraded manager, and yield a `docker` command that uses it."""
    host = walk.cluster.lab.host(name)
    socket = host.state / "old.sock"
    pid = host.run(*walk.old[:-1], START_ENGINE, str(socket), str(host.state)).stdout.strip()
    try:
        yield ("docker", "-H", f"unix://{socket}", "--config", str(walk.cluster.lab.directory))
    finally:
        host.run("kill", pid)


def _check_old_runtime_gets_no_task_volume(walk: UpgradeScenario) -> None:
    cluster, host = walk.cluster, walk.cluster.lab.host("w1")
    runtime = daemon_pid(host, "pyswarm-runtime")
    release.install(walk.new, host)
    host.run("kill", str(daemon_pid(host, "pyswarm-worker")))
    cluster.until(lambda: any("older than its agent" in t.error for t in cluster.replicas("pinned_pod")), "a refusal")
    assert (daemon_pid(host, "pyswarm-runtime"), cluster.running("pinned_pod")) == (runtime, [])
    walk.upgrade("w1")
    cluster.until(lambda: len(cluster.running("pinned_pod")) == 1, "the task to run on the new runtime", 90)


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
