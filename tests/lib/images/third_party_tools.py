"""A pyswarm node, Debian's dockerd, podman and skopeo around one docker-registry, each with its own image store.

The third-party tools run in the lab's switch namespace, which has no outbound route; they reach the registry on
loopback. What they would write to the machine's directories goes to file systems that end with them.
"""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from lib.docker_api.docker_programs import downloaded_programs, isolated_dockerd_command, program
from lib.runtime import oci_peers
from lib.runtime.own_node import StandaloneNode, own_node

from pyswarm.deploy.lab import topology
from pyswarm.deploy.lab.process import only_child

THEIR_REGISTRY = f"127.0.0.1:{topology.REGISTRY_PORT}"
_COMMAND_SECONDS = 300.0
_APART = (
    "for each in /run /dev/shm /var/lib/containers /etc/docker; do [ ! -d $each ] || mount -t tmpfs none $each; done; "
    'exec "$@"'
)


@dataclass(frozen=True)
class Tool:
    """A command-line tool. `registry` is its name for the registry, `plain` its options to disable TLS; `daemons` gives
    the /proc directories of the processes that do its work.
    """

    name: str
    words: Sequence[str]
    registry: str
    environment: Mapping[str, str] = field(default_factory=dict)
    plain: Sequence[str] = ()
    daemons: Callable[[], list[Path]] = list

    def attempt(self, *words: str | Path, **environment: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self.words, *words],
            env={"PATH": os.environ["PATH"], **self.environment, **environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_COMMAND_SECONDS,
            check=False,
        )

    def __call__(self, *words: str | Path, **environment: str) -> str:
        """Return what a command prints. Raises RuntimeError when it fails."""
        done = self.attempt(*words, **environment)
        if done.returncode:
            asked = " ".join(map(str, words))
            raise RuntimeError(f"`{self.name} {asked}` ended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout


@dataclass(frozen=True)
class ImageTools:
    """`docker_on_ours` is Docker's command on our node. All of them see `folder`; `storage` is the registry's."""

    node: StandaloneNode
    ours: Tool
    docker_on_ours: Tool
    docker: Tool
    podman: Tool
    skopeo: Tool
    folder: Path
    storage: Path


@contextmanager
def image_makers(folder: Path) -> Iterator[ImageTools]:
    """`folder` has a short path, as sockets lie below it."""
    with own_node(folder, with_registry=True) as node, _dockerd(node, folder / "docker") as docker:
        own = {"HOME": str(folder), "TMPDIR": str(folder)}
        podman = [
            "podman", "--root", f"{folder}/podman", "--runroot", "/run/podman", "--tmpdir", "/run/libpod",
            "--cgroup-manager", "cgroupfs", "--events-backend", "none",
        ]  # fmt: skip
        client = [program("docker"), "--host", f"unix://{node.socket('docker.sock')}"]

        def daemons() -> list[Path]:
            names = [name for name in ("runtime", "worker", "engine") if node.socket(f"pyswarm-{name}.pid").exists()]
            return [folder for folder in map(node.process_of, names) if folder.exists()]

        yield ImageTools(
            node,
            Tool("pyswarm", node.host.command(["pyswarm"]), topology.REGISTRY, node.host.environment(), (), daemons),
            Tool("docker on ours", client, topology.REGISTRY, docker.environment, (), daemons),
            docker,
            Tool("podman", _apart(node, *podman), THEIR_REGISTRY, own, ["--tls-verify=false"]),
            Tool("skopeo", _apart(node, "skopeo", "--tmpdir", str(folder)), THEIR_REGISTRY, own),
            folder,
            node.lab.directory / "registry/storage",
        )


def _apart(node: StandaloneNode, *words: str) -> list[str]:
    namespaces = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--propagation", "private"]
    return node.lab.switch.command(*namespaces, "sh", "-ec", _APART, "sh", *words)


@contextmanager
def _dockerd(node: StandaloneNode, folder: Path) -> Iterator[Tool]:
    (folder / "client/cli-plugins").mkdir(parents=True)
    if programs := downloaded_programs():
        (folder / "client/cli-plugins/docker-buildx").symlink_to(programs / "docker-buildx")
    address, parent = f"unix://{folder}/docker.sock", f"pyswarm-test-images-{os.getpid()}"
    command = _apart(
        node, *isolated_dockerd_command(), "--host", address, "--data-root", f"{folder}/data", "--iptables=false",
        "--ip6tables=false", "--ip-forward=false", "--bridge=none", "--cgroup-parent", f"/{parent}",
    )  # fmt: skip
    with (folder / "log").open("wb") as log:
        daemon = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
    try:
        node.until(lambda: daemon.poll() is not None or "API listen on" in (folder / "log").read_text(), "dockerd")
        assert daemon.poll() is None, (folder / "log").read_text()
        client = [program("docker"), "--host", address]
        process = Path(f"/proc/{only_child(daemon.pid)}")
        yield Tool("docker", client, THEIR_REGISTRY, {"DOCKER_CONFIG": f"{folder}/client"}, (), lambda: [process])
    finally:
        if daemon.poll() is None:
            # `unshare` ends when its child has, and that one only with every process of its namespace.
            os.kill(only_child(daemon.pid), signal.SIGKILL)
        daemon.wait()
        oci_peers.remove_cgroups(parent)
