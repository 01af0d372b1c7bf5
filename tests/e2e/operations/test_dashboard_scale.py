"""The dashboard with 5 to 5,000 nodes and up to 150,000 tasks. `-s` prints the times, which are not asserted.

The store, the API, the dashboard and the browser are real. There are no agents, and no Raft or usage samples.
"""

import json
import time
from typing import Any

import pytest
from lib.managers.still_cluster import running, still_cluster
from lib.monitoring.dashboard import chromium, dashboard, dom_nodes, visit, wait_for_connection
from lib.specs.builders import a_node

from pyswarm.proto.model.states import NodeState

pytestmark = pytest.mark.exhaustive

DOM_NODES_MAX = 10_000
UNTIL_SHOWN = """text => new Promise(done => {
    const check = () => document.getElementById("app").textContent.includes(text) ? done() : setTimeout(check, 20);
    check();
})"""


def seconds_until(page: Any, text: str, started: float) -> float:
    page.evaluate(UNTIL_SHOWN, text)
    return round(time.monotonic() - started, 2)


@pytest.mark.parametrize(
    ("nodes", "services", "replicas"),
    [(5, 5, 6), (100, 60, 50), (5000, 3000, 50), (5000, 1, 150_000)],
)
def test_pages_stay_small_and_show_changes(nodes: int, services: int, replicas: int):
    names = [f"stack{number // 10}_web{number}" for number in range(services)]
    figures: dict[str, Any] = {"nodes": nodes, "tasks": services * replicas, "first_page_seconds": {}, "dom_nodes": {}}
    with still_cluster(*running(names, replicas=replicas, nodes=nodes)) as cluster, chromium() as browser:
        started = time.monotonic()
        with dashboard("--root", cluster.paths.root, "dashboard") as server:
            figures["start_seconds"] = round(time.monotonic() - started, 2)
            with visit(browser, server, "/unknown") as page:
                contents = {
                    "/services": names[0],
                    f"/services/{names[0]}": f"{names[0]}.{min(replicas, 200)}",
                    "/nodes": "w5",
                    "/nodes/w1": f"{names[0]}.1",
                    "/": "Overview",
                }
                for path, text in contents.items():
                    link, started = server.link(path), time.monotonic()
                    page.goto(link)
                    wait_for_connection(page, "live")
                    figures["first_page_seconds"][path] = seconds_until(page, text, started)
                    figures["dom_nodes"][path] = dom_nodes(page)
                figures["change_seconds"] = []
                for number in range(3):
                    started = time.monotonic()
                    cluster.create(a_node(f"a-broken-{number}", state=NodeState.DOWN))
                    figures["change_seconds"].append(seconds_until(page, f"a-broken-{number}", started))
                figures["dom_nodes"]["/"] = dom_nodes(page)
    print(json.dumps(figures))
    assert max(figures["dom_nodes"].values()) <= DOM_NODES_MAX
