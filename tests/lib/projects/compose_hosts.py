"""Two lab hosts for the same Compose project: a cluster of one node, and Debian's dockerd with Docker Compose."""

import shutil
from pathlib import Path

from lib.docker_api.docker_hosts import SOCKET, WORK, boot_dockerd, inside
from peers.docker_api import clients

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost

_BUILDX_PLUGIN = Path(clients.__file__).with_name("files") / "buildx.sh"
_BOOT_SECONDS = 120.0


def boot_pyswarm(lab: Lab, name: str) -> LabHost:
    host = lab.boot(name)
    lab.wait_until(
        lambda: host.run("pyswarm", "info", check=False).returncode == 0, "pyswarmd", timeout_seconds=_BOOT_SECONDS
    )
    host.run("pyswarm", "init", "--advertise-addr", host.address)
    return host


def boot_compose(lab: Lab, name: str, docker: Path) -> tuple[LabHost, tuple[str, ...]]:
    """Return the host, and the arguments for `env` that run the client `docker` there, with its plugins."""
    host = boot_dockerd(lab, name)
    plugins = inside(host, WORK / "config/cli-plugins")
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(docker.with_name("docker-compose"))
    Path(shutil.copy(_BUILDX_PLUGIN, plugins / "docker-buildx")).chmod(0o755)
    path = f"PATH={docker.parent}:{host.environment()['PATH']}"
    variables = (f"DOCKER_HOST=unix://{SOCKET}", f"DOCKER_CONFIG={WORK}/config", f"XDG_RUNTIME_DIR={WORK}")
    return host, (path, *variables, "DOCKER_BUILDKIT=1", "docker")
