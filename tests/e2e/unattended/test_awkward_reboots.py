"""`node reboot --all` under the awkward application, behind a route and with its database on a `local` volume."""

import http.client
import json
import os
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import pairwise
from threading import Event

import grpc
import pytest
from lib.applications.awkward_app import IMAGE, PORT, SETTINGS, awkward_stack
from lib.images.debian_image import USER_ID, debian_image, push_to_lab
from lib.labs.rebooting_lab import rebooting_lab
from lib.projects.project_lab import Developer
from lib.routes.route_lab import RouteLab

from pyswarm.proto.v1 import reboots_pb2 as pb
from pyswarm.proto.v1 import reboots_pb2_grpc

pytestmark = pytest.mark.exhaustive

SERVICES = ("shop_db", "shop_web", "shop_proxy")
URL = "http://shop.test/rows"
PAUSE_SECONDS = 0.1
REQUEST_SECONDS = 2.0
"""A failing request may take this long, so the end of an outage is known no better."""


class Observer:
    """Requests a page that needs the database, and follows the reboot. It avoids the node whose turn it is."""

    def __init__(self, routes: RouteLab) -> None:
        self._lab = routes.lab
        self._clients = {name: routes.client(name) for name in routes.lab.hosts}
        self._hostname = ""
        self.requests: list[tuple[float, bool]] = []
        self.phases: dict[tuple[str, int], list[float]] = {}

    @property
    def is_site_up(self) -> bool:
        return bool(self.requests) and self.requests[-1][1]

    def down_seconds(self, since: float) -> float:
        return sum(end - start for (start, is_up), (end, _) in pairwise(self.requests) if start >= since and not is_up)

    def restart_seconds(self, hostname: str) -> float:
        """Return the time from the request to reboot until the node was ready again."""
        return self.phases[hostname, pb.REBOOT_RECOVERING][0] - self.phases[hostname, pb.REBOOT_DRAINING][-1]

    @contextmanager
    def observing(self) -> Iterator[None]:
        stop = Event()
        with ThreadPoolExecutor(2) as pool:
            futures = [pool.submit(self._request, stop), pool.submit(self._follow, stop)]
            try:
                yield
            finally:
                stop.set()
        for future in futures:
            future.result()

    def _request(self, stop: Event) -> None:
        while not stop.wait(PAUSE_SECONDS):
            client = self._clients[min(self._clients, key=lambda name: name == self._hostname)]
            sent_at, is_up = time.monotonic(), False
            with suppress(OSError, http.client.HTTPException):
                is_up = client.get(URL, timeout_seconds=REQUEST_SECONDS).status == 200
            self.requests.append((sent_at, is_up))

    def _follow(self, stop: Event) -> None:
        while not stop.wait(PAUSE_SECONDS):
            self._lab.refresh()
            if not (manager := self._lab.host("m1")).is_running:
                continue
            with suppress(grpc.RpcError), grpc.insecure_channel(f"unix:{manager.manager_socket}") as channel:
                status = reboots_pb2_grpc.RollingRebootsStub(channel).GetReboot(pb.GetRebootRequest(), timeout=1)
                step = status.operation.step
                self._hostname = step.hostname or self._hostname
                self.phases.setdefault((step.hostname, step.phase), []).append(time.monotonic())


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("workers", "has_folder"), [(1, False), (1, True), (0, False)], ids=["moves", "has-a-folder", "one-node"]
)
def test_the_site_is_down_no_longer_than_the_restarts_of_the_node_and_the_application(
    tmp_path_factory: pytest.TempPathFactory, workers: int, has_folder: bool
):
    with rebooting_lab(managers=1, workers=workers) as cluster:
        lab, routes, home = cluster.lab, RouteLab(cluster), "w1" if workers else "m1"
        developer = Developer(cluster, tmp_path_factory.mktemp("home"), "shop")
        cluster.pyswarm("user", "update", "dev-shop", "--domain=shop.test")
        image = push_to_lab(lab, debian_image(IMAGE), "awkward:1")
        stack = awkward_stack(image, key_file=developer.folder / "key.txt", ports=[f"shop.test:{PORT}/http"])
        developer.write({"key.txt": "key", "settings/settings.ini": "[shop]\n"})
        os.chown(developer.folder / "settings", USER_ID, USER_ID)
        if has_folder:
            stack["services"]["web"]["volumes"] = [f"./settings:{SETTINGS}"]
        developer.write({"compose.yaml": json.dumps(stack)})
        if workers:
            cluster.pyswarm("node", "update", "--availability=pause", "m1")
        developer.ok("up")
        observer = Observer(routes)
        with observer.observing():
            cluster.until(lambda: observer.is_site_up, "the site to answer")
            stopped_at = time.monotonic()
            developer.ok("service", "scale", "--detach", *(f"{name}=0" for name in SERVICES))
            cluster.until(lambda: "Running" not in cluster.pyswarm("stack", "ps", "shop"), "the application to stop")
            developer.ok("service", "scale", "--detach", *(f"{name}=1" for name in SERVICES))
            cluster.until(lambda: observer.is_site_up, "the site to answer again", 120)
            application_seconds = observer.down_seconds(stopped_at)

            cluster.pyswarm("node", "update", "--availability=active", "m1")
            for name in lab.hosts:
                routes.wait_for(routes.client(name), URL)
            assert {replica.host for name in SERVICES for replica in cluster.running(name)} == {home}
            admin = cluster.pyswarm("user", "create", "--role=admin", "--credentials", "alice").strip()
            command = lab.switch.command("pyswarm", "node", "reboot", "--all", "--yes")
            first_boots, began_at = [host.init for host in lab.hosts.values()], time.monotonic()
            environment = developer.laptop.environment | {"PYSWARM_CREDENTIALS": admin}
            subprocess.run(command, env=environment, timeout=500, check=True)
            cluster.until(lambda: observer.is_site_up, "the site to answer after the reboots")

        lab.refresh()
        assert all(host.is_running and host.init not in first_boots for host in lab.hosts.values())
        down_seconds, node_seconds = observer.down_seconds(began_at), observer.restart_seconds(home)
        changes = [(at, is_up) for (_, was_up), (at, is_up) in pairwise(observer.requests) if is_up != was_up]
        changes += [(times[0], (name, pb.RebootPhase.Name(phase))) for (name, phase), times in observer.phases.items()]
        print("\n".join(f"{at - began_at:6.1f} s: {what}" for at, what in sorted(changes) if at >= began_at))
        print(f"site down {down_seconds:.1f} s, node {node_seconds:.1f} s, application {application_seconds:.1f} s")
        assert "Failed" not in developer.ok("service", "ps", "shop_web")
        assert down_seconds <= node_seconds + application_seconds + REQUEST_SECONDS
