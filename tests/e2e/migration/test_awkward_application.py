"""The awkward application leaves Docker by the migration guide, and its site answers whenever a command succeeds.

It is a Compose project on one host. The standalone container `admin` runs the same program on the project's network
and volume, and `nightly` is run by hand, as cron would. The tests share one lab, and each continues where the one
before it ended.
"""

from collections.abc import Iterator
from itertools import count

import pytest
from lib.applications.awkward_app import IMAGE, PORT, PROGRAM, SETTINGS, awkward_stack
from lib.docker_api.docker_hosts import stop_dockerd
from lib.docker_migration.migration import Migration
from lib.docker_migration.migration_lab import WAIT_SECONDS, DockerSite, migration_lab
from lib.images.debian_image import debian_image

from pyswarm.deploy.lab.topology import REGISTRY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

SHOP_IMAGE = f"{REGISTRY}/shop:1"
SITE_PORT, ADMIN_PORT = 8080, 8081


class Shop:
    def __init__(self, site: DockerSite) -> None:
        self.site, self.migration = site, Migration(site)
        self.compose = ("compose", "--file", str(site.manager.state / "srv/shop/compose.yaml"))
        self.url = f"http://{site.manager.address}:{SITE_PORT}"
        self.host_flag = f"--host=unix://{site.manager.state}/run/pyswarm/docker.sock"
        self._numbers, self._rows = count(1), set[str]()

    def deploy(self) -> None:
        site, key_file = self.site, self.site.folder / "key"
        key_file.write_text("key")
        site.load_image(debian_image(IMAGE), SHOP_IMAGE)
        project = awkward_stack(SHOP_IMAGE, key_file=key_file, ports=[f"{SITE_PORT}:{PORT}"])
        services = project["services"]
        for name in ("db", "web", "proxy"):
            services[name]["restart"] = "unless-stopped"
        services["web"]["volumes"] = [f"settings:{SETTINGS}"]
        project["volumes"]["settings"] = {}
        del services["nightly"]["deploy"]
        services["nightly"]["profiles"] = ["cron"]
        site.deploy_project(project, "shop")
        options = ("--name=admin", "--network=shop_default", f"--publish={ADMIN_PORT}:{PORT}", "--user=0")
        options += (f"--volume=shop_settings:{SETTINGS}", "--env=VERSION=admin", "--restart=unless-stopped")
        options += (f"--volume={key_file}:/run/secrets/key:ro", f"--entrypoint={PROGRAM[0]}")
        site.docker("run", "--detach", *options, SHOP_IMAGE, *PROGRAM[1:], "web")
        site.docker(*self.compose, "run", "nightly")

    def docker(self, *arguments: str) -> str:
        """Run Docker's client against pyswarm."""
        return self.site.docker(self.host_flag, *arguments)

    def request(self, path: str, *, port: int = SITE_PORT, method: str = "GET") -> str:
        """Return the body, or curl's error."""
        url = f"http://{self.site.manager.address}:{port}{path}"
        result = self.site.laptop.run("curl", "-fsS", "-m", "10", "-X", method, url)
        return result.stdout + result.stderr

    def versions(self) -> list[str]:
        return [self.request("/"), self.request("/", port=ADMIN_PORT)]

    def wait_for_sites(self) -> None:
        self.site.cluster.until(lambda: all(text.endswith(" key") for text in self.versions()), "sites", WAIT_SECONDS)

    def check(self, version: str = "v1") -> None:
        """Assert, without waiting, that both sites answer with every row so far. Then write one through each."""
        assert self.versions() == [f"{version} key", "admin key"]
        for port in (SITE_PORT, ADMIN_PORT):
            assert set(self.request("/rows", port=port).split()) == self._rows
            row = str(next(self._numbers))
            assert self.request(f"/{row}", port=port, method="POST") == ""
            self._rows.add(row)
        assert self.request("/starts") == self.request("/starts", port=ADMIN_PORT)


@pytest.fixture(scope="module")
def deployed() -> Iterator[Shop]:
    with migration_lab(workers=0, has_swarm=False) as site:
        shop = Shop(site)
        shop.deploy()
        shop.migration.form_cluster()
        yield shop


@pytest.fixture
def shop(deployed: Shop) -> Shop:
    """A test that fails while the sites are starting does not fail the next one."""
    deployed.wait_for_sites()
    return deployed


def test_mistakes_before_the_switch_stop_nothing(shop: Shop) -> None:
    shop.check()
    starts = shop.request("/starts")

    assert "admin, shop: ready" in shop.migration.run("plan", "--output=stacks")
    assert "Choose from: admin, shop" in shop.migration.run("switch", "shop_web", status=1)
    assert "Correct --check" in shop.migration.run("switch", f"--check=http://{shop.site.manager.address}/", status=1)
    assert "pyswarm migrate switch" in shop.migration.run("finish", "--yes", status=1)

    assert shop.request("/starts") == starts
    shop.check()


def test_a_timeout_shorter_than_the_start_switches_back_to_a_site_that_answers(shop: Shop) -> None:
    output = shop.migration.run("switch", "--timeout=3", "shop", status=1)

    assert "admin, shop runs in Docker again" in output
    assert "--timeout" in output
    shop.check()


def test_the_site_answers_after_switch_and_compose_starts_no_second_writer(shop: Shop) -> None:
    shop.migration.run("switch", f"--check={shop.url}/rows", "shop")

    shop.check()
    starts = shop.request("/starts")
    with pytest.raises(RuntimeError, match="switched-to-pyswarm"):
        shop.site.docker(*shop.compose, "up", "--detach")
    with pytest.raises(RuntimeError):  # cron must learn that its job no longer reaches the database
        shop.site.docker(*shop.compose, "run", "--rm", "nightly")
    assert shop.request("/starts") == starts
    shop.check()


def test_the_site_answers_after_back(shop: Shop) -> None:
    assert "Switched back admin, shop" in shop.migration.run("back", "shop")

    shop.check()
    shop.site.docker(*shop.compose, "run", "--rm", "nightly")


def test_the_site_answers_after_finish(shop: Shop) -> None:
    shop.migration.run("switch")
    shop.check()

    output = shop.migration.run("finish", "--yes")

    shop.check()
    shop.site.run("m1", "sh", "-ec", output.partition("old copies on root@m1: ")[2].splitlines()[0])
    assert shop.site.docker("volume", "ls", "--quiet") == ""


def test_the_data_survives_a_reboot_without_dockerd(shop: Shop) -> None:
    site, starts = shop.site, shop.request("/starts").partition("[shop]")[0]
    stop_dockerd(site.lab, site.manager)
    shop.check()

    site.lab.kill("m1")
    site.lab.boot("m1")

    shop.wait_for_sites()
    shop.check()
    assert shop.request("/starts").startswith(starts)
    assert "overlaps" not in shop.docker("exec", "shop-db-1", "ls", "/data")


def test_dockers_client_and_the_stack_file_work_afterwards(shop: Shop) -> None:
    rows = shop.docker("exec", "shop-db-1", "psql", "-XAtq", "-h", "/tmp", "-c", "select id from orders")
    assert rows == shop.request("/rows")
    logs = shop.site.run("m1", "sh", "-c", 'docker "$0" logs shop-db-1 2>&1', shop.host_flag)
    assert b"ready to accept connections" in logs
    stack = (shop.site.laptop.home / "stacks/shop.yaml").read_bytes().replace(b"v1", b"v2")

    shop.site.run("m1", "pyswarm", "stack", "deploy", "--detach=false", "--compose-file=-", "shop", input=stack)

    shop.wait_for_sites()  # as in Swarm, a task without a health check has converged before it listens
    shop.check("v2")
