"""Service discovery and connectivity: two typical stacks that share a network, on five hosts."""

import json
import socket
from collections.abc import Iterator

import pytest
from lib.applications import talker
from lib.labs.cluster import Cluster, daemon_pid
from lib.network.connectivity import PORT, ConnectivityProbe

from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = pytest.mark.journey("networks")

BLOG = f"""
services:
  wordpress:
    image: {talker.IMAGE}
    networks: [default, shared]
    ports: ["{PORT}:80", "{PORT}:53/udp"]
    deploy:
      placement: {{constraints: [node.hostname != m1, node.hostname != m2]}}
      update_config: {{order: start-first, parallelism: 2, monitor: 100ms}}
  db:
    image: {talker.IMAGE}
    hostname: blog-db
    networks:
      default: {{aliases: [mysql]}}
      shared:
      vault:
    deploy: {{placement: {{constraints: [node.hostname == m1]}}}}
  backup:
    image: {talker.IMAGE}
    networks: [vault]
    healthcheck: {{test: [HTTP, "80"], interval: 200ms}}
    deploy: {{placement: {{constraints: [node.hostname == w1]}}}}
networks:
  shared: {{external: true}}
  vault: {{internal: true}}
"""

SHOP = f"""
services:
  db:
    image: {talker.IMAGE}
    hostname: shop-db
    networks: [shared]
    deploy: {{placement: {{constraints: [node.hostname == w1]}}}}
  picky:
    image: {talker.IMAGE}
    command: sh -c 'mkdir /www; echo picky > /www/index.html; exec httpd -f -h /www -p $$(hostname -i):80'
    ports: ["{PORT + 1}:80"]
    stop_signal: SIGKILL
  cache:
    image: {talker.IMAGE}
    networks: [default, shared]
    deploy:
      endpoint_mode: dnsrr
      mode: global
      placement: {{constraints: [node.role == worker]}}
networks:
  shared: {{external: true}}
"""

REPLICAS = {"blog_wordpress": 1, "blog_db": 1, "blog_backup": 1, "shop_db": 1, "shop_cache": 2, "shop_picky": 1}


@pytest.fixture(scope="module")
def stacks(lab_cluster: Cluster) -> Iterator[ConnectivityProbe]:
    cluster, made = lab_cluster, ConnectivityProbe(lab_cluster)
    if not cluster.has_recovered:
        cluster.recover()
    cluster.remove_web()
    talker.push(cluster.lab)
    cluster.pyswarm("network", "create", "--driver", "overlay", "--attachable", "shared")
    for name, file in (("blog", BLOG), ("shop", SHOP)):
        cluster.lab.host("m1").run("pyswarm", "stack", "deploy", "-d", "-c", "-", name, input=file)
    for service, replicas in REPLICAS.items():
        made.until_running(service, replicas)
    yield made
    cluster.recover()
    cluster.pyswarm("stack", "rm", "blog", "shop")
    cluster.pyswarm("network", "rm", "shared")
    cluster.until(lambda: not any(cluster.containers(h) for h in cluster.up()), "every container to be gone")


def test_a_stack_finds_its_database_on_another_node_by_any_of_its_names(stacks: ConnectivityProbe):
    names = ("db", "DB", "mysql", "blog_db", "tasks.db", "db.blog_default", "blog-db")
    assert stacks.pages(stacks.one_of("blog_wordpress"), *names) == ["blog-db"] * len(names)


def test_stacks_that_share_a_network_each_have_their_own_db_and_can_name_the_others(stacks: ConnectivityProbe):
    assert stacks.pages(stacks.one_of("blog_wordpress"), *["db"] * 8, "shop_db") == ["blog-db"] * 8 + ["shop-db"]
    assert stacks.pages(stacks.one_of("shop_cache"), *["db"] * 8, "blog_db") == ["shop-db"] * 8 + ["blog-db"]


def test_a_service_without_a_virtual_ip_resolves_to_all_its_tasks(stacks: ConnectivityProbe):
    tasks = {stacks.addresses(task)[0] for task in stacks.cluster.running("shop_cache")}
    assert len(tasks) == 2
    assert stacks.looked_up(stacks.one_of("blog_db"), "shop_cache") == tasks


def test_a_broadcast_reaches_no_task_even_on_the_same_node(stacks: ConnectivityProbe):
    sender = stacks.one_of("shop_db")
    assert sender.host in {task.host for task in stacks.cluster.running("shop_cache")}
    (far_away,) = stacks.looked_up(sender, "blog_db")
    with stacks.socket_of(sender, socket.SOCK_DGRAM) as line:
        line.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        line.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        for address in ("255.255.255.255", "224.0.0.1", far_away):
            line.sendto(b"who is there?", (address, 53))
        assert set(iter(lambda: line.recv(100).split()[0], b"blog-db")) <= {b"shop-db"}


def test_networks_are_isolated_and_an_internal_one_has_no_outside_access(stacks: ConnectivityProbe):
    backup, shop = stacks.one_of("blog_backup"), stacks.one_of("shop_db")
    assert backup.host == shop.host
    (in_vault,) = stacks.addresses(backup)
    assert stacks.pages(shop, in_vault, "blog_backup", seconds=1) == ["-", "-"]
    assert stacks.pages(backup, "db", *stacks.addresses(shop), f"{GATEWAY}:5000/v2") == ["blog-db", "-", "-", "-"]
    on_the_same_bridge = stacks.addresses(next(t for t in stacks.cluster.running("shop_cache") if t.host == "w1"))[-1]
    assert stacks.pages(shop, on_the_same_bridge, seconds=1) == ["-"]
    assert stacks.pages(shop, f"{GATEWAY}:5000/v2") != ["-"], "others get out"


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_every_node_answers_on_a_published_port_and_the_task_sees_the_client(stacks: ConnectivityProbe, kind: str):
    assert stacks.observed_sources(kind, *stacks.lab.hosts) == [GATEWAY] * 5
    assert stacks.observed_sources(kind, "m1", "m2", own_port=40_000) == [GATEWAY] * 2, "as load balancers use one port"


def test_a_published_port_reaches_a_program_that_listens_on_its_host_name_alone(stacks: ConnectivityProbe):
    nodes = [f"{host.address}:{PORT + 1}" for host in stacks.lab.hosts.values()]
    assert stacks.pages(stacks.one_of("shop_cache"), "picky", *nodes) == ["picky"] * 6


def test_no_request_fails_while_a_service_is_scaled_updated_and_drained(stacks: ConnectivityProbe):
    lab, change = stacks.lab, stacks.cluster.pyswarm
    by_mesh = talker.outside(lab, "load", lab.host("m1").address, str(PORT), "200")
    (vip, _) = json.loads(change("service", "inspect", "blog_wordpress"))[0]["Endpoint"]["VirtualIPs"]
    by_vip = talker.inside(lab, "m1", stacks.one_of("blog_db").id, "load", vip["Addr"].partition("/")[0], "80", "200")
    with talker.meanwhile(by_mesh) as through_mesh, talker.meanwhile(by_vip) as through_vip:
        for replicas in (20, 1, 4):
            change("service", "scale", "-d", f"blog_wordpress={replicas}")
            stacks.until_running("blog_wordpress", replicas)
        before = {replica.id for replica in stacks.cluster.running("blog_wordpress")}
        change("service", "update", "--force", "--quiet", "blog_wordpress")
        assert not before & {replica.id for replica in stacks.cluster.running("blog_wordpress")}
        change("node", "update", "--availability", "drain", "--wait", "w2")
        change("node", "update", "--availability", "active", "w2")
        change("service", "scale", "-d", "blog_wordpress=1")
        stacks.until_running("blog_wordpress", 1)
        stacks.until_running("shop_cache", 2)
    for report in (through_mesh, through_vip):
        assert (report["failed"], report["first"]) == (0, "Success")
        assert report["requests"] > 200


def test_killing_the_daemons_loses_no_dns_query_and_no_request(stacks: ConnectivityProbe):
    lab, asker = stacks.lab, stacks.one_of("shop_db")
    host = lab.host(asker.host)
    questions = talker.inside(lab, asker.host, asker.id, "lookup", "blog_db", "0")
    requests = talker.outside(lab, "load", host.address, str(PORT), "200")
    with talker.meanwhile(questions) as asked, talker.meanwhile(requests) as loaded:
        for daemon in ("pyswarm-names", "pyswarm-worker", "pyswarm-runtime"):
            pid = daemon_pid(host, daemon)
            host.run("kill", "-KILL", str(pid))
            stacks.cluster.until(lambda d=daemon, p=pid: daemon_pid(host, d) != p, f"another {daemon}")
        stacks.cluster.until(lambda: stacks.pages(asker, "blog_db") == ["blog-db"], "the runtime to answer")
    assert (asked["lost"], loaded["failed"]) == (0, 0)
    assert stacks.one_of("shop_db").id == asker.id


def test_a_container_is_connected_to_an_attachable_network_and_disconnected_on_a_worker(stacks: ConnectivityProbe):
    backup, on_m1, ask = stacks.one_of("blog_backup"), stacks.one_of("blog_db").id, stacks.cluster.pyswarm
    assert "not manually attachable" in stacks.cluster.refused("network", "connect", "shop_default", on_m1, on="m1")
    ask("network", "connect", "--alias", "guest", "shared", backup.id, on="w1")
    stacks.cluster.until(lambda: stacks.pages(backup, "shop_db") == ["shop-db"], "the other stack to be reached")
    stacks.cluster.until(lambda: stacks.pages(stacks.one_of("blog_db"), "guest") == [backup.id[:12]], "its alias")
    ask("network", "disconnect", "shared", backup.id, on="w1")
    stacks.cluster.until(lambda: len(stacks.addresses(backup)) == 1, "its link to go")


def test_a_network_in_use_or_a_subnet_that_is_taken_is_refused_by_name(stacks: ConnectivityProbe):
    assert "is in use by service" in stacks.cluster.refused("network", "rm", "shared", on="m2")
    subnet = json.loads(stacks.cluster.pyswarm("network", "inspect", "shared"))[0]["IPAM"]["Config"][0]["Subnet"]
    assert "shared" in stacks.cluster.refused("network", "create", "--subnet", subnet, "other", on="m2")


def test_tasks_on_the_host_network_and_on_none(stacks: ConnectivityProbe):
    cluster = stacks.cluster
    for network in ("host", "none"):
        cluster.pyswarm("service", "create", "-d", "--name", network, "--network", network, talker.IMAGE)
    try:
        for network in ("host", "none"):
            stacks.until_running(network, 1)
        on_host = stacks.one_of("host")
        assert stacks.pages(stacks.one_of("shop_db"), stacks.lab.host(on_host.host).address) == [on_host.host]
        assert stacks.addresses(stacks.one_of("none")) == []
    finally:
        cluster.pyswarm("service", "rm", "host", "none")
