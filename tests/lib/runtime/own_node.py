"""A real standalone node in separate namespaces, without a cluster, that has the image IMAGE.


    with own_node(directory) as node:
        node.pyswarm("container", "ls")
        async with node.stubs() as stubs:
            await stubs.local.CreateOwnContainer(...)

`tests/conftest.py` has one for the whole session, the fixture `own_node`. A test removes what it creates there, and
starts a separate node if it kills daemons, cuts the power or creates a cluster.
"""

import json
import os
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from lib.labs.startup import new_lab
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import local_pb2_grpc, runtime_pb2_grpc

IMAGE = "busybox:latest"
"""Its command is `sh`; it has the users root and nobody."""


@dataclass(frozen=True)
class Stubs:
    local: local_pb2_grpc.LocalStub
    networks: local_pb2_grpc.LocalNetworksStub
    runtime: runtime_pb2_grpc.RuntimeStub


class StandaloneNode:
    """`host.run` runs any command on it; `lab.switch.command` one beside it, which reaches it at `host.address`.

    `paths` are as the node itself sees them. Its sockets lie on a file system of its own: see `socket`.
    """

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.host: LabHost = lab.host("m1")
        self.paths = NodePaths(self.host.state)
        self._run_directory: int | None = None

    def pyswarm(self, *words: str, input: str | None = None) -> str:
        """Run `pyswarm …` on the node and return its output. Raises CommandFailed."""
        return self.host.run("pyswarm", *words, input=input).stdout

    def socket(self, name: str) -> Path:
        """Return a short path by which outside processes reach a socket such as "docker.sock", until the node goes
        down.
        """
        return Path(f"/proc/{os.getpid()}/fd/{self._run_directory}/{name}")

    @asynccontextmanager
    async def stubs(self) -> AsyncIterator[Stubs]:
        async with (
            open_unix_channel(self.socket("worker.sock")) as worker,
            open_unix_channel(self.socket("runtime.sock")) as runtime,
        ):
            yield Stubs(
                local_pb2_grpc.LocalStub(worker),
                local_pb2_grpc.LocalNetworksStub(worker),
                runtime_pb2_grpc.RuntimeStub(runtime),
            )

    def load(self, image: images.Image, reference: str) -> None:
        archive = self.lab.directory / "image.tar"
        images.write_layout(image, archive, reference)
        self.pyswarm("image", "load", "-i", str(archive))

    # -- its daemons and its power

    def pid_of(self, daemon: str) -> int:
        """Return the pid of "worker", "runtime", … as the node counts."""
        pid: int = json.loads(self.socket(f"pyswarm-{daemon}.pid").read_text())["pid"]
        return pid

    def process_of(self, daemon: str) -> Path:
        """Return its folder in the node's /proc, as it is reached from outside."""
        assert self.host.init is not None
        return Path(f"/proc/{self.host.init.pid}/root/proc/{self.pid_of(daemon)}")

    def boot(self) -> None:
        """Switch it on, and return once runtime and worker answer."""
        self.lab.boot(self.host.name)
        assert self.host.init is not None
        inside = Path(f"/proc/{self.host.init.pid}/root") / self.paths.run.relative_to("/")
        self._run_directory = os.open(inside, os.O_PATH | os.O_CLOEXEC)
        self.until_served()

    def cut_power(self) -> None:
        if self._run_directory is not None:
            os.close(self._run_directory)
            self._run_directory = None
        self.lab.kill(self.host.name)

    def shut_down(self) -> None:
        """Do what systemd does when the machine goes down."""
        self.host.run("pyswarm-runtime", "--end-containers", "20")
        self.cut_power()

    def until_served(self) -> None:
        self.until(lambda: all(self._answers(name) for name in ("runtime.sock", "worker.sock")), "runtime and worker")

    def until(self, holds: Callable[[], bool], what: str) -> None:
        """Wait for a condition that is visible from outside. A failure shows the tails of the daemons' logs."""
        deadline = time.monotonic() + 2 * TIMEOUT_SECONDS
        while not holds():
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited in vain for {what}\n{self.logs()}")
            time.sleep(0.02)

    def logs(self) -> str:
        files = sorted(map(str, self.paths.logs.glob("*.log")))
        return subprocess.run(["tail", "-n", "25", *files], capture_output=True, text=True, check=False).stdout

    def _answers(self, name: str) -> bool:
        with socket.socket(socket.AF_UNIX) as caller:
            return caller.connect_ex(str(self.socket(name))) == 0


def busybox_image(**config: object) -> images.Image:
    """Return IMAGE, or one like it with more in its config: `Healthcheck=…`, `Volumes=…`."""
    files = images.busybox_files() | {
        "etc/passwd": b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n",
        "etc/group": b"root:x:0:\nnogroup:x:65534:\n",
    }
    return images.build_image(files, {"Cmd": ["sh"], "Env": ["PATH=/bin"], **config})


@contextmanager
def own_node(directory: Path, *, with_registry: bool = False) -> Iterator[StandaloneNode]:
    """`directory` has a short path, as sockets lie below it. The registry is `topology.REGISTRY` to the node."""
    with new_lab(managers=1, workers=0, labs=directory) as lab:
        node = StandaloneNode(lab)
        try:
            if with_registry:
                lab.start_network()
            else:
                lab.switch.start()
                lab.save()
            node.boot()
            node.load(busybox_image(), IMAGE)
            yield node
        finally:
            node.cut_power()
