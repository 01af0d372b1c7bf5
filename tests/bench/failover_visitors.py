"""The part of failover.py that shows what visitors see while a node loses power.

Three workers each run one replica of a site. Ten requests a second, each on a new connection, reach it on each of three
paths through the manager's node, and one worker after another loses power. A request counts if it begins after the cut.
"""

import http.client
import json
import socket
import statistics
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from lib.network.mesh_machines import socket_in
from lib.routes.route_lab import RouteLab, route_lab

SITE = "site"
REQUESTS_PER_SECOND = 10
SECONDS_AFTER_CUT = 8.0
TIMEOUT_SECONDS = 10.0
SLOW_SECONDS = 0.5
CALM_REQUESTS = 30

Connect = Callable[[], socket.socket]


class Request(NamedTuple):
    began_seconds: float
    """Since the cut."""
    seconds: float
    has_failed: bool


def measure(cuts: int) -> dict[str, float]:
    with route_lab(managers=1, workers=3) as routes:
        paths = deploy(routes)
        outcomes = [cut_power(routes, f"w{number % 3 + 1}", paths) for number in range(cuts)]

    print(f"{cuts} power cuts. The last two columns are when the last slow request after a cut began.")
    print(f"{'':16} {'requests':>8} {'failed':>7} {'over 1.2 s':>11} {'longest s':>10} {'p50 s':>7} {'worst':>7}")
    figures: dict[str, float] = {"power_cuts": cuts}
    for path in paths:
        requests = [request for outcome in outcomes for request in outcome[path]]
        failed = sum(request.has_failed for request in requests)
        late = sum(request.seconds > 1.2 for request in requests)
        longest = max(request.seconds for request in requests)
        ends = [end_of_slowness(outcome[path]) for outcome in outcomes]
        median_end = statistics.median(ends)
        print(f"{path:16} {len(requests):8} {failed:7} {late:11} {longest:10.2f} {median_end:7.2f} {max(ends):7.2f}")
        name = path.lower().replace(" ", "_")
        figures |= {f"{name}_failed": failed, f"{name}_late": late, f"{name}_slow_until_p50_s": round(median_end, 2)}
    return figures


def deploy(routes: RouteLab) -> dict[str, Connect]:
    """Start the site, and return how to connect to it on each path."""
    cluster = routes.cluster
    cluster.pyswarm("network", "create", "front")
    # The limit makes a lost replica wait for its node, so that each cut hits one.
    placement = ("--replicas", "3", "--replicas-max-per-node", "1", "--constraint", "node.role==worker")
    routes.create_backend(SITE, "site.test:8000/http", "--publish", "8080:8000", "--network", "front", *placement)
    on_manager = ("--network", "front", "--constraint", "node.role==manager")
    cluster.pyswarm("service", "create", "--name", "client", *on_manager, routes.backend_image)

    manager = routes.lab.host("m1")
    (client_task,) = cluster.running("client")
    client_pid = cluster.containers(manager)[client_task.id]
    client_namespace = Path(f"/proc/{manager.require_running().pid}/root/proc/{client_pid}/ns/net")
    (site,) = json.loads(cluster.pyswarm("service", "inspect", SITE))
    (network,) = json.loads(cluster.pyswarm("network", "inspect", "front"))
    (virtual_ip,) = (
        vip["Addr"].split("/")[0] for vip in site["Endpoint"]["VirtualIPs"] if vip["NetworkID"] == network["Id"]
    )

    assert routes.lab.switch.process is not None
    outside = routes.lab.switch.process.network_namespace
    return {
        "route": lambda: connect(outside, manager.address, 80),
        "published port": lambda: connect(outside, manager.address, 8080),
        "virtual IP": lambda: connect(client_namespace, virtual_ip, 8000),
    }


def cut_power(routes: RouteLab, victim: str, paths: dict[str, Connect]) -> dict[str, list[Request]]:
    wait_until_calm(routes, paths)
    host = routes.lab.host(victim)
    with ThreadPoolExecutor(int(TIMEOUT_SECONDS * REQUESTS_PER_SECOND * len(paths))) as threads:
        send_requests(threads, paths, seconds=1.0)  # the proxies now have open connections to the replicas
        host.partition()  # first, or the kernel would close the connections of the killed processes
        killed = threads.submit(host.kill)
        futures = send_requests(threads, paths, seconds=SECONDS_AFTER_CUT)
    killed.result()
    routes.cluster.recover()
    return {path: [future.result() for future in futures[path]] for path in paths}


def send_requests(
    threads: ThreadPoolExecutor, paths: dict[str, Connect], *, seconds: float
) -> dict[str, list[Future[Request]]]:
    start = time.monotonic()
    futures: dict[str, list[Future[Request]]] = {path: [] for path in paths}
    for number in range(int(seconds * REQUESTS_PER_SECOND)):
        time.sleep(max(0.0, start + number / REQUESTS_PER_SECOND - time.monotonic()))
        for path, connect in paths.items():
            futures[path].append(threads.submit(request, connect, start))
    return futures


def wait_until_calm(routes: RouteLab, paths: dict[str, Connect]) -> None:
    """Wait until each path reaches all three replicas."""

    def reaches_all(connect: Connect) -> bool:
        return len({fetch(connect) for _ in range(CALM_REQUESTS)} - {""}) == 3

    routes.cluster.until(lambda: len(routes.cluster.running(SITE)) == 3, "three replicas")
    routes.cluster.until(lambda: all(map(reaches_all, paths.values())), "all replicas to answer on each path")


def request(connect: Connect, cut_at: float) -> Request:
    began = time.monotonic()
    task = fetch(connect)
    return Request(began - cut_at, time.monotonic() - began, has_failed=not task)


def fetch(connect: Connect) -> str:
    """Return the task that has answered; "" if the request has failed."""
    with closing(http.client.HTTPConnection("site.test")) as connection:
        try:
            connection.sock = connect()
            connection.request("GET", "/")
            response = connection.getresponse()
        except (OSError, http.client.HTTPException):
            return ""
        return response.headers["X-Task"] if response.status == http.client.OK else ""


def connect(namespace: Path, address: str, port: int) -> socket.socket:
    connection = socket_in(namespace, address)
    connection.settimeout(TIMEOUT_SECONDS)
    try:
        connection.connect((address, port))
    except OSError:
        connection.close()
        raise
    return connection


def end_of_slowness(requests: list[Request]) -> float:
    slow = (request for request in requests if request.has_failed or request.seconds > SLOW_SECONDS)
    return max((request.began_seconds for request in slow), default=0.0)
