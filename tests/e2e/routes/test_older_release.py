"""Route options at each stage of an upgrade from the last release, whose clients and nodes must never drop them."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.labs import release
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.routes.route_lab import RouteLab

from pyswarm.deploy.lab.lab import Lab
from pyswarm.proto.paths import NodePaths

RELEASE = "f4c4e27c"
PROTECTED = "host=a.test,target=8000,protocol=http,allow=192.0.2.7"
READ_MODIFY_WRITE = """
import asyncio, sys, grpc
from pyswarm.cli.client.control import ControlClient

async def main():
    async with grpc.aio.insecure_channel(sys.argv[1]) as channel:
        client = ControlClient(channel)
        (row,) = await client.services(stack="shop")
        await client.update_service(row.service, row.service.spec)

asyncio.run(main())
"""

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


class Site:
    """Two managers and a worker of the release. Commands run on m1."""

    def __init__(self, lab: Lab, *, old: Path, new: Path) -> None:
        self.lab, self.cluster, self.new_version = lab, Cluster(lab), new
        self.routes = RouteLab(self.cluster)
        self.old, self.new = release.command_line(old), release.command_line(new)
        socket = f"unix://{NodePaths(lab.host('m1').state).docker_socket}"
        self.docker = (DEBIANS_CLIENT, "-H", socket, "--config", str(lab.directory))

    def attempt(self, client: tuple[str, ...], *words: str) -> subprocess.CompletedProcess[str]:
        result = self.lab.host("m1").run(*client, *words, check=False, timeout_seconds=120)
        print(f"$ {'old ' * (client == self.old)}{' '.join(words)}\n{result.stdout}{result.stderr}")
        return result

    def run(self, client: tuple[str, ...], *words: str) -> str:
        result = self.attempt(client, *words)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def check_needs_upgrade(self, client: tuple[str, ...], *words: str) -> None:
        result = self.attempt(client, *words)
        assert result.returncode == 1
        assert "upgrade" in result.stderr.lower()

    def deploy_command(self, **options: object) -> tuple[str, ...]:
        route = {"host": "a.test", "target": 8000, "protocol": "http", **options}
        service = {"image": self.routes.backend_image, "ports": [route], "stop_grace_period": "0s"}
        (file := self.lab.directory / "shop.json").write_text(json.dumps({"services": {"web": service}}))
        return "stack", "deploy", "-d", "-c", str(file), "shop"

    def upgrade(self, name: str) -> None:
        release.upgrade(self.new_version, self.cluster, name)
        self.cluster.recover()

    def options(self) -> str:
        return self.run(self.new, "route", "ls", "--format", "{{.Options}}").strip()

    def wait_for(self, status: int, host: str = "a.test") -> None:
        self.routes.wait_for(self.routes.client(), f"http://{host}/", status=status)


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    old = release.built(RELEASE)
    new = release.importable(release.REPOSITORY, tmp_path_factory.mktemp("new") / "new")
    with formed_lab(managers=2, workers=1, version=old) as lab:
        yield Site(lab, old=old, new=new)


def test_options_during_an_upgrade(site: Site) -> None:
    site.run(site.new, *site.deploy_command())
    site.wait_for(200)
    check_options_are_refused(site)
    site.upgrade("m1")
    while site.cluster.leader() != "m1":  # only a new leader could store what the old manager cannot read
        site.lab.kill("m2")
        site.cluster.recover()
    check_options_are_refused(site)
    site.upgrade("m2")
    site.wait_for(200)

    tasks = site.run(site.new, "service", "ps", "-q", "shop_web")
    deploy = site.deploy_command(allow=["192.0.2.7"])
    site.cluster.until(lambda: site.attempt(site.new, *deploy).returncode == 0, "format 4", 120)
    site.wait_for(403)
    check_other_clients_keep_the_options(site)
    assert "allow" in site.attempt(site.new, *site.deploy_command()).stderr
    site.wait_for(200)
    assert site.run(site.new, "service", "ps", "-q", "shop_web") == tasks

    site.run(site.new, "service", "scale", "-d", "shop_web=0")
    site.run(site.new, "service", "update", "--publish-add", "host=b.test,protocol=http,redirect=a.test", "shop_web")
    site.wait_for(308, "b.test")
    for client in (site.old, site.new):
        assert "b.test" in site.run(client, "route", "ls")


def check_options_are_refused(site: Site) -> None:
    site.check_needs_upgrade(site.new, *site.deploy_command(allow=["192.0.2.7"]))
    site.check_needs_upgrade(site.new, "service", "update", "-d", "--publish-add", PROTECTED, "shop_web")
    site.check_needs_upgrade(site.new, "proxy", "update", "--access-log")
    assert site.options() == ""


def check_other_clients_keep_the_options(site: Site) -> None:
    site.check_needs_upgrade(site.old, "service", "update", "-d", "--label-add=a=1", "shop_web")
    site.check_needs_upgrade(site.old, "service", "scale", "-d", "shop_web=2")
    site.check_needs_upgrade(site.old, *site.deploy_command())
    script = site.attempt(
        (*site.old[:-1], READ_MODIFY_WRITE), f"unix:{NodePaths(site.lab.host('m1').state).manager_socket}"
    )
    assert "remove the options" in script.stderr
    assert site.attempt(site.old, *site.deploy_command(allow=["192.0.2.8"])).returncode == 1
    site.run(site.docker, "service", "update", "-d", "--no-resolve-image", "--label-add=a=2", "shop_web")
    site.run(site.new, "service", "update", "-d", "--publish-add", "a.test:8000/http", "shop_web")
    site.run(site.new, *site.deploy_command(allow=["192.0.2.7"], compress=True))
    site.run(site.old, "stack", "rollback", "-d", "shop")
    assert site.options() == "allow=192.0.2.7/32"
    site.run(site.new, "service", "inspect", "--pretty", "shop_web")
    site.run(site.new, "proxy", "update", "--access-log")
    site.run(site.old, "proxy", "update", "--acme-email", "ops@a.test")
    assert json.loads(site.run(site.new, "proxy", "inspect"))[0]["Spec"]["AccessLog"]
    site.wait_for(403)
