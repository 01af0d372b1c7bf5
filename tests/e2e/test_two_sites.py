"""A cluster across two clouds, as in docs/guides/several-sites.md: behind NAT, and with new addresses every morning."""

import http.client
import json
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from lib.applications.awkward_app import IMAGE, PORT
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.sites import Sites, sites_lab
from lib.lifecycle.ledger import Ledger
from lib.lifecycle.site import DATABASE, DOMAIN, STACK, VOLUME, WEB, Site, stack_of
from lib.network.mesh_machines import socket_in
from lib.routes.route_lab import RouteLab
from lib.volumes.sync_databases import SyncDatabases
from lib.volumes.sync_lab import fake_drbd

pytestmark = pytest.mark.thorough

MESH_PORT = 8080
MISTYPED = "192.88.99.200"
"""In the lab's public range, and no host's."""


@pytest.mark.journey("networks")
def test_two_machines_behind_nat_serve_again_at_new_addresses():
    with sites_lab(["m1"], ["w1"], hairpin=False) as sites:
        sites.form(sites.public)
        create_web(sites)
        wait_for_mesh(sites)
        members = node_ids(sites)

        restart_with_new_addresses(sites)
        announce_addresses(sites)
        wait_for_mesh(sites)
        assert node_ids(sites) == members


@pytest.mark.timeout(900)
@pytest.mark.parametrize("has_names", [True, False], ids=["names", "addresses"])
def test_every_row_is_served_through_every_node_after_all_addresses_change(tmp_path: Path, has_names: bool):
    with sites_lab(["m1", "m2"], ["m3", "w1"]) as sites:
        sites.form(sites.dns_name if has_names else sites.public)
        shop, members = Shop(sites, tmp_path), node_ids(sites)
        shop.check_every_node()
        shop.move_database_to_other_site()
        shop.check_every_node()

        restart_with_new_addresses(sites)
        if not has_names:
            announce_addresses(sites)
        sites.until_ready(*sites.lab.hosts)
        shop.check_every_node()
        shop.move_database_to_other_site()
        shop.check_every_node()
        assert node_ids(sites) == members

        # The other two managers must also have found each other, and the worker one of them.
        sites.lab.kill("m1")
        sites.until_ready("m2", "m3", "w1", on="m2")


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
def test_rollouts_finish_despite_a_silence_and_a_new_address(tmp_path: Path):
    with sites_lab(["m1"], ["w1"]) as sites:
        sites.form(sites.dns_name)
        shop = Shop(sites, tmp_path)
        shop.check_every_node()
        if sites.running(DATABASE)[0].host != "w1":
            shop.move_database_to_other_site()

        sites.do("m1", "service", "update", "--detach", "--update-delay=5s", "--env-add=VERSION=v2", WEB)
        sites.readdress()
        shop.wait_for_rollout("completed", version="v2")

        sites.do("m1", "service", "rollback", "--detach", WEB)
        shop.wait_for_rollout("rollback_completed", version="v1")

        (database,) = sites.running(DATABASE)
        with sites.silent("w1"):
            sites.do("m1", "service", "update", "--detach", "--env-add=VERSION=v3", WEB)
            sites.until_ready("m1")
        shop.wait_for_rollout("completed", version="v3")
        assert [task.id for task in sites.running(DATABASE)] == [database.id]


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
def test_a_synchronous_standby_at_the_other_site_takes_over_after_all_addresses_change():
    with sites_lab(["m1", "w1"], ["w2"]) as sites, fake_drbd(sites.lab) as cluster:
        restart_with_new_addresses(sites)
        sites.form(sites.dns_name)
        databases = SyncDatabases(cluster)
        cluster.cut_power(*sites.lab.hosts)
        sites.readdress(private=True)
        sites.boot()
        sites.until(lambda: any(map(sites.containers, map(sites.lab.host, ("w1", "w2")))), "the database to start", 120)
        with databases.writing():
            primary, standby = databases.roles()
            cluster.cut_power(primary)
            databases.wait_for_task_on(standby)
            databases.wait_for_rows("the failover")
        databases.check_every_row()


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
def test_a_wrong_address_is_reported_and_the_printed_remedy_works():
    with sites_lab(["m1"], ["w1"]) as sites:
        sites.form(sites.public)
        create_web(sites)
        wait_for_mesh(sites)
        for name, flag, wrong in (
            ("m1", "--advertise-addr", MISTYPED),
            ("w1", "--advertise-addr", MISTYPED),
            ("w1", "--data-path-addr", MISTYPED),
            ("w1", "--data-path-addr", "eth0"),
        ):
            remedy = f"node update {flag} {sites.public(name)} self"
            assert remedy in sites.type(name, "node", "update", flag, wrong, "self").stderr
            assert remedy in sites.type(name, "doctor").stdout
            if name == "m1":
                sites.restart("w1")  # it must have stored the address that works
            sites.do(name, *remedy.split())
            sites.until_ready("m1", "w1")
            wait_for_mesh(sites)


def create_web(sites: Sites, *options: str) -> None:
    options += ("--name=web", f"--publish={MESH_PORT}:80", "--constraint=node.role==worker", "--restart-delay=1s")
    sites.do("m1", "service", "create", "--detach", *options, sites.web_image("1"))


def restart_with_new_addresses(sites: Sites) -> None:
    sites.switch_off()
    sites.readdress(private=True)
    sites.boot()


def announce_addresses(sites: Sites) -> None:
    for name in sites.lab.hosts:
        addresses = ("--advertise-addr", sites.public(name), "--manager-addr", sites.public("m1"))
        sites.do(name, "node", "update", *addresses, "self")


def node_ids(sites: Sites) -> set[str]:
    return {node["ID"] for node in sites.nodes()}


def wait_for_mesh(sites: Sites) -> None:
    sites.until(lambda: all(mesh_get(sites, name, "/") for name in sites.lab.hosts), "the mesh on every node", 90)


def mesh_get(sites: Sites, node: str, path: str) -> str:
    """Request a page from outside both sites. Return "" if that fails."""
    assert sites.lab.switch.process is not None
    with closing(http.client.HTTPConnection(DOMAIN)) as connection:
        connection.sock = socket_in(sites.lab.switch.process.network_namespace, sites.public(node))
        try:
            connection.sock.connect((sites.public(node), MESH_PORT))
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode() if response.status == http.client.OK else ""
        except (OSError, http.client.HTTPException):
            return ""


class Shop:
    """The awkward application, and the global service `shell`, whose image was built on m1 and is in no registry."""

    def __init__(self, sites: Sites, folder: Path) -> None:
        self._sites = sites
        self._client = max(sites.managers())
        self._routes = RouteLab(sites)
        self._row_ids = count(1)
        self._acknowledged: set[int] = set()
        (folder / "key").write_text("key")
        image = push_to_lab(sites.lab, debian_image(IMAGE), "shop:1")
        changes = {"web": {"update_config": {"progress_deadline": "3m"}}}
        stack = stack_of(image, "local", folder / "key", version="v1", changes=changes, admin_options={})
        stack["services"]["proxy"]["ports"].append(f"{MESH_PORT}:{PORT}")
        del stack["services"]["db"]["deploy"]["placement"]
        sites.do("m1", "stack", "deploy", "--detach", "-c-", STACK, input=json.dumps(stack))

        (folder / "Dockerfile").write_text(f"FROM {sites.web_image('1')}\nCOPY Dockerfile /\n")
        own_image = image.replace("shop", "shell")
        sites.do("m1", "build", "-q", "-t", own_image, str(folder))
        sites.do("m1", "service", "create", "-q", "--name=shell", "--mode=global", "--network=shop_default", own_image)

    def check_every_node(self) -> None:
        for name in self._sites.lab.hosts:
            self._check_node(name)

    def wait_for_rollout(self, state: str, *, version: str) -> None:
        sites, inspect = self._sites, ("service", "inspect", "--format={{.UpdateStatus.State}}", WEB)
        try:
            sites.until(lambda: sites.pyswarm(*inspect).strip() == state, f"the update to be {state}", 150)
        finally:
            sites.type("m1", "stack", "ps", "--no-trunc", STACK)
        self.check_every_node()
        sites.until(lambda: all(version in mesh_get(sites, name, "/") for name in sites.lab.hosts), version)

    def move_database_to_other_site(self) -> None:
        (task,) = self._sites.running(DATABASE)
        target = "w1" if task.host in ("m1", "m2") else "m2"
        self._sites.do("m1", "volume", "move", VOLUME, "--to", target)
        assert [task.host for task in self._sites.running(DATABASE)] == [target]

    def _check_node(self, name: str) -> None:
        """Write a row through the node's route. Read all rows through its mesh port, and from a container there."""
        sites, route = self._sites, Site(self._routes.client(name), Ledger())
        pages = {"mesh": "", "overlay": ""}

        def writes_row() -> bool:
            if route.add(row := next(self._row_ids)):
                self._acknowledged.add(row)
            return row in self._acknowledged

        def reads_rows() -> bool:
            pages["mesh"] = mesh_get(sites, name, "/rows")
            for task in sites.running("shell"):
                if task.host == name:
                    request = ("wget", "-qO-", f"http://web:{PORT}/rows")
                    pages["overlay"] = sites.pyswarm("exec", task.id, *request, on=self._client, timeout_seconds=15)
            return all(pages.values())

        sites.until(writes_row, f"the route on {name}", 150)
        sites.until(reads_rows, f"the mesh and the overlay on {name}")
        for path, page in pages.items():
            assert set(map(int, page.split())) >= self._acknowledged, f"through the {path} of {name}"
