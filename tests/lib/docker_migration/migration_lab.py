"""Lab hosts as `pyswarm migrate` finds them: dockerd with running applications, sshd, and an idle pyswarmd.

    with migration_lab() as site:           # m1 manages Docker's swarm, and w1 is its worker
        site.deploy_stack()                 # `shop`: PostgreSQL, a web service and a global service
        site.deploy_project()               # `notes`, by Docker Compose on m1
        site.laptop.ok("migrate", "plan", …)

The images are loaded into each Engine, and the registry in their names is down. The stack uses DNS round robin and host
ports, so the kernel needs no IPVS. With PYSWARM_TEST_DOCKER=trixie, the hosts run Debian 13's Docker and Compose.
"""

import io
import json
import shlex
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from lib.applications import postgres
from lib.docker_api.docker_hosts import DEBIANS_CLIENT, inside, stop_dockerd
from lib.docker_api.docker_programs import downloaded_programs
from lib.images.debian_image import debian_image
from lib.labs.cluster import Cluster
from lib.labs.laptop import Laptop
from lib.labs.startup import new_lab
from lib.runtime.own_node import busybox_image
from peers.docker_api import clients

from pyswarm.deploy.lab.cgroups import remove_cgroup_tree
from pyswarm.deploy.lab.images import Image
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import REGISTRY, cgroup_parent

BUSYBOX_IMAGE = f"{REGISTRY}/busybox:1"
WEB_IMAGE = f"{REGISTRY}/web:1"
"""Busybox with `VOLUME /cache`."""
POSTGRES_IMAGE = f"{REGISTRY}/postgres:1"
WEB_PORT, NOTES_PORT = 8080, 8081
WAIT_SECONDS = 120.0

SECRET_MARK = b"Zq7-secret-value"
"""Part of every secret, so that one search finds a leak of any."""
SECRETS = {
    "password": SECRET_MARK + b"-password\n",
    "keystore": bytes(range(256)) + SECRET_MARK + b"-keystore\r\n\0\xff",
    "dsn": SECRET_MARK + b'-dsn {{ .Service.Name }} {{ secret "password" }}',
    "unused": SECRET_MARK + b"-unused",
}
TEMPLATED_SECRET = "dsn"
RENDERED_SECRET = SECRET_MARK + b"-dsn shop_web " + SECRETS["password"]
CONFIG = "greeting = hello\n"

_SSH_SERVER = """\
HostKey {folder}/host
AuthorizedKeysFile {folder}/key.pub
StrictModes no
PidFile /run/sshd.pid
PasswordAuthentication no
KbdInteractiveAuthentication no
KexAlgorithms curve25519-sha256
SetEnv HOME={HOME} PATH={PATH} PYSWARM_ROOT={PYSWARM_ROOT} PYSWARM_CONFIG={PYSWARM_CONFIG}
"""
_SSH_CLIENT = """\
Host *
  IdentityFile {folder}/key
  IdentitiesOnly yes
  IdentityAgent none
  UserKnownHostsFile {folder}/known_hosts
  GlobalKnownHostsFile /dev/null
"""
_PRIVATE_FOLDERS = """
mount --no-mtab -t tmpfs -o mode=755 run /run
mount --no-mtab --bind "$0/tmp" /tmp
for folder in /etc/docker /var/lib/docker; do [ ! -d $folder ] || mount --no-mtab -t tmpfs docker $folder; done
mkdir /run/sshd
"""
"""Docker writes to its default folders even when it has another data root."""


RUNS_ON_PYSWARM = "grep -q '/containers/[0-9a-z]*/docker/containers/' /proc/self/mountinfo"
"""A shell condition that holds in pyswarm's tasks, and not in Docker's."""


def serving(folder: str, first: str = ":") -> list[str]:
    """Return the command of a web server that exits on SIGTERM. It runs the shell command `first` at each start."""
    return ["sh", "-c", f"trap exit TERM; {first}; httpd -f -p 80 -h {folder} & wait"]


def shop_stack() -> dict[str, Any]:
    """`web` has an anonymous volume, and the volume `state` has other data on each node."""

    def deploy(*constraints: str, **settings: object) -> dict[str, object]:
        return {"endpoint_mode": "dnsrr", "placement": {"constraints": constraints}, **settings}

    return {
        "version": "3.8",
        "services": {
            "db": {
                "image": POSTGRES_IMAGE,
                "ports": [{"target": postgres.PORT, "published": postgres.PORT, "mode": "host"}],
                "volumes": [f"data:{postgres.DATA}"],
                "secrets": ["password"],
                "deploy": deploy("node.labels.disk == ssd"),
            },
            "web": {
                "image": WEB_IMAGE,
                "command": serving("/cache"),
                "ports": [{"target": 80, "published": WEB_PORT, "mode": "host"}],
                "secrets": ["password", "keystore", TEMPLATED_SECRET],
                "configs": [{"source": "settings", "target": "/etc/settings"}],
                "deploy": deploy("node.role == manager"),
            },
            "agent": {
                "image": BUSYBOX_IMAGE,
                "command": serving("/state"),
                "volumes": ["state:/state"],
                "deploy": deploy(mode="global"),
            },
        },
        "volumes": {"data": {}, "state": {}},
        "secrets": {name: {"external": True} for name in ("password", "keystore", TEMPLATED_SECRET)},
        "configs": {"settings": {"external": True}},
    }


def notes_project() -> dict[str, Any]:
    """`app` serves a bind mount of the project's folder, and `store` a named volume."""
    return {
        "services": {
            "store": {
                "image": BUSYBOX_IMAGE,
                "command": serving("/notes"),
                "volumes": ["notes:/notes"],
                "restart": "always",
            },
            "app": {
                "image": BUSYBOX_IMAGE,
                "command": serving("/site"),
                "volumes": ["./site:/site"],
                "ports": [f"{NOTES_PORT}:80"],
                "depends_on": ["store"],
                "restart": "unless-stopped",
            },
        },
        "volumes": {"notes": {}},
    }


class DockerSite:
    """The laptop logs in to each host as `root@ADDRESS`. On a host, `docker` and `pyswarm` need no flags."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self.lab, self.folder = lab, folder
        self.cluster = Cluster(lab)
        self.laptop = Laptop(lab, folder / "laptop")
        self.hosts = list(lab.hosts.values())
        self.manager, self.database_host = self.hosts[0], self.hosts[-1]
        self.has_swarm = False
        self.ssh_log = folder / "ssh.log"
        """The command line of each ssh that the laptop has run."""

    def docker(self, *arguments: str, on: str = "m1", input: bytes = b"") -> str:
        return self.run(on, "docker", *arguments, input=input).decode()

    def run(self, on: str, *arguments: str, input: bytes = b"") -> bytes:
        """Run a command on a host, with binary input and output."""
        host = self.lab.host(on)
        result = subprocess.run(
            host.command(arguments), env=host.environment(), input=input, capture_output=True, timeout=WAIT_SECONDS,
            check=False,
        )  # fmt: skip
        if result.returncode:
            raise RuntimeError(f"{on}: `{shlex.join(arguments)}` failed: {result.stderr.decode(errors='replace')}")
        return result.stdout

    def load_image(self, image: Image, reference: str, *, on: str = "m1") -> None:
        self.docker("load", on=on, input=docker_archive(image, reference))

    def deploy_stack(self, stack: dict[str, Any] | None = None, name: str = "shop") -> None:
        """Deploy a stack, by default `shop_stack()`, and wait until its tasks run."""
        stack = stack or shop_stack()
        if any(service["image"] == POSTGRES_IMAGE for service in stack["services"].values()):
            self.load_image(debian_image(postgres.POSTGRES), POSTGRES_IMAGE, on=self.database_host.name)
        self.docker("stack", "deploy", "--resolve-image=never", "-c", "-", name, input=json.dumps(stack).encode())
        self.wait_for_stack(name)

    def wait_for_stack(self, name: str = "shop") -> None:
        def has_converged() -> bool:
            lines = self.docker("stack", "services", "--format", "{{.Replicas}}", name).splitlines()
            counts = [line.split()[0].split("/") for line in lines]
            return all(running == desired for running, desired in counts) and any(n != "0" for n, _ in counts)

        try:
            self.cluster.until(has_converged, f"Docker's tasks of {name}", WAIT_SECONDS)
        except TimeoutError as error:
            raise TimeoutError(f"{error}:\n{self.docker('stack', 'ps', '--no-trunc', name)}") from None

    def deploy_project(self, project: dict[str, Any] | None = None, name: str = "notes") -> Path:
        """Run `docker compose up` on m1, by default with `notes_project()`, and return the project's folder."""
        folder = self.manager.state / "srv" / name
        (folder / "site").mkdir(parents=True)
        (folder / "site/index.html").write_text(name)
        (folder / "compose.yaml").write_text(json.dumps(project or notes_project()))
        self.docker("compose", "--file", str(folder / "compose.yaml"), "up", "--detach")
        return folder

    def start_dockerd(self, host: LabHost) -> None:
        log = host.state / "var/log/dockerd.log"
        host.run("sh", "-c", 'setsid dockerd --config-file "$0/daemon.json" >>"$1" 2>&1 &', str(host.state), str(log))
        try:
            self.cluster.until(lambda: bool(self.docker("ps", on=host.name)), "dockerd", WAIT_SECONDS)
        except TimeoutError as error:
            raise TimeoutError(f"dockerd did not start:\n{log.read_text()[-2000:]}") from error

    def restart_dockerd(self, host: LabHost) -> None:
        stop_dockerd(self.lab, host)
        self.start_dockerd(host)

    def start(self, *, has_swarm: bool) -> None:
        self._install_programs()
        self._configure_ssh()
        for host in self.hosts:
            home = host.state / "root"
            (home / ".docker").mkdir(parents=True)
            (home / ".docker/cli-plugins").symlink_to(self.folder / "bin")
            host.extra_environment = {"HOME": str(home), "PATH": f"{self.folder}/bin:{host.environment()['PATH']}"}
            self.lab.boot(host.name)
        with ThreadPoolExecutor() as threads:
            list(threads.map(self._start_daemons, self.hosts))
        if has_swarm:
            self._form_swarm()

    def _install_programs(self) -> None:
        (self.folder / "bin").mkdir()
        for name, program in docker_programs().items():
            (self.folder / "bin" / name).symlink_to(program)

    def _configure_ssh(self) -> None:
        folder = self.folder / "ssh"
        folder.mkdir()
        for key in ("key", "host"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
        addresses = ",".join(host.address for host in self.hosts)
        (folder / "known_hosts").write_text(f"{addresses} {(folder / 'host.pub').read_text()}")
        aliases = "".join(f"Host {host.name}\n  HostName {host.address}\n" for host in self.hosts)
        (folder / "config").write_text(aliases + _SSH_CLIENT.format(folder=folder))
        # ssh finds its configuration by the password database, not by HOME.
        ssh = self.laptop.home / "bin/ssh"
        ssh.write_text(
            f'#!/bin/sh\nprintf "%s\\n" "$*" >> {self.ssh_log}\nexec {shutil.which("ssh")} -F {folder}/config "$@"\n'
        )
        ssh.chmod(0o755)

    def _start_daemons(self, host: LabHost) -> None:
        (host.state / "tmp").mkdir()
        (host.state / "tmp").chmod(0o1777)
        host.run("sh", "-ec", _PRIVATE_FOLDERS, str(host.state))
        sshd_config = inside(host, Path("/run/sshd_config"))
        sshd_config.write_text(_SSH_SERVER.format(folder=self.folder / "ssh", **host.environment()))
        host.run("/usr/sbin/sshd", "-f", "/run/sshd_config", "-E", str(host.state / "var/log/sshd.log"))
        settings: dict[str, object] = {
            "data-root": str(host.state / "docker"),
            "cgroup-parent": f"/{_docker_cgroup(host)}",
        }
        settings["insecure-registries"] = [REGISTRY]
        (host.state / "daemon.json").write_text(json.dumps(settings))
        self.start_dockerd(host)
        self.load_image(busybox_image(), BUSYBOX_IMAGE, on=host.name)
        self.load_image(busybox_image(Volumes={"/cache": {}}), WEB_IMAGE, on=host.name)

    def _form_swarm(self) -> None:
        self.has_swarm = True
        self.docker("swarm", "init", "--advertise-addr", self.manager.address)
        token = self.docker("swarm", "join-token", "--quiet", "worker").strip()
        for host in self.hosts[1:]:
            self.docker("swarm", "join", "--token", token, self.manager.address, on=host.name)
        self.docker("node", "update", "--label-add", "disk=ssd", self.database_host.name)
        for name, value in SECRETS.items():
            driver = ("--template-driver", "golang") if name == TEMPLATED_SECRET else ()
            self.docker("secret", "create", *driver, name, "-", input=value)
        self.docker("config", "create", "settings", "-", input=CONFIG.encode())


@contextmanager
def migration_lab(*, workers: int = 1, has_swarm: bool = True) -> Iterator[DockerSite]:
    """The swarm has `SECRETS`, the config `settings` and the label disk=ssd on its last node, but no services yet."""
    # Not in /tmp, which each host covers with a folder of its own.
    with (
        tempfile.TemporaryDirectory(prefix="mg-", dir="/var/tmp") as folder,
        ExitStack() as after_lab,
        new_lab(managers=1, workers=workers, labs=Path(folder, "l")) as lab,
    ):
        for host in lab.hosts.values():
            after_lab.callback(remove_cgroup_tree, _docker_cgroup(host))
        lab.switch.start()
        site = DockerSite(lab, Path(folder))
        site.start(has_swarm=has_swarm)
        yield site


def docker_programs() -> dict[str, Path]:
    """Return Docker's programs by name. Downloads those that are missing, which cannot be done under pytest."""
    if folder := downloaded_programs():
        return {program.name: program for program in folder.iterdir()}
    clients.install()
    return {"docker": Path(DEBIANS_CLIENT), "docker-compose": clients.PROGRAMS["28"].with_name("docker-compose")}


def docker_archive(image: Image, reference: str) -> bytes:
    """Return the image in the format of `docker save`. Docker 20.10 cannot load an OCI layout."""
    manifest = [{"Config": "config.json", "RepoTags": [reference], "Layers": ["layer.tar.gz"]}]
    files = {"manifest.json": json.dumps(manifest).encode(), "config.json": image.config, "layer.tar.gz": image.layer}
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()


def _docker_cgroup(host: LabHost) -> str:
    """A sibling of the host's cgroup, which has our runtime's device rules."""
    return f"{cgroup_parent(host.lab.name, host.name)}.docker"
