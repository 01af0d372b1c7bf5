"""Port maps, ready aliases and task aliases from a stack file, on a lab of two hosts."""

import json
import socket
import subprocess
from collections.abc import Iterator

import pytest
from lib.applications import talker
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.network.connectivity import ConnectivityProbe

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

DOMAIN = "a-service-with-a-long-name.in-a-namespace-with-a-long-name.svc.cluster.local"

STACK = """
services:
  client:
    image: {image}
    deploy: {{placement: {{constraints: [node.hostname == m1]}}}}
  web:
    image: {image}
    hostname: web-{{{{.Task.Ordinal}}}}
    domainname: {domain}
    command: {command}
    stop_signal: {stop_signal}
    networks:
      default:
        ready_aliases: [web-ready]
        task_aliases: [web-all, "web-{{{{.Task.Ordinal}}}}.{domain}"]
        port_map: {{8000: {port}, 5353/udp: 53}}
    deploy:
      replicas: 3
      update_config: {{order: start-first, monitor: 100ms}}
"""

MEMBERS = """
services:
  db:
    image: {image}
    environment: {{NAME: "db-{{{{.Task.Ordinal}}}}.db", VERSION: "{version}"}}
    pre_start: [{{command: [sh, -c, "nslookup -type=a $$NAME."], per_replica: true}}]
    pre_stop: [{{command: [sleep, "1"]}}]
    networks: {{shop_default: {{task_aliases: ["db-{{{{.Task.Ordinal}}}}.db"]}}}}
    deploy: {{replicas: 2, stable_slots: ordered, update_config: {{monitor: 100ms}}}}
networks:
  shop_default: {{external: true}}
"""
"""The init container fails unless the task's own name resolves. `pre_stop` keeps a replacement waiting."""

HTTPD = '[sh, -c, "mkdir /www; echo httpd > /www/index.html; exec httpd -f -h /www -p 8080"]'


def deploy(cluster: Cluster, *, command: str = f"[{talker.INSIDE}, serve]", port: int = 80) -> None:
    stop_signal = "SIGKILL" if command == HTTPD else "SIGTERM"
    file = STACK.format(image=talker.IMAGE, domain=DOMAIN, command=command, port=port, stop_signal=stop_signal)
    cluster.lab.host("m1").run("pyswarm", "stack", "deploy", "-c", "-", "shop", input=file, timeout_seconds=120)
    ConnectivityProbe(cluster).until_running("shop_web", 3)


@pytest.fixture(scope="module")
def shop() -> Iterator[ConnectivityProbe]:
    with formed_lab(managers=1, workers=1) as lab:
        talker.push(lab)
        deploy(cluster := Cluster(lab))
        yield ConnectivityProbe(cluster)


def test_aliases_lead_to_the_tasks_and_a_task_knows_its_long_name(shop: ConnectivityProbe) -> None:
    client, tasks = shop.one_of("shop_client"), sorted(shop.cluster.running("shop_web"), key=lambda task: task.name)
    addresses = [shop.addresses(task)[0] for task in tasks]
    assert {task.host for task in tasks} == {"m1", "w1"}
    assert shop.looked_up(client, "web-ready") == shop.looked_up(client, "web-all") == set(addresses)
    assert shop.looked_up(client, "web").isdisjoint(addresses)
    for ordinal, (task, address) in enumerate(zip(tasks, addresses, strict=True)):
        name = f"web-{ordinal}.{DOMAIN}"
        assert shop.execute(task, "hostname -f").stdout == f"{name}\n"
        assert shop.pages(client, f"{name}:8000") == [f"web-{ordinal}"]
        assert f"name = {name}\n" in shop.execute(client, f"nslookup {address}").stdout
    assert "NXDOMAIN" in shop.execute(client, f"nslookup web-3.{DOMAIN}").stdout


def test_udp_is_mapped_through_the_virtual_ip(shop: ConnectivityProbe) -> None:
    client = shop.one_of("shop_client")
    (vip,) = shop.looked_up(client, "web")
    with shop.socket_of(client, socket.SOCK_DGRAM) as caller:
        caller.connect((vip, 5353))
        caller.send(b"hello")
        assert caller.recv(100).startswith(b"web-")


def test_no_request_fails_through_a_restart_of_the_worker_and_an_update_of_the_target_port(
    shop: ConnectivityProbe,
) -> None:
    cluster, client, w1 = shop.cluster, shop.one_of("shop_client"), shop.lab.host("w1")
    (vip,) = shop.looked_up(client, "web")
    before = {task.id for task in cluster.running("shop_web")}
    with talker.meanwhile(talker.inside(shop.lab, "m1", client.id, "load", vip, "8000", "100")) as report:
        worker = daemon_pid(w1, "pyswarm-worker")
        w1.run("kill", "-KILL", str(worker))
        cluster.until(lambda: daemon_pid(w1, "pyswarm-worker") != worker, "another worker to start")
        deploy(cluster, command=HTTPD, port=8080)
    assert (report["failed"], report["first"]) == (0, "Success")
    assert report["requests"] > 100
    assert before.isdisjoint(task.id for task in cluster.running("shop_web"))
    assert shop.pages(client, "web:8000", "web-ready:8000") == ["httpd"] * 2


def test_a_slots_name_exists_for_init_containers_and_has_one_address_throughout_an_update(
    shop: ConnectivityProbe,
) -> None:
    def deploy_members(version: int) -> None:
        file = MEMBERS.format(image=talker.IMAGE, version=version)
        shop.lab.host("m1").run("pyswarm", "stack", "deploy", "-c", "-", "data", input=file, timeout_seconds=120)
        shop.until_running("data_db", 2)

    deploy_members(1)
    client = shop.one_of("shop_client")
    before = shop.looked_up(client, "db-0.db")
    watch = talker.inside(shop.lab, "m1", client.id, "watch", "db-0.db")
    with subprocess.Popen(watch, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as watcher:
        deploy_members(2)
        changes, _ = watcher.communicate()
    assert [json.loads(line)["addresses"] for line in changes.splitlines()] == [1]
    assert shop.looked_up(client, "db-0.db").isdisjoint(before)
    assert [task.error for task in shop.cluster.replicas("data_db")] == [""] * 4
