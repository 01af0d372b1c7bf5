"""gRPC and sticky sessions on a lab, while tasks are added, replaced and lost. The proxies run on m1 and w1."""

import socket
import sys
import sysconfig
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import cycle
from pathlib import Path
from threading import Event

import grpc
import pytest
import typing_extensions
from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.network.mesh_machines import socket_in
from lib.routes import grpc_backend
from lib.routes.grpc_client import Chat, answering_task, grpc_channel
from lib.routes.haproxy import BACKEND_CONFIG
from lib.routes.route_lab import CLIENT_ADDRESS, RouteLab, route_lab

from pyswarm.proto.model.routes import PROXY_NAME

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

NODES = ("m1", "w1")
URL = "https://shop.test/"


@pytest.fixture(scope="module")
def routes() -> Iterator[RouteLab]:
    """The service `shop` keeps connections alive and is stopped by SIGKILL, so only draining protects its requests."""
    with route_lab(workers=2) as routes:
        routes.update_proxy(constraints=["node.hostname!=w2"])
        routes.lab.host("m1").run("sh", "-c", 'printf %s "$0" | pyswarm config create shop.cfg -', BACKEND_CONFIG)
        routes.cluster.pyswarm(
            *("service", "create", "--name", "shop", "--replicas", "3", "--config", "shop.cfg"),
            *("--publish", "host=shop.test,target=8000,sticky=true", "--stop-signal", "SIGKILL"),
            *("--update-monitor", "1s", routes.proxy_image, "haproxy", "-f", "/shop.cfg"),
        )
        routes.cluster.until(lambda: len(routes.cluster.running(PROXY_NAME)) == len(NODES), "two proxies")
        routes.wait_for(routes.client(), URL)
        yield routes


class Browser:
    """Keeps its cookie, uses the nodes in turn, and never repeats a request."""

    def __init__(self, routes: RouteLab) -> None:
        self._clients = cycle([routes.client(node) for node in NODES])
        self._cookie = ""
        self.tasks: list[str] = []
        """The address of each task that it has moved to."""

    def visit(self) -> None:
        response = next(self._clients).get(URL, {"Cookie": self._cookie})
        assert response.status == 200
        self._cookie = response.headers.get("set-cookie", self._cookie).partition(";")[0]
        if self.tasks[-1:] != [response.headers["x-to"]]:
            self.tasks.append(response.headers["x-to"])


def browsers_on(routes: RouteLab, task_count: int) -> list[Browser]:
    """Return one browser for each task, once all proxies hand out that many."""
    by_task: dict[str, Browser] = {}

    def covers_all_tasks() -> bool:
        by_task.clear()
        for browser in (Browser(routes) for _ in range(4 * task_count)):
            for _ in range(6):
                browser.visit()
            by_task[" ".join(browser.tasks)] = browser
        return len(by_task) == task_count and all(len(browser.tasks) == 1 for browser in by_task.values())

    routes.cluster.until(covers_all_tasks, f"clients on {task_count} tasks")
    return list(by_task.values())


@contextmanager
def browsing(browsers: list[Browser]) -> Iterator[None]:
    stop = Event()

    def browse(browser: Browser) -> None:
        while not stop.wait(0.02):
            browser.visit()

    with ThreadPoolExecutor(len(browsers)) as pool:
        futures = [pool.submit(browse, browser) for browser in browsers]
        try:
            yield
        finally:
            stop.set()
    for future in futures:
        future.result()
    print([browser.tasks for browser in browsers])


def running_ids(routes: RouteLab, service: str) -> set[str]:
    """Includes the tasks that are stopping."""
    return {replica.id for replica in routes.cluster.replicas(service) if replica.current.startswith("Running")}


def test_clients_stay_on_their_tasks_while_the_service_scales_up(routes: RouteLab):
    browsers = browsers_on(routes, 3)
    with browsing(browsers):
        routes.cluster.pyswarm("service", "scale", "shop=4")
        browsers_on(routes, 4)
    assert [len(browser.tasks) for browser in browsers] == [1, 1, 1]


@pytest.mark.parametrize(("order", "parallelism"), [("stop-first", "1"), ("start-first", "0")])
def test_clients_move_without_a_failed_request_in_a_rolling_update(routes: RouteLab, order: str, parallelism: str):
    before = running_ids(routes, "shop")
    browsers = browsers_on(routes, len(before))
    with browsing(browsers):
        update = ("service", "update", "--force", "--update-order", order, "--update-parallelism", parallelism, "shop")
        routes.cluster.pyswarm(*update, timeout_seconds=180)
        routes.cluster.until(lambda: not before & running_ids(routes, "shop"), "the old tasks to stop")
    assert all(len(browser.tasks) > 1 for browser in browsers)


def grpc_image(routes: RouteLab) -> str:
    """The tests' own Python and gRPC."""
    python, library, package = Path(sys.executable).resolve(), sysconfig.get_path("stdlib"), Path(grpc.__file__).parent
    unused = {"test", "site-packages", "idlelib", "ensurepip"}
    modules = [
        str(path)
        for directory in (Path(library), package)
        for path in directory.rglob("*")
        if path.suffix in (".py", ".so") and not unused.intersection(path.relative_to(directory).parts)
    ]
    recipe = ImageRecipe(
        paths=(str(python), typing_extensions.__file__, *modules),
        files=(("/server.py", Path(grpc_backend.__file__).read_text()),),
        env=(f"PYTHONPATH={package.parent}",),
        command=(str(python), "-S", "/server.py"),
    )
    return push_to_lab(routes.lab, debian_image(recipe), "grpc:1")


def connect_to_m1(routes: RouteLab, port: int) -> socket.socket:
    assert routes.lab.switch.process is not None
    stream = socket_in(Path(f"/proc/{routes.lab.switch.process.pid}/ns/net"), CLIENT_ADDRESS)
    stream.connect((routes.lab.host("m1").address, port))
    return stream


def test_grpc_calls_are_balanced_and_streams_outlast_a_reload_and_a_rolling_update(routes: RouteLab):
    cluster, client, port = routes.cluster, routes.client(), grpc_backend.PORT
    cluster.pyswarm(
        *("service", "create", "--name", "api", "--replicas", "2", "--constraint", "node.hostname!=w2"),
        *("--publish", f"host=api.test,target={port},backend=grpc", "--update-monitor", "1s"),
        *("--publish", f"host=plain.test,target={port},protocol=http,backend=grpc", "--stop-signal", "SIGKILL"),
        *("--health-cmd", f"/bin/nc 127.0.0.1 {port} </dev/null", "--health-start-period", "60s"),
        *("--health-start-interval", "300ms", grpc_image(routes)),
        timeout_seconds=180,
    )
    cluster.until(lambda: all(client.get("https://api.test/").status != 404 for _ in range(20)), "both proxies")
    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        channels = [
            stack.enter_context(grpc_channel(host, partial(connect_to_m1, routes, port), ca_pem=ca_pem))
            for host, port, ca_pem in (("api.test", 443, routes.local_ca()), ("plain.test", 80, ""))
        ]
        before = running_ids(routes, "api")
        chats = {chat: chat.answering_task() for chat in map(Chat, channels * 4)}
        old_tasks = Counter(map(answering_task, channels * 200))
        assert len(old_tasks) == 2

        def change() -> None:
            cluster.pyswarm("service", "update", "--publish-add", f"new.test:{port}/https", "api")
            cluster.pyswarm("service", "update", "--force", "api", timeout_seconds=180)

        update = thread.submit(change)
        while not update.done() or old_tasks.keys() & set(map(answering_task, channels * 20)):
            assert all(map(answering_task, channels))
            assert {chat: chat.answering_task() for chat in chats} == chats
            time.sleep(0.02)
        update.result()
        print(old_tasks)
        assert {chat.finish() for chat in chats} == {grpc.StatusCode.OK}
        cluster.until(lambda: not before & running_ids(routes, "api"), "the old tasks to stop")


def test_only_the_clients_of_a_lost_node_move(routes: RouteLab):
    """Requests that are in flight when a node dies fail, so the clients pause while it is killed."""
    hosts = Counter(replica.host for replica in routes.cluster.running("shop"))
    browsers = browsers_on(routes, hosts.total())
    routes.lab.kill("w2")
    time.sleep(0.5)

    def is_replaced() -> bool:
        return sum(replica.host != "w2" for replica in routes.cluster.running("shop")) == hosts.total()

    with browsing(browsers):
        routes.cluster.until(is_replaced, "the tasks of w2 to be replaced", 120)
        browsers_on(routes, hosts.total())
    assert Counter(len(browser.tasks) for browser in browsers) == {1: hosts.total() - hosts["w2"], 2: hosts["w2"]}
