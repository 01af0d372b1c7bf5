"""A lab for `pyswarm up`: a scoped operator works in a project folder on a machine that is no node."""

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.laptop import Laptop
from lib.labs.startup import formed_lab
from lib.runtime.own_node import busybox_image

from pyswarm.deploy.lab.topology import REGISTRY

BUSYBOX: Final = f"{REGISTRY}/busybox:1"
"""An image in the lab's registry, for `image:` and `FROM`. It has `sh`, `httpd` and `wget`."""

COMMAND_TIMEOUT_SECONDS: Final = 180


class Developer:
    """An operator of the stacks `NAME` and `NAME-*` and of the ports 8000-8099, with the project folder `NAME`."""

    def __init__(self, cluster: Cluster, home: Path, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.laptop = Laptop(cluster.lab, home)
        self.folder = home / name
        self.folder.mkdir()
        scope = ("--role=operator", f"--stack={name}", f"--stack={name}-*", "--ports=8000-8099")
        credentials = cluster.pyswarm("user", "create", f"dev-{name}", *scope, "--credentials")
        self.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()

    def write(self, files: Mapping[str, str]) -> None:
        """Write files into the project folder, by relative path."""
        for path, text in files.items():
            (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / path).write_text(text)

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start `pyswarm ARGUMENTS` in the project folder, without a terminal and with both outputs in pipes."""
        words = ("sh", "-c", 'cd "$0" && exec pyswarm "$@" < /dev/null', str(self.folder), *arguments)
        return self.laptop.popen(*words)

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `pyswarm ARGUMENTS` in the project folder, and print its output for the report of a failed test."""
        with self.start(*arguments) as process:
            try:
                stdout, stderr = process.communicate(timeout=COMMAND_TIMEOUT_SECONDS)
            finally:
                process.kill()
        print(f"$ pyswarm {' '.join(arguments)}\n{stdout}{stderr}")
        assert "Traceback" not in stderr
        return subprocess.CompletedProcess(arguments, process.returncode, stdout, stderr)

    def ok(self, *arguments: str) -> str:
        """Run a command that must succeed, and return its standard output."""
        result = self.run(*arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def fails(self, *arguments: str) -> str:
        """Run a command that must fail, and return its standard error."""
        result = self.run(*arguments)
        assert result.returncode == 1, result.stdout + result.stderr
        return result.stderr

    def get(self, url: str) -> str:
        """Return the body of an HTTP response as the laptop receives it, or "" if the request fails."""
        return self.laptop.run("curl", "-fsS", "--max-time", "5", "--noproxy", "*", url).stdout

    def url(self, port: int, path: str = "/", *, host: str = "m1") -> str:
        return f"http://{self.cluster.lab.host(host).address}:{port}{path}"


@contextmanager
def project_lab(*, workers: int = 1) -> Iterator[Cluster]:
    """Yield a lab of the manager m1 and the workers w1…, with `BUSYBOX` in its registry."""
    with formed_lab(managers=1, workers=workers) as lab:
        push_to_lab(lab, busybox_image(), "busybox:1")
        yield Cluster(lab)
