"""Hosts of a lab that look the same to Docker's clients, whether our engine answers there or Debian's dockerd.

On either, `SOCKET` is the API, `TLS_ADDRESS` the same for a client with the files in `CERTIFICATES`, and the lab's
registry has `IMAGE`. /run is the host's own, so that nothing of dockerd's reaches this machine's.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from lib.docker_api.docker_programs import dockerd_command
from lib.labs.startup import new_lab
from lib.runtime.own_node import busybox_image

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.cgroups import remove_cgroup_tree
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import GATEWAY, REGISTRY, REGISTRY_PORT, cgroup_parent
from pyswarm.proto.paths import NodePaths

IMAGE = f"{REGISTRY}/busybox:1"
WORK = Path("/run/work")
SOCKET = WORK / "docker.sock"
CERTIFICATES = WORK / "certificates"
TLS_ADDRESS = "127.0.0.1:2376"
DEBIANS_CLIENT = "/usr/bin/docker"
_PID_FILE = Path("/run/docker.pid")
_READY_SECONDS = 120.0


@contextmanager
def lab_with_image(hosts: int = 1) -> Iterator[Lab]:
    """A lab whose registry runs. Its hosts m1, m2, … are off."""
    with ExitStack() as after_lab, new_lab(managers=hosts, workers=0) as lab:
        for name in lab.hosts:
            after_lab.callback(remove_cgroup_tree, _dockerds_cgroup(lab, name))
        lab.start_network()
        push = [sys.executable, "-m", __name__]
        subprocess.run(lab.switch.command(*push), cwd=Path(__file__).parents[2], check=True)
        yield lab


def boot_ours(lab: Lab, name: str, *, with_tls: bool = True) -> LabHost:
    host = lab.host(name)
    files = _certificates(host)
    if with_tls:
        host.extra_config = (
            f'[docker-api]\nlisten = "{TLS_ADDRESS}"\ncertificate = "{files}/cert.pem"\nkey = "{files}/key.pem"\n'
            f'client-ca = "{files}/ca.pem"\n'
        )
    _boot(lab, host, files)
    inside(host, SOCKET).symlink_to(NodePaths(host.state).docker_socket)
    _until_it_answers(lab, host)
    return host


def boot_dockerd(lab: Lab, name: str) -> LabHost:
    """Boot dockerd with its default bridge and firewall rules. The host's pyswarmd is idle and serves no API."""
    host = lab.host(name)
    files = _certificates(host)
    host.extra_config = "[docker-api]\nenabled = false\n"
    _boot(lab, host, files)
    settings = {
        "hosts": [f"unix://{SOCKET}", f"tcp://{TLS_ADDRESS}"],
        "data-root": str(host.state / "docker"),
        "deprecated-key-path": str(host.state / "key.json"),
        "cgroup-parent": f"/{_dockerds_cgroup(lab, name)}",
        "insecure-registries": [REGISTRY],
        "tlsverify": True,
        "tlscacert": f"{files}/ca.pem",
        "tlscert": f"{files}/cert.pem",
        "tlskey": f"{files}/key.pem",
    }
    inside(host, WORK / "daemon.json").write_text(json.dumps(settings))
    start_dockerd(lab, host)
    return host


def start_dockerd(lab: Lab, host: LabHost, *, live_restore: bool = False) -> None:
    """Start the dockerd of `boot_dockerd`, also after `stop_dockerd`, and wait until it responds."""
    file = inside(host, WORK / "daemon.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"live-restore": live_restore}))
    log = host.state / "var/log/dockerd.log"
    dockerd = (*dockerd_command(), "--config-file", f"{WORK}/daemon.json")
    host.run("sh", "-c", 'setsid "$@" >>"$0" 2>&1 &', str(log), *dockerd)
    try:
        _until_it_answers(lab, host)
    except TimeoutError as error:
        raise TimeoutError(f"dockerd did not start:\n{log.read_text()[-2000:]}") from error


def stop_dockerd(lab: Lab, host: LabHost) -> None:
    """Shut dockerd down. Without live-restore, it stops its containers first."""
    signal_dockerd(host, "TERM")
    lab.wait_until(lambda: not inside(host, _PID_FILE).exists(), "dockerd's exit", timeout_seconds=_READY_SECONDS)


def signal_dockerd(host: LabHost, signal: str) -> None:
    host.run("sh", "-c", 'kill -s "$0" "$1"', signal, inside(host, _PID_FILE).read_text().strip())


def inside(host: LabHost, path: Path) -> Path:
    """Return how a path of the host is reached from outside."""
    assert host.init is not None
    return Path(f"/proc/{host.init.pid}/root") / path.relative_to("/")


def _dockerds_cgroup(lab: Lab, name: str) -> str:
    """A sibling of the host's cgroup, which has our runtime's device rules."""
    return f"{cgroup_parent(lab.plan.name, name)}.docker"


def _certificates(host: LabHost) -> Path:
    """One certificate serves as the server's and as the client's."""
    folder = host.state / "certificates"
    folder.mkdir(parents=True)
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2"
    for rest in (
        "-subj /CN=root -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
        "-subj /CN=api -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key "
        "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1",
    ):
        subprocess.run([*new.split(), *rest.split()], cwd=folder, check=True, capture_output=True)
    return folder


def _boot(lab: Lab, host: LabHost, certificates: Path) -> None:
    lab.boot(host.name)
    host.run("mount", "--no-mtab", "-t", "tmpfs", "-o", "mode=755", "run", "/run")
    shutil.copytree(certificates, inside(host, CERTIFICATES))


def _until_it_answers(lab: Lab, host: LabHost) -> None:
    asking = (DEBIANS_CLIENT, "--config", f"{WORK}/config", "--host", f"unix://{SOCKET}", "ps")
    lab.wait_until(
        lambda: host.run(*asking, check=False, timeout_seconds=_READY_SECONDS).returncode == 0,
        f"Docker's API on {host.name}",
        timeout_seconds=_READY_SECONDS,
    )


if __name__ == "__main__":
    # The registry is reached from the lab's network alone.
    images.push(busybox_image(), f"http://{GATEWAY}:{REGISTRY_PORT}", IMAGE.partition("/")[2])
