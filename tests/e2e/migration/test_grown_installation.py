"""A host that has grown over years leaves Docker entirely, while a client requests its sites.

It has Traefik on the socket, a stack, a Compose project and standalone containers on a shared network, a backup
container, and periodic services. swarm-cronjob itself cannot be installed, so the test makes the update that it makes.
The tests share one lab, and each continues where the one before it ended.
"""

import json
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import inside, stop_dockerd
from lib.docker_migration.migration import Migration
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, WAIT_SECONDS, DockerSite, migration_lab, serving
from lib.runtime.own_node import busybox_image
from peers.docker_api import clients

from pyswarm.deploy.lab.topology import REGISTRY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(1200)]

SHOP_IMAGE, TRAEFIK_IMAGE = f"{REGISTRY}/shop:1", f"{REGISTRY}/traefik:3"
SITES = ("shop.test", "blog.test", "wiki.test")
MEMBERS = ["backup", "blog", "edge", "import", "shop", "wiki", "wiki-db"]
CRONJOB = {"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": "0 0 0 29 2 *"}


def routed(name: str) -> dict[str, str]:
    return {"traefik.enable": "true", f"traefik.http.routers.{name}.rule": f"Host(`{name}.test`)"}


def edge_stack() -> dict:
    flags = ["--global.checkNewVersion=false", "--entryPoints.web.address=:80", "--providers.swarm.refreshSeconds=2"]
    flags += (f"--providers.{p}.{o}" for p in ("swarm", "docker") for o in ("exposedByDefault=false", "network=proxy"))
    program = clients.PROGRAMS["29"].with_name("traefik").resolve()
    loader = (f"{folder}:{folder}:ro" for folder in ("/lib", "/lib64") if Path(folder).exists())
    traefik = {
        "image": TRAEFIK_IMAGE,
        "command": ["/traefik", *flags],
        "ports": [{"target": 80, "published": 80, "mode": "host"}],
        "volumes": ["/var/run/docker.sock:/var/run/docker.sock", f"{program}:/traefik:ro", *loader],
        "networks": ["proxy"],
        "deploy": {"endpoint_mode": "dnsrr"},
    }
    return {"version": "3.8", "services": {"traefik": traefik}, "networks": {"proxy": {"external": True}}}


def shop_stack(runs: Path) -> dict:
    def periodic(name: str, **deploy: object) -> dict:
        return {
            "image": BUSYBOX_IMAGE,
            "command": ["sh", "-c", f"echo run >> /runs/{name}"],
            "volumes": ["data:/data", f"{runs}:/runs"],
            "networks": ["proxy"],
            "deploy": {"endpoint_mode": "dnsrr", **deploy},
        }

    labels = routed("shop") | {"traefik.http.services.shop.loadbalancer.server.port": "80"}
    services = {
        "web": {
            "image": SHOP_IMAGE,
            "command": serving("/data", "echo start >> /data/index.html"),
            "volumes": ["data:/data"],
            "networks": ["proxy"],
            "deploy": {"endpoint_mode": "dnsrr", "labels": labels},
        },
        "nightly": periodic("nightly", restart_policy={"delay": "24h"}),
        "report": periodic("report", restart_policy={"condition": "none"}, labels=CRONJOB),
        "sweep": periodic("sweep", restart_policy={"condition": "none"}, labels=CRONJOB, mode="global"),
    }
    return {"version": "3.8", "services": services, "volumes": {"data": {}}, "networks": {"proxy": {"external": True}}}


BLOG = {
    "services": {
        "web": {
            "image": BUSYBOX_IMAGE,
            "command": serving("/site", "echo start >> /site/index.html"),
            "volumes": ["./site:/site"],
            "expose": ["80"],
            "labels": routed("blog"),
            "networks": ["proxy"],
            "restart": "unless-stopped",
        }
    },
    "networks": {"proxy": {"external": True}},
}


class Installation:
    def __init__(self, site: DockerSite) -> None:
        self.site, self.migration = site, Migration(site)
        self.runs_folder = site.manager.state / "srv/runs"
        self.compose_file = site.manager.state / "srv/blog/compose.yaml"
        self.pages: dict[str, list[str]] = {host: [] for host in SITES}
        """What the client has received from each site, with "" for a failed request."""

    def deploy(self) -> None:
        site, runs = self.site, self.runs_folder
        runs.mkdir(parents=True)
        site.lab.start_network()
        self.link_socket()
        site.load_image(busybox_image(Labels={"name": "shop"}), SHOP_IMAGE)
        site.docker("push", SHOP_IMAGE)
        site.docker("tag", BUSYBOX_IMAGE, TRAEFIK_IMAGE)
        site.docker("network", "create", "--driver=overlay", "--attachable", "proxy")
        site.docker("network", "create", "wiki-net")
        site.deploy_stack(edge_stack(), "edge")
        self.deploy_shop()
        site.cluster.until(lambda: len(self.runs()) == 3, "the first runs", WAIT_SECONDS)
        site.deploy_project(BLOG, "blog")
        self.run("wiki-db", "--network=wiki-net", "--volume=/pages", "--restart=always", folder="/pages")
        labels = (f"--label={name}={value}" for name, value in routed("wiki").items())
        # It exits if it cannot reach its database.
        wiki = serving("/tmp", "wget -qO /tmp/index.html wiki-db || exit 1")
        options = ("--name=wiki", "--network=wiki-net", "--expose=80", "--restart=unless-stopped", *labels)
        site.docker("create", *options, BUSYBOX_IMAGE, *wiki)
        site.docker("network", "connect", "proxy", "wiki")
        site.docker("start", "wiki")
        options = ("--name=backup", "--volume=shop_data:/shop:ro", "--volumes-from=wiki-db:ro", "--restart=always")
        site.docker("run", "--detach", *options, BUSYBOX_IMAGE, *serving("/shop"))
        options = ("--name=import", "--volume=shop_data:/data", f"--volume={runs}:/runs")
        site.docker("run", *options, BUSYBOX_IMAGE, "sh", "-c", "echo run >> /runs/import")

    def run(self, name: str, *options: str, folder: str) -> None:
        command = serving(folder, f"echo start >> {folder}/index.html")
        self.site.docker("run", "--detach", f"--name={name}", *options, BUSYBOX_IMAGE, *command)

    def deploy_shop(self) -> None:
        stack = json.dumps(shop_stack(self.runs_folder)).encode()
        self.site.docker("stack", "deploy", "--resolve-image=never", "-c", "-", "shop", input=stack)

    def link_socket(self) -> None:
        """A lab host has its files below a root of its own."""
        inside(self.site.manager, Path("/run/pyswarm")).symlink_to(self.site.manager.state / "run/pyswarm")

    def pyswarm(self, *arguments: str) -> str:
        return self.site.run("m1", "pyswarm", *arguments).decode()

    def runs(self) -> dict[str, int]:
        return {file.name: len(file.read_text().split()) for file in self.runs_folder.iterdir()}

    def page(self, host: str) -> str:
        address = self.site.manager.address
        return self.site.laptop.run("curl", "-fsS", "-m", "10", "-H", f"Host: {host}", address).stdout

    def wait_for_sites(self) -> None:
        self.site.cluster.until(lambda: all(map(self.page, SITES)), "the sites", WAIT_SECONDS)

    def request_sites(self, stop: threading.Event) -> None:
        while not stop.wait(1):
            for host in SITES:
                self.pages[host].append(self.page(host))

    def docker_containers(self) -> dict[str, tuple[str, str, list[str]]]:
        """Return the state, the restart policy and the networks of each container that is not a task's."""
        items = json.loads(self.site.docker("inspect", *self.site.docker("ps", "--all", "--quiet").split()))
        return {
            item["Name"]: (
                item["State"]["Status"],
                item["HostConfig"]["RestartPolicy"]["Name"] or "no",
                sorted(item["NetworkSettings"]["Networks"]),
            )
            for item in items
            if "com.docker.swarm.task.id" not in item["Config"]["Labels"]
        }

    def own_containers(self) -> dict[str, tuple[str, str]]:
        items = json.loads(self.pyswarm("container", "inspect", "wiki", "wiki-db", "backup", "import"))
        return {
            item["Name"].lstrip("/"): (item["State"]["Status"], item["HostConfig"]["RestartPolicy"]["Name"])
            for item in items
        }

    def check_runs_in_pyswarm(self) -> None:
        assert [host for host in SITES if not self.page(host)] == []
        assert self.own_containers() == {
            "wiki": ("running", "unless-stopped"),
            "wiki-db": ("running", "always"),
            "backup": ("running", "always"),
            "import": ("created", "no"),
        }
        backed_up = self.pyswarm("exec", "backup", "cat", "/shop/index.html", "/pages/index.html")
        assert backed_up == self.page("shop.test") + self.pyswarm("exec", "wiki", "wget", "-qO-", "wiki-db")


@pytest.fixture(scope="module")
def host() -> Iterator[Installation]:
    with migration_lab(workers=0) as site:
        installation, stop = Installation(site), threading.Event()
        installation.deploy()
        installation.wait_for_sites()
        client = threading.Thread(target=installation.request_sites, args=[stop])
        client.start()
        try:
            installation.migration.form_cluster()
            yield installation
        finally:
            stop.set()
            client.join()


def test_plan_names_what_switch_refuses_and_nothing_is_stopped(host: Installation) -> None:
    host.run("dump", "--rm", "--volume=shop_data:/shop:ro", folder="/tmp")
    before = host.docker_containers()

    plan = json.loads(host.migration.run("plan", "--format=json"))
    refusal = host.migration.run("switch", status=1)

    ((blocker,),) = (group["Blockers"] for group in plan["Groups"])
    assert "container dump on root@m1 cannot move: it was started with --rm" in blocker
    assert blocker in refusal
    assert host.docker_containers() == before
    assert plan["Checks"] == {"Ports": ["80"], "Hosts": sorted(SITES)}
    host.site.docker("kill", "dump")
    host.site.cluster.until(lambda: "dump" not in host.site.docker("ps", "--all"), "its removal")
    (group,) = json.loads(host.migration.run("plan", "--format=json"))["Groups"]
    assert (group["Members"], group["State"]) == (MEMBERS, "ready")


def test_a_switch_that_breaks_a_site_of_another_group_is_undone(host: Installation) -> None:
    site = host.site
    host.run("status", folder="/tmp")
    address = site.docker("inspect", "--format={{.NetworkSettings.IPAddress}}", "status").strip()
    # Like a proxy, it answers with 502 when it cannot reach the other container, whose address it was given.
    script = f"#!/bin/sh\nnc -w 1 {address} 80 < /dev/null || echo Status: 502 Bad Gateway\necho\n"
    setup = 'mkdir /tmp/cgi-bin; echo "$CGI" > /tmp/cgi-bin/index.cgi; chmod +x /tmp/cgi-bin/index.cgi'
    options = ("--name=portal", "--publish=8091:80", f"--env=CGI={script}")
    site.docker("run", "--detach", *options, BUSYBOX_IMAGE, *serving("/tmp", setup))
    before = host.docker_containers()

    output = host.migration.run("switch", "--timeout=5", "status", status=1)

    assert "status runs in Docker again" in output
    assert "port 8091 on root@m1: HTTP 200 before, HTTP 502 now" in output
    assert host.docker_containers() == before
    assert host.pyswarm("ps", "--all", "--quiet") == ""
    site.docker("rm", "--force", "status", "portal")


def test_a_failed_check_switches_back_without_running_a_periodic_service(host: Installation) -> None:
    site, url = host.site, f"http://{host.site.manager.address}:8092/"
    before = host.docker_containers()
    assert "does not work even before the switch" in host.migration.run("switch", f"--check={url}", status=1)
    assert host.docker_containers() == before
    assert host.pyswarm("ps", "--all", "--quiet") == ""
    host.run("old", "--network=proxy", "--publish=8092:80", folder="/tmp")
    # The page is in the container's own files, which do not move.
    site.docker("exec", "old", "sh", "-c", "echo page > /tmp/page")
    before = host.docker_containers()

    output = host.migration.run("switch", "--timeout=45", f"--check={url}page", status=1)

    assert f"{url}page: HTTP 200 before, HTTP 404 now" in output
    assert ".test" not in output.rpartition("runs in Docker again")[2]
    host.wait_for_sites()
    assert host.docker_containers() == before
    assert host.runs() == {"nightly": 1, "report": 1, "sweep": 1, "import": 1}
    site.docker("rm", "--force", "old")


def test_everything_switches_and_old_habits_start_no_second_writer(host: Installation) -> None:
    site, before = host.site, host.docker_containers()

    output = host.migration.run("switch")

    assert all(f"http://{name}:80/" in output for name in SITES)
    host.check_runs_in_pyswarm()
    spec = json.loads(host.pyswarm("service", "inspect", "shop_web"))[0]["Spec"]
    assert spec["TaskTemplate"]["ContainerSpec"]["Image"].startswith(f"{SHOP_IMAGE}@sha256:")
    pages = list(map(host.page, SITES))

    compose = ("compose", "--file", str(host.compose_file))
    for command, message in (
        (("start", "wiki-db"), "run `pyswarm migrate back wiki-db`"),
        (("start", site.docker("ps", "--all", "--quiet", "--filter=name=^wiki-db.pyswarm").strip()), "switched-to-pys"),
        (("run", "--detach", "--name=backup", BUSYBOX_IMAGE), "already in use"),
        ((*compose, "up", "--detach"), "switched-to-pyswarm"),
        ((*compose, "up", "--detach", "--force-recreate"), "switched-to-pyswarm"),
    ):
        with pytest.raises(RuntimeError, match=message):
            site.docker(*command)
    with pytest.raises(RuntimeError, match="already exists"):
        host.deploy_shop()
    assert "shop.switched-to-pyswarm" in site.docker("stack", "ls")
    site.docker("service", "rollback", "--detach", "shop_web")
    assert "Nothing is left to switch" in host.migration.run("switch")
    assert list(map(host.page, SITES)) == pages
    assert host.runs() == {"nightly": 1, "report": 1, "sweep": 1, "import": 1}

    assert "shop_nightly runs now" in host.migration.run("back")

    host.wait_for_sites()
    assert host.docker_containers() == before
    assert [host.page(name).count("start") for name in SITES] == [page.count("start") + 1 for page in pages]
    site.cluster.until(lambda: host.runs()["nightly"] == 2, "the announced run", WAIT_SECONDS)
    assert host.runs() == {"nightly": 2, "report": 1, "sweep": 1, "import": 1}
    assert host.pyswarm("ps", "--all", "--quiet") == ""
    site.docker(*compose, "up", "--detach")


def test_after_finish_everything_survives_a_reboot_without_dockerd(host: Installation) -> None:
    site = host.site
    host.migration.run("switch")
    update = ("service", "update", "--detach", "--replicas=1", "--force", "shop_report")
    site.docker("--host=unix:///run/pyswarm/docker.sock", *update)
    site.cluster.until(lambda: host.runs()["report"] == 2, "swarm-cronjob's run", WAIT_SECONDS)

    output = host.migration.run("finish", "--yes")

    host.wait_for_sites()
    host.check_runs_in_pyswarm()
    site.run("m1", "sh", "-ec", output.partition("old copies on root@m1: ")[2].splitlines()[0])
    assert site.docker("volume", "ls", "--quiet") == ""
    stop_dockerd(site.lab, site.manager)
    host.check_runs_in_pyswarm()
    starts = host.page("shop.test").count("start")

    site.lab.kill("m1")
    site.lab.boot("m1")
    site.manager.run("mount", "--no-mtab", "-t", "tmpfs", "run", "/run")
    host.link_socket()

    host.wait_for_sites()
    host.check_runs_in_pyswarm()
    assert host.page("shop.test").count("start") == starts + 1
    assert host.runs() == {"nightly": 2, "report": 2, "sweep": 1, "import": 1}


def test_the_client_never_got_older_data_than_before(host: Installation) -> None:
    for name, pages in host.pages.items():
        starts = [page.count("start") for page in pages if page]
        assert starts == sorted(starts), name
        assert len(set(starts)) >= 4, name
