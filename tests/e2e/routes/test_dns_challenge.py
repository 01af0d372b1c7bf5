"""Certificates by DNS-01, from Pebble and BIND on the lab's gateway. No name has an address, so HTTP-01 cannot work."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.network.mesh_machines import ip_batch
from lib.routes.bind import FOREIGN_VALUE, KEY, WRONG_KEY, Bind, running_primary, running_secondary
from lib.routes.pebble import Pebble, running_pebble
from lib.routes.route_lab import RouteLab, route_lab

from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

SECONDARY = GATEWAY.rpartition(".")[0] + ".250"
"""The address of slow.example's second name server, at the gateway too."""


@pytest.fixture(scope="module")
def routes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RouteLab]:
    directory = tmp_path_factory.mktemp("d")
    (resolv_conf := directory / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
    with route_lab(managers=3, workers=0) as routes:
        for host in routes.lab.hosts.values():
            host.run("mount", "--bind", str(resolv_conf), "/etc/resolv.conf")
        yield routes


@pytest.fixture(scope="module")
def bind(routes: RouteLab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bind]:
    directory, namespace = tmp_path_factory.mktemp("bind"), Path(f"/proc/{routes.lab.switch.process.pid}/ns/net")
    ip_batch(namespace, f"address add {SECONDARY}/32 dev lo")
    with (
        running_primary(directory, namespace, GATEWAY, secondary=SECONDARY) as primary,
        running_secondary(directory, primary, SECONDARY),
    ):
        yield primary


@pytest.fixture(scope="module")
def ca(routes: RouteLab, bind: Bind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pebble]:
    directory = tmp_path_factory.mktemp("pebble")
    with running_pebble(directory, bind.resolver) as pebble:
        routes.update_proxy(acme_directory=pebble.directory_url, acme_ca_pem=pebble.ca_pem)
        store_key(routes, bind, directory, "create", KEY)
        routes.cluster.pyswarm("proxy", "update", "--dns-provider", "ddns", "--dns-secret", "dns")
        yield pebble


@pytest.fixture(autouse=True)
def print_routes(routes: RouteLab) -> Iterator[None]:
    yield
    print(routes.list_routes())


def store_key(routes: RouteLab, bind: Bind, directory: Path, command: str, key: str) -> None:
    (file := directory / "credentials").write_bytes(bind.credentials(key))
    routes.cluster.pyswarm("secret", command, "dns", str(file))


def test_a_wildcard_and_its_apex_are_served_once_the_key_is_right(
    routes: RouteLab, bind: Bind, ca: Pebble, tmp_path: Path
) -> None:
    cluster = routes.cluster
    store_key(routes, bind, tmp_path, "rotate", WRONG_KEY)
    routes.create_backend("web", "*.shop.example:8000/https", "--publish=shop.example:8000/https")
    cluster.until(lambda: cluster.pyswarm("route", "ls").count("rejected the credentials") == 2, "the cause")
    print(failing := cluster.pyswarm("route", "ls"), *(r.certificate.remedy for r in routes.list_routes().routes))
    store_key(routes, bind, tmp_path, "rotate", KEY)
    began, client = time.monotonic(), routes.client("m1", ca_pem=ca.root_pem())
    for host in ("a.shop.example", "shop.example"):
        routes.wait_for(client, f"https://{host}/")
    print(f"from the rotation to valid certificates: {time.monotonic() - began:.1f} s")
    cluster.until(lambda: bind.values("_acme-challenge.shop.example") == {FOREIGN_VALUE}, "the values' removal")
    assert ca.order_count() == 2
    print(cluster.pyswarm("route", "ls"), settings := cluster.pyswarm("proxy", "inspect", "--pretty"))
    proxy = cluster.pyswarm("service", "inspect", "pyswarm-proxy")
    assert '"dns' not in proxy
    outputs = "".join((failing, settings, proxy, *(cluster.log(host, "pyswarm-manager") for host in routes.lab.hosts)))
    assert "rejected the credentials" in outputs.removeprefix(failing)
    assert KEY not in outputs
    assert WRONG_KEY not in outputs


def test_the_next_leader_completes_or_removes_what_a_killed_one_wrote(
    routes: RouteLab, bind: Bind, ca: Pebble, tmp_path: Path
) -> None:
    """The secondary lacks the records until it is notified, so the leader is killed while it waits."""
    cluster, name, orders = routes.cluster, "_acme-challenge.slow.example", ca.order_count()
    routes.create_backend("slow", "slow.example:8000/https")
    cluster.until(lambda: bool(bind.values(name)), "the record")
    routes.lab.kill(cluster.leader())
    began = time.monotonic()
    Bind(SECONDARY, bind.namespace).notify()
    routes.wait_for(routes.client(cluster.up()[0].name, ca_pem=ca.root_pem()), "https://slow.example/")
    cluster.until(lambda: not bind.values(name), "the record's removal")
    print(f"from the leader's death to a valid certificate and no record: {time.monotonic() - began:.1f} s")
    assert ca.order_count() == orders + 1

    cluster.pyswarm("service", "update", "-d", "--publish-add", "*.slow.example:8000/https", "slow")
    cluster.until(lambda: bool(bind.values(name)), "the wildcard's record")
    store_key(routes, bind, tmp_path, "rotate", WRONG_KEY)
    cluster.pyswarm("service", "rm", *cluster.pyswarm("service", "ls", "-q", "--filter", "name=web").split(), "slow")
    cluster.pyswarm("proxy", "update", "--dns-provider", "")
    cluster.until(lambda: bool(routes.list_routes().warnings), "the failed removal", 90)
    print(*routes.list_routes().warnings)
    assert bind.values(name)
    store_key(routes, bind, tmp_path, "rotate", KEY)
    cluster.until(lambda: not bind.values(name) and not routes.list_routes().warnings, "the record's removal")
