"""The Ingress of a chart from `helm create` is served: plain HTTP, certificates, a password and an allow list."""

import json
from base64 import b64encode
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from lib.kubernetes.kubernetes_objects import an_object, text_of
from lib.kubernetes.manifest_tools import render
from lib.routes.haproxy import certificate_of, self_signed
from lib.routes.password_hashes import BCRYPT
from lib.routes.route_lab import CLIENT_ADDRESS, RouteLab, route_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

SERVICE = "site_demo-site"


@pytest.fixture
def routes() -> Iterator[RouteLab]:
    with route_lab() as routes:
        yield routes


def render_chart(image: str, directory: Path, annotations: Mapping[str, str]) -> str:
    repository, _, tag = image.rpartition(":")
    everything = [{"path": "/", "pathType": "ImplementationSpecific"}]
    some = [{"path": "/api/", "pathType": "Prefix"}, {"path": "/status", "pathType": "Exact"}]
    hosts = {"plain.test": some, "auto.test": everything, "own.test": everything}
    values = {
        "image": {"repository": repository, "tag": tag},
        "service": {"port": 8000},
        "ingress": {
            "enabled": True,
            "annotations": {f"nginx.ingress.kubernetes.io/{name}": value for name, value in annotations.items()},
            "hosts": [{"host": host, "paths": paths} for host, paths in hosts.items()],
            "tls": [{"hosts": [f"{name}.test"], "secretName": name} for name in ("auto", "own")],
        },
    }
    (directory / "values.json").write_text(json.dumps(values))
    render("helm", "create", "site", directory=directory)
    return render("helm", "template", "demo", "site", "--values", "values.json", directory=directory)


def with_secret(chart: str, pem: bytes) -> str:
    certificate = certificate_of(pem)
    data = {"tls.crt": certificate, "tls.key": pem.decode().removeprefix(certificate)}
    return f"{chart}\n---\n{text_of(an_object('Secret', 'own', type='kubernetes.io/tls', stringData=data))}"


def stack(routes: RouteLab, command: str, text: str = "") -> str:
    result = routes.lab.host("m1").run("pyswarm", "stack", *command.split(), input=text, timeout_seconds=120)
    print(f"$ pyswarm stack {command}\n{result.stderr}{result.stdout}")
    return result.stdout


def test_an_ingress_is_served_and_its_certificate_replaced_without_new_tasks(routes: RouteLab, tmp_path: Path) -> None:
    chart = render_chart(routes.backend_image, tmp_path, {})
    old_pem, new_pem = self_signed("own.test"), self_signed("own.test")
    old_client, new_client = (routes.client("w1", ca_pem=certificate_of(pem)) for pem in (old_pem, new_pem))
    routes.update_proxy(replicas=1)  # so that one response shows the state of all proxies

    stack(routes, "deploy -c - site", with_secret(chart, old_pem))
    client = routes.client("w1")
    assert routes.wait_for(client, "https://auto.test/").request_header("X-Forwarded-For") == [CLIENT_ADDRESS]
    routes.wait_for(old_client, "https://own.test/")
    assert client.get("http://auto.test/a").headers["Location"] == "https://auto.test/a"
    statuses = {"/api": 200, "/api/v1": 200, "/apis": 404, "/status": 200, "/status/": 404, "/": 404}
    assert {path: client.get(f"http://plain.test{path}").status for path in statuses} == statuses

    task_ids = {task.id for task in routes.cluster.running(SERVICE)}
    renewed = with_secret(chart, new_pem)
    stack(routes, "deploy -c - site", renewed)
    routes.wait_for(new_client, "https://own.test/")
    for text in (renewed, stack(routes, "config -c -", renewed)):
        assert "Nothing would change." in stack(routes, "plan -c - site", text)

    stack(routes, "rollback site")
    routes.wait_for(old_client, "https://own.test/")
    assert {task.id for task in routes.cluster.running(SERVICE)} == task_ids

    stack(routes, "rm --wait site")
    assert not routes.list_routes().routes
    assert "site_" not in routes.lab.host("m1").run("pyswarm", "secret", "ls").stdout


def test_the_password_and_the_allow_list_of_an_ingress_are_enforced(routes: RouteLab, tmp_path: Path) -> None:
    annotations = {"auth-type": "basic", "auth-secret": "users", "whitelist-source-range": f"{CLIENT_ADDRESS}/32"}
    users = text_of(an_object("Secret", "users", stringData={"auth": f"ann:{BCRYPT}\n"}))
    manifests = f"{render_chart(routes.backend_image, tmp_path, annotations)}\n---\n{users}"
    login = {"Authorization": f"Basic {b64encode(b'ann:secret').decode()}"}

    stack(routes, "deploy -c - site", manifests)
    client = routes.client("w1")
    routes.wait_for(client, "https://auto.test/", status=401)
    assert client.get("https://auto.test/", login).request_header("X-Forwarded-User") == ["ann"]
    assert "Nothing would change." in stack(routes, "plan -c - site", manifests)

    stack(routes, "deploy -c - site", manifests.replace(f"{CLIENT_ADDRESS}/32", "192.0.2.0/24"))
    assert client.get("https://auto.test/", login).status == 403
