"""Rolling reboots of a lab whose hosts really restart, with a routed service and PostgreSQL under load."""

import http.client
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import cycle
from pathlib import Path
from threading import Event
from typing import Any

import grpc
import pytest
from lib.applications.postgres import BIN, DATA, PORT, POSTGRES, RowWriter
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster, by_host
from lib.labs.laptop import Laptop
from lib.labs.rebooting_lab import rebooting_lab
from lib.monitoring.notification_receivers import HttpReceiver
from lib.routes.route_lab import RouteLab
from lib.routes.route_load import lossless_load
from lib.volumes.volume_lab import wait_for_standby

from pyswarm.deploy.lab.topology import GATEWAY
from pyswarm.proto.model.states import Availability, NodeState
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc
from pyswarm.worker.kernel import namespaces

pytestmark = pytest.mark.exhaustive

URL = "http://shop.test/"
REBOOT = ("node", "reboot")


class LoadBalancer:
    """Stands for a load balancer in front of the cluster: it uses only the nodes that are ready and active.

    A node that returns must also pass a health check: it is ready a moment before its published ports answer.
    """

    def __init__(self, routes: RouteLab) -> None:
        self._lab = routes.lab
        self._clients = {name: routes.client(name) for name in self._lab.hosts}
        self._rotation = cycle(self._clients)
        self.serving = set(self._clients)

    @contextmanager
    def checking(self) -> Iterator[None]:
        stop = Event()
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(self._check, stop)
            try:
                yield
            finally:
                stop.set()
        future.result()

    def next_node(self) -> str:
        return next(name for name in self._rotation if name in self.serving)

    def connection(self, url: str) -> "BalancedConnection":
        node = self.next_node()
        return BalancedConnection(self, node, self._clients[node].connection(url))

    def _check(self, stop: Event) -> None:
        for manager in cycle(host for host in self._lab.hosts.values() if host.plan.is_manager):
            if stop.wait(0.2):
                return
            self._lab.refresh()
            if manager.name not in self.serving or not manager.is_running:
                continue
            with suppress(grpc.RpcError), grpc.insecure_channel(f"unix:{manager.manager_socket}") as channel:
                nodes = control_pb2_grpc.ControlStub(channel).ListNodes(control_pb2.ListNodesRequest(), timeout=1).nodes
                active = {
                    node.description.hostname
                    for node in nodes
                    if node.spec.availability == Availability.ACTIVE and node.status.state != NodeState.DOWN
                }
                self.serving = {name for name in active if name in self.serving or self._is_healthy(name)}

    def _is_healthy(self, node: str) -> bool:
        with suppress(OSError, http.client.HTTPException):
            return self._clients[node].get(URL, timeout_seconds=1).status == 200
        return False


class BalancedConnection:
    """A connection that looks closed between two requests once its node has left the load balancer."""

    def __init__(self, balancer: LoadBalancer, node: str, connection: http.client.HTTPConnection) -> None:
        self._balancer, self._node, self._connection = balancer, node, connection

    def __getattr__(self, name: str) -> Any:
        is_removed = name == "sock" and self._node not in self._balancer.serving
        return None if is_removed else getattr(self._connection, name)


class OutsideRowWriter(RowWriter):
    """Writes from the lab's gateway, since every host reboots."""

    def __init__(self, cluster: Cluster, balancer: LoadBalancer) -> None:
        super().__init__(cluster, "m1")
        self._balancer = balancer

    def _psql(self, statement: str) -> subprocess.CompletedProcess[str]:
        lab = self._cluster.lab
        server = f"host={lab.host(self._balancer.next_node()).address} port={PORT} user=postgres connect_timeout=2"
        command = lab.switch.command(f"{BIN}/psql", "-XAtq", server, "-c", statement)
        return subprocess.run(command, capture_output=True, text=True, timeout=10, check=False)


def column(cluster: Cluster, key: str) -> dict[str, str]:
    cluster.lab.refresh()
    return {node["Hostname"]: node[key] for node in cluster.nodes()}


def wait_for_status(cluster: Cluster, text: str, timeout_seconds: float = 120) -> None:
    def has_text() -> bool:
        time.sleep(1)
        cluster.lab.refresh()
        return text in cluster.pyswarm(*REBOOT, "--status")

    try:
        cluster.until(has_text, f"the status {text!r}", timeout_seconds)
    except TimeoutError as error:
        error.add_note(cluster.pyswarm(*REBOOT, "--status"))
        raise


@pytest.mark.timeout(1200)
def test_five_nodes_reboot_under_load_without_a_failed_request_or_a_lost_row(tmp_path_factory: pytest.TempPathFactory):
    with rebooting_lab(managers=3, workers=2) as cluster:
        lab, routes = cluster.lab, RouteLab(cluster)
        for host in lab.hosts.values():
            (host.state / "run/reboot-required.pkgs").write_text("libc6\n")
            (host.state / "run/reboot-required").touch()
        routes.create_backend("shop", "shop.test:8000/http", "--replicas", "3")
        cluster.pyswarm(
            *("service", "create", "-d", "--name", "db", "--publish", f"{PORT}:{PORT}", "--update-monitor", "1s"),
            *("--mount", f"source=pg,target={DATA},volume-driver=cluster,volume-opt=standby=10s"),
            push_to_lab(lab, debian_image(POSTGRES), "postgres:1"),
        )
        for name in lab.hosts:
            routes.wait_for(routes.client(name), URL)
        balancer = LoadBalancer(routes)
        writer = OutsideRowWriter(cluster, balancer)
        cluster.until(writer.is_ready, "PostgreSQL to answer", 120)
        wait_for_standby(cluster, "pg")
        cluster.until(lambda: set(column(cluster, "Reboot").values()) == {"Required"}, "every node to need a reboot")
        first_boots, first_leader = {name: host.init for name, host in lab.hosts.items()}, cluster.leader()
        print(cluster.pyswarm("node", "ls"), preview := cluster.pyswarm(*REBOOT, "--all", "--dry-run"))
        assert f"5. {first_leader} (leader): updated packages: libc6" in preview

        # The command runs outside the lab's hosts, so every manager that it connects to reboots under it.
        laptop = Laptop(lab, tmp_path_factory.mktemp("home"))
        credentials = cluster.pyswarm("user", "create", "--role", "admin", "--credentials", "alice")
        laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()
        assert "--yes" in laptop.run("pyswarm", *REBOOT, "--all").stderr
        with (
            balancer.checking(),
            lossless_load([balancer], URL),  # type: ignore[list-item]
            writer.writing(on_acknowledged=lambda: time.sleep(0.3)),
        ):
            started_at = time.monotonic()
            command = lab.switch.command("pyswarm", *REBOOT, "--all", "--if-required", "--yes")
            subprocess.run(command, env=laptop.environment, timeout=900, check=True)
            print(f"{time.monotonic() - started_at:.0f} s, {len(writer.acknowledged)} rows")
            writer.wait_for_rows("the reboots", rows=3)

        assert set(column(cluster, "Reboot").values()) == {""}
        assert set(column(cluster, "Availability").values()) == {"Active"}
        assert all(host.is_running and host.init != first_boots[name] for name, host in lab.hosts.items())
        assert cluster.leader() != first_leader
        assert set(writer.acknowledged) <= writer.stored()


@pytest.mark.journey("reboots")
def test_a_worker_is_drained_rebooted_and_used_again():
    with rebooting_lab(managers=1, workers=1) as cluster:
        cluster.deploy_web(2)
        first_boot = cluster.lab.host("w1").init
        (drained,) = (replica.id for replica in cluster.running() if replica.host == "w1")
        cluster.pyswarm(*REBOOT, "--yes", "w1", timeout_seconds=180)

        cluster.lab.refresh()
        assert cluster.lab.host("w1").init != first_boot
        cluster.until(lambda: by_host(cluster.running()) == {"m1": 1, "w1": 1}, "the tasks to be rebalanced")
        assert drained not in {replica.id for replica in cluster.running()}


@pytest.mark.timeout(600)
def test_failures_a_new_leader_and_cancellation(tmp_path_factory: pytest.TempPathFactory):
    script = tmp_path_factory.mktemp("script") / "reboot.sh"
    with rebooting_lab(managers=3, workers=1, script=script) as cluster:
        lab, worker = cluster.lab, cluster.lab.host("w1")
        assert lab.switch.process is not None
        gateway_namespace = Path(f"/proc/{lab.switch.process.pid}/ns/net")
        with namespaces.within(gateway_namespace, lambda: HttpReceiver(GATEWAY)) as receiver:
            cluster.pyswarm("notify", "add", "hook", f"json://{receiver.address}/")

            script.write_text("echo no such unit; exit 3")
            error = cluster.refused(*REBOOT, "--yes", "--timeout", "5s", "w1", "m3", on="m1", timeout_seconds=120)
            print(error)
            assert "exited with status 3: no such unit" in error
            assert column(cluster, "Availability")["w1"] == "Active"

            script.write_text("kill -TERM 1")  # powers the host off
            error = cluster.refused(*REBOOT, "--resume", on="m1", timeout_seconds=240)
            print(error)
            assert (worker.is_running, "after 5 s" in error) == (False, True)
            cluster.until(lambda: any(b"after 5 s" in r.body for r in receiver.requests), "a notification", 120)
            print([request.json for request in receiver.requests])

        # The worker's late return counts as its reboot. The leader then loses power, and its successor continues.
        cluster.recover()
        first_boot = worker.init
        cluster.pyswarm(*REBOOT, "--resume", "--detach")
        lab.kill(leader := cluster.leader())
        wait_for_status(cluster, f"manager {leader} is not an up-to-date voter")
        lab.boot(leader)
        wait_for_status(cluster, "completed")
        print(status := cluster.pyswarm(*REBOOT, "--status"))
        assert ("w1: rebooted" in status, "m3: rebooted" in status, worker.init) == (True, True, first_boot)

        script.write_text("true")  # the node never goes down
        cluster.pyswarm(*REBOOT, "--yes", "--detach", "w1", "m2")
        wait_for_status(cluster, "w1: rebooting")
        assert column(cluster, "Availability")["w1"] == "Drain"
        print(cluster.pyswarm(*REBOOT, "--cancel"))
        assert set(column(cluster, "Availability").values()) == {"Active"}
        assert "cancelled" in cluster.refused(*REBOOT, "--watch", on="m1")

        window = cluster.pyswarm(*REBOOT, "--window", "sun 03:00-05:00", "--time-zone", "Europe/Berlin")
        assert "Sunday 03:00-05:00 Europe/Berlin" in window
        assert "none" in cluster.pyswarm(*REBOOT, "--no-window")
