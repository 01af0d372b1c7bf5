"""A manager and a worker with real daemons and WireGuard, each a virtual machine in a site of its own behind 1:1 NAT.

Both have the same private address. The worker runs `shop`, which is reached in three ways through the manager: from a
task on its overlay, through the routing mesh, and through HAProxy. Each way has a page that repeats its own marker.
"""

import secrets
import socket
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from lib.labs.site_router import Instance, SiteRouter
from lib.labs.startup import formed_lab
from lib.network.mesh_machines import set_sysctl, socket_in
from lib.vm import vm_image
from lib.vm.bridged_machine import BridgedMachine
from lib.vm.cluster import HEARTBEAT
from lib.vm.vm_node import CGROUPS, WAIT_SECONDS, until

from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.lab import API_PORT, Lab
from pyswarm.deploy.lab.topology import ACME_DIRECTORY, GATEWAY

WAYS = frozenset({"overlay", "mesh", "route"})

_PORTS = {"mesh": 8080, "route": 80}
_REPEATS = 1000
_SERVE = f"""
    mkdir -p /shop/cgi-bin; cd /shop
    for way in {" ".join(sorted(WAYS))}; do
        busybox yes marker-of-the-$way | busybox head -n {_REPEATS} > $way
        printf '#!/bin/sh\\necho\\nwhile busybox cat ../%s; do busybox sleep 1; done\\n' $way > cgi-bin/$way
    done
    busybox chmod +x cgi-bin/*; exec busybox httpd -f"""
"""/WAY is a page of many full packets, and /cgi-bin/WAY repeats it for ever."""


class TwoClouds:
    """The lab provides the internet and the registry. Its host only unpacks the images."""

    def __init__(self, lab: Lab, folder: Path, stack: ExitStack, *, version: Path | None) -> None:
        assert lab.switch.process is not None
        self._folder, self._internet = folder, lab.switch.process.network_namespace
        set_sysctl(self._internet, "ipv4/ip_forward", 1)
        self._image, self._proxy_image = demo.push_web_image(lab, "1"), demo.push_proxy_image(lab)
        for image in (self._image, self._proxy_image):
            lab.manager_command("image", "pull", image)
        lab.kill("m1")

        self.instances = [Instance(f"vm{number}", "10.0.1.10", f"192.88.99.{number}", False) for number in (1, 2)]
        self.routers: list[SiteRouter] = []
        self.guests: list[BridgedMachine] = []
        disk = vm_image.debian(vm_image.DEBIAN_12_DRBD)
        for number, instance in enumerate(self.instances, 1):
            router = stack.enter_context(closing(SiteRouter(self._internet, number, [instance], hairpin=False)))
            router.start()
            (own := folder / instance.name).mkdir()
            guest = BridgedMachine(disk, own, number=number, switch=lab.switch, instance=instance)
            stack.callback(guest.cut_power)
            guest.copy_images(lab.host("m1").state / "var/lib/pyswarm/runtime")
            if version is not None:
                guest.install_release(version)
            self.routers.append(router)
            self.guests.append(guest)
        self.manager, self.worker = self.guests
        with ThreadPoolExecutor() as threads:
            list(threads.map(BridgedMachine.switch_on, self.guests))

    # -- the cluster

    def init(self) -> tuple[str, ...]:
        """Create the cluster, and return the arguments with which the worker joins."""
        first, second = (instance.public for instance in self.instances)
        pyswarm(self.manager, "init", "--advertise-addr", first, "--dispatcher-heartbeat", HEARTBEAT)
        token = self.manager.check("pyswarm", "join-token", "--quiet", "worker").strip()
        return "join", "--token", token, "--advertise-addr", second, f"{first}:{API_PORT}"

    def deploy(self) -> None:
        """Create the services, without waiting for their tasks."""
        settings = (f"--image={self._proxy_image}", f"--acme-directory={ACME_DIRECTORY}")
        pyswarm(self.manager, "proxy", "update", *settings, "--constraint=node.role==manager")
        pyswarm(self.manager, "network", "create", "--driver=overlay", "bank")
        self.create_service(
            "shop", "--network=bank", "--publish=8080:80", "--publish=shop.test:80/http", on=self.worker
        )
        self.create_service("teller", "--network=bank", on=self.manager)

    def create_service(self, name: str, *options: str, on: BridgedMachine) -> None:
        options += (f"--name={name}", f"--constraint=node.hostname=={on.name}", "--no-healthcheck", "--entrypoint=sh")
        pyswarm(self.manager, "service", "create", "--detach", *options, self._image, "-c", _SERVE)

    def containers(self) -> list[str]:
        return [guest.shell(f"ls -d {CGROUPS}/*/") for guest in self.guests]

    def public_keys(self) -> set[str]:
        """Return the keys that the nodes' devices use."""
        command = ("nsenter", "--net=/run/pyswarm/overlay", "wg", "show", "pswwg", "public-key")
        return {guest.check(*command).strip() for guest in self.guests}

    def print_logs(self) -> None:
        for guest in self.guests:
            print(guest.name, guest.run("tail", "-n", "40", "/var/log/pyswarm/pyswarm-worker.log").output)

    # -- traffic

    def readable_ways(self) -> set[str]:
        """Wait until the whole page arrives in each way, and return the ways whose marker passed between the sites."""
        with self.capturing() as readable:
            for way in sorted(WAYS):
                until(f"the page arrives through the {way}", lambda: self._has_page(way))  # noqa: B023
        return readable

    @contextmanager
    def capturing(self) -> Iterator[set[str]]:
        """Capture the worker's link. Once the block has ended, the set has the ways whose marker was found."""
        readable: set[str] = set()
        end_mark = secrets.token_hex(16)
        file = self._folder / end_mark
        with self.worker.capturing(file):
            yield readable
            self.worker.shell(f"echo {end_mark} > /dev/udp/{GATEWAY}/9")
            until("the capture is complete", lambda: end_mark.encode() in file.read_bytes())
        frames = file.read_bytes()
        assert len(frames) > sum(len(_page(way)) for way in WAYS), "the pages did not pass this link"
        readable.update(way for way in WAYS if _marker(way) in frames)

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Keep a download running in each way, and request pages from outside. Fails if any of it breaks."""
        is_done, received = threading.Event(), dict.fromkeys(_PORTS, 0)

        def download(way: str) -> None:
            with self._request(way, f"/cgi-bin/{way}", seconds=WAIT_SECONDS) as connection:
                while not is_done.is_set():
                    data = connection.recv(1 << 16)
                    assert data, f"the download through the {way} has ended"
                    received[way] += len(data)

        def request_pages() -> None:
            while not is_done.wait(1.0):
                for way in _PORTS:
                    assert self._fetch(way, seconds=WAIT_SECONDS).endswith(_page(way)), (
                        f"a request through the {way} has failed"
                    )

        def sizes() -> list[int]:
            for client in filter(Future.done, clients):
                client.result()
            size = self.manager.shell("systemctl --quiet is-active download; stat --format=%s /run/download")
            return [int(size), *received.values()]

        def await_progress() -> None:
            before = sizes()
            until(
                "all downloads go on", lambda: all(new > old + 50_000 for old, new in zip(before, sizes(), strict=True))
            )

        command = self._in_teller("wget", "-qO-", "http://shop/cgi-bin/overlay")
        self.manager.check(
            "systemd-run", "--unit=download", "--property=StandardOutput=truncate:/run/download", *command
        )
        with ThreadPoolExecutor() as threads:
            clients = [threads.submit(request_pages), *(threads.submit(download, way) for way in _PORTS)]
            try:
                await_progress()
                yield
                await_progress()
            finally:
                is_done.set()
        for client in clients:
            client.result()
        self.manager.check("systemctl", "stop", "download")

    def _has_page(self, way: str) -> bool:
        if way == "overlay":
            command = self._in_teller("wget", "-qO-", "http://shop/overlay")
            return self.manager.run("timeout", "20", *command).output.encode() == _page(way)
        try:
            return self._fetch(way, seconds=20).endswith(_page(way))
        except (TimeoutError, ConnectionError):  # the port is not published yet
            return False

    def _in_teller(self, *command: str) -> tuple[str, ...]:
        pid = until("the teller runs", lambda: self.manager.run("pgrep", "-of", "^busybox httpd").output.strip())
        return "nsenter", "--target", pid, "--net", "--mount", "--root", "--wd", "/bin/busybox", *command

    def _fetch(self, way: str, *, seconds: float) -> bytes:
        with self._request(way, f"/{way}", seconds=seconds) as connection, connection.makefile("rb") as stream:
            return stream.read()

    @contextmanager
    def _request(self, way: str, path: str, *, seconds: float) -> Iterator[socket.socket]:
        with socket_in(self._internet, self.instances[0].public) as connection:
            connection.settimeout(seconds)
            connection.connect((self.instances[0].public, _PORTS[way]))
            connection.sendall(f"GET {path} HTTP/1.0\r\nHost: shop.test\r\n\r\n".encode())
            yield connection


@contextmanager
def two_clouds(*, version: Path | None = None) -> Iterator[TwoClouds]:
    """Yield the machines, which are in no cluster. `version` is an earlier release for them to start with."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-vm-")))
        lab = stack.enter_context(formed_lab(managers=1, workers=0, labs=folder / "l"))
        clouds = TwoClouds(lab, folder, stack, version=version)
        stack.callback(clouds.print_logs)
        yield clouds


def pyswarm(guest: BridgedMachine, *words: str, status: int = 0) -> str:
    """Run a command, and return both its output and its warnings."""
    result = guest.run("pyswarm", *words)
    print(f"{guest.name}$ pyswarm {' '.join(words)[:200]}\n{result.output}{result.errors}", flush=True)
    assert result.status == status, result.errors
    return result.output + result.errors


def _marker(way: str) -> bytes:
    return f"marker-of-the-{way}".encode()


def _page(way: str) -> bytes:
    return (_marker(way) + b"\n") * _REPEATS
