"""Network faults: blocked ports, a low-MTU uplink, and nodes that are cut off, lost, readdressed, or leave."""

import json
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.applications import talker
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.network.connectivity import PORT, ConnectivityProbe
from lib.network.machine import await_local_address

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.switch import BRIDGE
from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = pytest.mark.thorough

APP = f"""
services:
  web:
    image: {talker.IMAGE}
    hostname: web
    ports: ["{PORT}:80", "{PORT}:53/udp"]
    deploy: {{placement: {{constraints: [node.hostname == w1]}}}}
  db:
    image: {talker.IMAGE}
    hostname: db
    deploy: {{placement: {{constraints: [node.hostname == w2]}}}}
networks:
  default: {{enable_ipv6: true}}
"""


@pytest.fixture
def app() -> Iterator[ConnectivityProbe]:
    """A lab of its own: `web` on w1 is published, `db` is on w2, and the manager runs nothing."""
    with formed_lab(managers=1, workers=2) as lab:
        made = ConnectivityProbe(Cluster(lab))
        made.cluster.pyswarm("update", "--data-path-encryption=false")  # the same tunnels on every kernel
        talker.push(lab)
        lab.host("m1").run("pyswarm", "stack", "deploy", "-d", "-c", "-", "app", input=APP)
        for service in ("app_web", "app_db"):
            made.until_running(service, 1)
        web = made.one_of("app_web")
        made.cluster.until(lambda: made.pages(web, "db") == ["db"], "w1 to learn that the task on w2 runs")
        yield made


@contextmanager
def dropping(host: LabHost, what: str) -> Iterator[None]:
    """Have a firewall of the host drop some of what comes in."""
    chain = f"chain input {{ type filter hook input priority 0; {what} drop; }}"
    host.run("nft", "-f", "-", input=f"table inet theirs {{\n{chain}\n}}\n")
    yield
    host.run("nft", "delete", "table", "inet", "theirs")


def restart_worker(app: ConnectivityProbe, host: LabHost) -> None:
    pid = daemon_pid(host, "pyswarm-worker")
    host.run("kill", "-KILL", str(pid))
    app.cluster.until(lambda: daemon_pid(host, "pyswarm-worker") != pid, "another worker")


def test_a_blocked_data_path_port_is_reported_until_it_is_open(app: ConnectivityProbe):
    def warnings() -> str:
        return app.lab.host("m1").run("pyswarm", "node", "ls").stderr

    assert warnings() == ""
    with dropping(app.lab.host("w2"), "udp dport 4789"):
        app.cluster.until(lambda: "udp 4789" in warnings(), "`node ls` to name the port", timeout_seconds=90)
        app.cluster.until(lambda: "udp 4789" in app.cluster.pyswarm("why", "app_db.1"), "`why` to name it")
    app.cluster.until(lambda: not warnings(), "the warning to go", timeout_seconds=90)


def test_a_container_that_shadows_a_service_port_is_reported_until_it_is_gone(app: ConnectivityProbe):
    def warnings() -> str:
        return app.lab.host("m1").run("pyswarm", "node", "ls").stderr

    app.cluster.pyswarm("run", "-d", "--name", "mine", "-p", f"{PORT + 1}:80", talker.IMAGE, on="w2")
    elsewhere = ("--constraint", "node.hostname==w1", "--publish", f"{PORT + 1}:80")
    app.cluster.pyswarm("service", "create", "-d", "--name", "later", *elsewhere, talker.IMAGE)
    words = f"port {PORT + 1}/tcp of a service is shadowed on this node by container mine"
    app.cluster.until(lambda: words in warnings(), "`node ls` to name the container", timeout_seconds=60)
    assert words in app.cluster.pyswarm("why", "later")
    app.cluster.pyswarm("container", "rm", "--force", "mine", on="w2")
    app.cluster.until(lambda: not warnings(), "the warning to go", timeout_seconds=60)


def test_nodes_cut_off_from_the_managers_keep_serving_across_a_worker_restart(app: ConnectivityProbe):
    web = app.one_of("app_web")
    with dropping(app.lab.host("m1"), "tcp dport 2377"):
        app.lab.host("m1").run("kill", "-STOP", str(daemon_pid(app.lab.host("m1"), "pyswarm-manager")))
        for name in ("w1", "w2"):
            restart_worker(app, app.lab.host(name))
        assert app.pages(web, *["db"] * 20) == ["db"] * 20
        assert app.observed_sources("tcp", "m1", "w1", "w2") == [GATEWAY] * 3


def test_killing_the_manager_loses_no_dns_query_and_no_request(app: ConnectivityProbe):
    m1, web = app.lab.host("m1"), app.one_of("app_web")
    questions = talker.inside(app.lab, web.host, web.id, "lookup", "db", "0")
    requests = talker.outside(app.lab, "load", m1.address, str(PORT), "200")
    with talker.meanwhile(questions) as asked, talker.meanwhile(requests) as loaded:
        pid = daemon_pid(m1, "pyswarm-manager")
        m1.run("kill", "-KILL", str(pid))
        app.cluster.until(lambda: daemon_pid(m1, "pyswarm-manager") != pid and bool(app.cluster.nodes()), "a manager")
        # The client's node receives its full state again before it receives this change.
        app.cluster.pyswarm("service", "scale", "-d", "app_db=2")
        app.cluster.until(lambda: len(app.looked_up(web, "tasks.db")) == 2, "the new task's name")
    assert (asked["lost"], loaded["failed"]) == (0, 0)


def test_a_cluster_with_its_own_pool_port_and_data_addresses_uses_them_alone():
    with formed_lab(managers=1, workers=1) as lab:
        app, m1, w1 = ConnectivityProbe(Cluster(lab)), lab.host("m1"), lab.host("w1")
        talker.push(lab)
        for number, host in enumerate((w1, m1), start=1):
            host.run("pyswarm", "leave", "--force", timeout_seconds=120)
            host.run("ip", "address", "add", f"10.78.0.{number}/24", "dev", "eth0")
        own = ("--default-addr-pool", "10.123.0.0/16", "--data-path-port", "7789", "--data-path-addr", "10.78.0.2")
        m1.run("pyswarm", "init", "--advertise-addr", m1.address, *own)
        token = app.cluster.pyswarm("join-token", "-q", "worker").strip()
        where = ("--advertise-addr", w1.address, "--data-path-addr", "10.78.0.1")
        w1.run("pyswarm", "join", "--token", token, *where, f"{m1.address}:2377", timeout_seconds=120)
        m1.run("pyswarm", "stack", "deploy", "-d", "-c", "-", "app", input=APP.replace("== w2", "== m1"))
        for service in ("app_web", "app_db"):
            app.until_running(service, 1)
        web = app.one_of("app_web")
        with dropping(m1, "udp dport . ip saddr . ip daddr != { 7789 . 10.78.0.1 . 10.78.0.2 }"):
            app.cluster.until(lambda: app.pages(web, "db") == ["db"], "the other node's task to answer")
        assert app.addresses(web)[0].startswith("10.123.")
        app.cluster.pyswarm("update", "--default-addr-pool", "10.124.0.0/16", "--default-addr-pool-mask-length", "24")
        app.cluster.pyswarm("network", "create", "later")
        assert "10.124.0.0/24" in app.cluster.pyswarm("network", "inspect", "later")


def test_connections_to_a_node_that_is_lost_are_reset(app: ConnectivityProbe):
    web = app.one_of("app_web")
    (virtual,) = app.looked_up(web, "db")
    with app.socket_of(web, socket.SOCK_STREAM) as line:
        line.connect((virtual, 80))
        app.lab.host("w2").partition()
        line.send(b"GET / HTTP/1.1\r\n\r\n")
        with pytest.raises(ConnectionResetError):
            line.recv(100)


def test_large_responses_pass_a_node_with_a_smaller_mtu_and_a_new_address(app: ConnectivityProbe):
    w2, node_file = app.lab.host("w2"), app.lab.host("w2").state / "var/lib/pyswarm/node.json"
    app.lab.switch.ip("link", "set", "port-w2", "mtu", "1400")
    w2.run("ip", "link", "set", "eth0", "mtu", "1400")
    w2.run("ip", "address", "add", "10.77.3.3/16", "dev", "eth0")
    node_file.write_text(json.dumps(json.loads(node_file.read_text()) | {"data_path_addr": "10.77.3.3"}))
    with dropping(w2, f"ip daddr {w2.address} udp dport 4789"):
        restart_worker(app, w2)
        web, db = app.one_of("app_web"), app.one_of("app_db")
        app.cluster.until(lambda: app.pages(web, "db") == ["db"], "the tunnel to follow the node")
        for one, other in ((web, db), (db, web)):
            pouring = talker.inside(app.lab, one.host, one.id, "pour", app.addresses(other)[0], "0.3")
            assert talker.result_of(pouring)["gbit_s"] > 0.05


def test_a_port_of_a_service_on_a_network_with_ipv6_is_published_for_ipv6_on_every_node(app: ConnectivityProbe):
    addresses = [f"fd77::{number}" for number in (2, 3, 4)]
    app.lab.switch.ip("address", "add", "fd77::1/64", "dev", BRIDGE, "nodad")
    await_local_address(Path(f"/proc/{app.lab.switch.process.pid}/ns/net"), "fd77::1")
    for host, address in zip(app.lab.hosts.values(), addresses, strict=True):
        host.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
        await_local_address(Path(f"/proc/{host.init.pid}/ns/net"), address)
    for kind in ("tcp", "udp"):
        assert app.observed_sources(kind, *addresses) == ["fd77::1"] * 3
    assert app.execute(app.one_of("app_web"), "ping -6 -c 1 db").returncode == 0


def test_flushed_rules_are_restored(app: ConnectivityProbe):
    for host in app.lab.hosts.values():
        host.run("nft", "flush", "ruleset")

    def answers() -> bool:
        try:
            return app.observed_sources("tcp", "m1", "w1", "w2") == [GATEWAY] * 3
        except subprocess.CalledProcessError:
            return False

    app.cluster.until(answers, "every node to answer again")


@pytest.mark.parametrize("worker_runs", [True, False], ids=["in order", "with a worker that is killed meanwhile"])
def test_a_node_that_leaves_removes_all_network_state(app: ConnectivityProbe, worker_runs: bool):
    w1 = app.lab.host("w1")
    assert str(w1.state) in w1.run("findmnt", "-ln", "-t", "nsfs").stdout
    if not worker_runs:
        pid = daemon_pid(w1, "pyswarm-worker")
        w1.run("kill", "-STOP", str(pid))
        # Kill the worker once it has been asked to leave: that signal stays pending while the process is stopped.
        kill_script = f"until grep -q '^ShdPnd:.*[1-9a-f]' /proc/{pid}/status; do sleep 0.05; done; kill -KILL {pid}"
        w1.run("sh", "-c", f"({kill_script}) >/dev/null 2>&1 &")
    w1.run("pyswarm", "leave", timeout_seconds=120)
    assert [line.split()[0].partition("@")[0] for line in w1.run("ip", "-br", "link").stdout.splitlines()] == [
        "lo",
        "eth0",
    ]
    for command in ("ss -Hltun", "pgrep -f pyswarm.worker.dns"):
        assert w1.run(*command.split(), check=False).stdout == "", command
    # A host also has copies of the mounts that other tests had when it booted.
    assert str(w1.state) not in w1.run("findmnt", "-ln", "-t", "nsfs", check=False).stdout
    assert not re.search("pyswarm|psw", w1.run("nft", "list", "ruleset").stdout)
    assert len(w1.run("ip", "rule").stdout.splitlines()) == 3
