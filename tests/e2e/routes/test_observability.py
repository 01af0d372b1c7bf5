"""Traffic figures, request logs, and deploys that wait until every proxy has loaded their routes."""

import json
import re
import time

import pytest
from lib.routes.haproxy import can_pass_on_tables
from lib.routes.route_lab import CLIENT_ADDRESS, RouteLab, route_lab

from pyswarm.manager.features.routes.haproxy.statistics import COMMAND_PORT
from pyswarm.proto.model.routes import PROXY_NAME

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]


def keeps_counters_at_reloads(routes: RouteLab) -> bool:
    """HAProxy 2.6 does not in a task's first seconds. Once it does, so do the processes that follow it."""
    responses = []
    for task in routes.list_routes(with_traffic=True).proxy_tasks:
        host = routes.lab.host(task.node_name)
        enter = ("nsenter", "--net", f"--target={routes.cluster.containers(host)[task.task_id]}")
        responses.append(host.run(*enter, "sh", "-c", f"echo show peers | busybox nc 127.0.0.1 {COMMAND_PORT}").stdout)
    return [can_pass_on_tables(response.encode()) for response in responses] == [True, True]


def test_traffic_logs_and_reloads_are_reported():
    with route_lab() as routes:
        cluster = routes.cluster
        routes.create_backend("shop", "shop.test:8000/https")
        routes.create_backend("blog", "blog.test:8001/http")
        cluster.until(lambda: len(cluster.running(PROXY_NAME)) == 2, "a proxy on each node")
        clients = [routes.client(node) for node in ("m1", "w1")]
        routes.wait_for(clients[0], "https://shop.test/")
        routes.wait_for(clients[0], "http://blog.test/", status=503)
        assert re.search(r"- - blog\.test 503 - blog failed \(S.\)", cluster.pyswarm("route", "logs", "blog"))

        def publish(host: str) -> tuple[str, ...]:
            return "service", "update", "--publish-add", f"{host}:8000/https", "shop"

        def read_counters() -> list[str]:
            return re.findall(r'route_requests_total\{host="new.test".*\} (\S+)', cluster.pyswarm("metrics"))

        cluster.until(lambda: keeps_counters_at_reloads(routes), "the end of HAProxy's resynchronization")
        cluster.pyswarm("proxy", "update", "--access-log")
        cluster.pyswarm(*publish("new.test"))
        for number, client in enumerate(clients * 10):
            assert client.get(f"https://new.test/{number}?token=hunter2").status == 200
        for client in clients * 30:
            client.get("https://shop.test/")
        listing = json.loads(cluster.pyswarm("route", "ls", "-f", "host=new", "--format", "json"))
        assert (listing["RequestsPerMinute"], listing["ServerErrorsPerMinute"]) == (20, 0)
        counters = read_counters()
        assert (len(counters), sum(map(float, counters))) == (2, 20)
        lines = cluster.pyswarm("route", "logs", "--tail", "2", "new.test").splitlines()
        assert [line.split()[1:5] for line in lines] == [
            [CLIENT_ADDRESS, "GET", f"new.test/{n}", "200"] for n in (18, 19)
        ]
        assert len(cluster.pyswarm("route", "logs", "-f", "-n", "3", "--until", str(time.time() + 3)).splitlines()) == 3
        assert "hunter2" not in cluster.pyswarm("service", "logs", PROXY_NAME)
        print(cluster.pyswarm("route", "ls", "--traffic"), *lines, sep="\n")

        # The worker keeps serving while HAProxy's master is stopped, as it does after a failed reload.
        worker = routes.lab.host("w1")
        (task_id,) = (t.task_id for t in routes.list_routes(with_traffic=True).proxy_tasks if t.node_name == "w1")
        shell_pid = str(cluster.containers(worker)[task_id])
        master_pid = worker.run(
            "pgrep", "--ns", shell_pid, "--nslist", "pid", "--oldest", "--exact", "haproxy"
        ).stdout.strip()
        worker.run("kill", "-STOP", master_pid)
        assert "the proxy on node w1 has not loaded the current routes" in cluster.refused(
            *publish("late.test"), on="m1"
        )
        assert "node w1 has not loaded" in routes.lab.host("m1").run("pyswarm", "route", "ls").stderr
        assert "node w1 has not loaded" in routes.lab.host("m1").run("sh", "-c", "pyswarm doctor; true").stdout
        worker.run("kill", "-CONT", master_pid)

        def has_reloaded() -> bool:
            response = routes.list_routes(with_generation=True)
            return [(t.generation, t.is_outdated) for t in response.proxy_tasks] == [(response.generation, False)] * 2

        def has_all_counters() -> bool:
            """A task has no series while it waits for its counters, but never a lower one."""
            current = read_counters()
            assert set(current) <= set(counters)
            return current == counters

        cluster.until(has_reloaded, "the reload")
        cluster.until(has_all_counters, "the counters from before the reload")

        routes.lab.kill("w1")
        started_at = time.monotonic()
        assert "node w1 did not answer" in routes.lab.host("m1").run("pyswarm", "route", "ls").stderr
        assert time.monotonic() - started_at < 10
        warnings = routes.lab.host("m1").run("pyswarm", *publish("last.test"), check=False, timeout_seconds=120).stderr
        print(warnings)
        assert "node w1 did not answer" in warnings
