"""Which hosts share a user's certificate, and which names the local CA is trusted for."""

import subprocess
import time
from pathlib import Path

import pytest
from lib.managers.access_api import label_of
from lib.routes.haproxy import self_signed
from lib.routes.route_api import PROXY, RouteApi, certificate_secret, routed
from msgspec.structs import replace

from pyswarm.manager.features.routes.certificates import keys
from pyswarm.manager.features.routes.certificates.records import account_of, reconcile_records
from pyswarm.manager.features.routes.certificates.sources import with_shared_certificates
from pyswarm.manager.features.routes.handover import served_certificates
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Secret, Service
from pyswarm.proto.model.routes import LOCAL_DOMAINS, PROXY_NAME, HostCertificate, Proxy, Route
from pyswarm.proto.model.spec import EndpointSpec, SecretSpec

PEM = self_signed("*.own.example", "own.example")


def own_secret(stack: str) -> Secret:
    return Secret("own", version=1, spec=SecretSpec("own", labels=label_of(stack) if stack else {}, data=PEM))


def service(name: str, *routes: Route) -> Service:
    return Service(name, spec=replace(routed(name), endpoint_spec=EndpointSpec(routes=routes)))


def certificate_of(host: str, *objects) -> str:
    snapshot = Snapshot.of(*objects, version=1)
    routes = with_shared_certificates(snapshot, all_routes(snapshot))
    (name,) = {route.certificate for route, _ in routes if route.host == host}
    return name


@pytest.mark.parametrize(
    ("host", "expected"), [("b.own.example", "own"), ("own.example", "own"), ("a.b.own.example", ""), ("b.example", "")]
)
def test_a_services_certificate_serves_all_of_its_hosts_that_it_covers(host: str, expected: str):
    web = service("shop_web", Route("a.own.example", certificate="own"), Route(host))
    assert certificate_of(host, own_secret("blog"), web) == expected


@pytest.mark.parametrize(
    ("secret_stack", "named_for", "other", "expected"),
    [
        ("shop", "a.own.example", "shop_api", "own"),
        ("shop", "a.own.example", "blog_api", ""),
        ("blog", "a.own.example", "blog_api", ""),
        ("blog", "a.own.example", "shop_api", ""),
        ("blog", "*.own.example", "shop_api", ""),
        ("", "a.own.example", "shop_api", ""),
        ("", "*.own.example", "shop_api", "own"),
    ],
)
def test_another_service_shares_only_what_its_stack_may_use(secret_stack, named_for, other, expected):
    services = service("shop_web", Route(named_for, certificate="own")), service(other, Route("b.own.example"))
    assert certificate_of("b.own.example", own_secret(secret_stack), *services) == expected


def test_a_host_keeps_the_certificate_that_it_holds():
    web = service("shop_web", Route("*.own.example", certificate="own"), Route("b.own.example"))
    waiting = HostCertificate("b.own.example", error="the name does not resolve")
    assert certificate_of("b.own.example", own_secret(""), web, waiting) == "own"
    assert certificate_of("b.own.example", own_secret(""), web, replace(waiting, secret_id="issued")) == ""


async def test_a_covered_host_is_served_and_listed_with_the_secret_and_nothing_is_ordered():
    api = await RouteApi.start()
    web, other = routed("shop_web", "a.own.example", certificate="shop_tls"), routed("shop_api", "b.own.example")
    assert not (await api.deploy("shop", web, other, certificate_secret("shop_tls", "*.own.example"))).warnings
    await api.reconcile()
    assert set(served_certificates(api.store.view)) == {"a.own.example", "b.own.example"}
    assert not reconcile_records(api.store.view, account_of(PROXY), now=0.0).changes
    listed = {(each.route.certificate, each.certificate.source) for each in (await api.list_routes()).routes}
    assert listed == {("shop_tls", "secret")}
    assert "terms" in (await api.deploy("blog", routed("blog_web", "blog.example"))).warnings[0]


def released_proxy(monkeypatch: pytest.MonkeyPatch) -> Proxy:
    """Return keys as 0.3.0 generated them."""
    with monkeypatch.context() as patch:
        patch.setattr(keys, "_DOMAINS", LOCAL_DOMAINS)
        return keys.with_new_keys(Proxy(PROXY_NAME), now=time.time())


async def test_a_deploy_warns_if_clients_must_trust_the_local_ca_again(monkeypatch: pytest.MonkeyPatch):
    api = await RouteApi.start()
    assert not (await api.deploy("new", routed("new_web", "nas.local", "*.app.lan"))).warnings
    stored = api.store.view.find(Proxy, PROXY_NAME)
    await api.writer.write([Update(replace(stored, local_ca_pem=released_proxy(monkeypatch).local_ca_pem))])
    (warning,) = (await api.deploy("old", routed("old_web", "shop.test", "tv.local"))).warnings
    assert "tv.local" in warning
    assert "pyswarm proxy ca" in warning


@pytest.mark.long
def test_an_extended_local_ca_is_trusted_for_private_names_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def is_trusted(host: str, *, signer: Proxy, root: Proxy) -> bool:
        (tmp_path / "root").write_text(root.local_ca_pem)
        (tmp_path / "leaf").write_text(keys.sign_locally(signer, host, now=time.time()))
        command = ("openssl", "verify", "-x509_strict", "-CAfile", "root", "-verify_hostname", host, "leaf")
        return subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).returncode == 0

    old = released_proxy(monkeypatch)
    assert keys.with_local_names(old, ["shop.test", "localhost"], now=time.time()) == old
    new = keys.with_local_names(old, ["nas.local", "myserver", "com", "lan"], now=time.time())
    assert keys.with_local_names(new, ["myserver", "tv.home.arpa"], now=time.time()) == new
    assert is_trusted("shop.test", signer=new, root=old)
    assert is_trusted("shop.test", signer=old, root=new)
    for host in ("nas.local", "app.lan", "tv.home.arpa", "myserver"):
        assert is_trusted(host, signer=new, root=new)
    for host in ("bank.com", "otherserver", "in-addr.arpa"):
        assert not is_trusted(host, signer=new, root=new)
