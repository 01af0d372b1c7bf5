"""The annotations of an Ingress become route options, and none that protects is dropped."""

import pytest
from lib.kubernetes.kubernetes_objects import (
    Object,
    a_service,
    a_workload,
    an_object,
    refusal_of,
    stack_of,
    warnings_of,
)

from pyswarm.cli.compose import parse_stack, tree_text
from pyswarm.common.values.route_options import format_options
from pyswarm.common.values.routes import format_address

WEB = (a_workload(), a_service("web", {"port": 80}))
HEADERS = an_object("ConfigMap", "headers", data={"X-Frame-Options": "DENY"})
BASIC = {"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff"}
ALLOW = {"whitelist-source-range": "10.0.0.0/8"}


def ingress(annotations: Object, *, host: str = "a.test", path: str = "/", name: str = "web", port: int = 80) -> Object:
    paths = [{"path": path, "backend": {"service": {"name": "web", "port": {"number": port}}}}]
    metadata = {"annotations": {f"ingress.test/{key}": value for key, value in annotations.items()}}
    spec = {"rules": [{"host": host, "http": {"paths": paths}}], "tls": [{"hosts": [host]}] if host else []}
    return an_object("Ingress", name, metadata=metadata, spec=spec)


def routes(*objects: Object) -> list[str]:
    stack = stack_of(*objects)
    assert stack.document is not None
    assert parse_stack([("a", tree_text(stack.document))], stack="shop", environment={}).services == stack.services
    return [" ".join((format_address(r), *format_options(r.options))) for r in stack.services[0].endpoint_spec.routes]


@pytest.mark.long
@pytest.mark.parametrize(
    ("annotations", "options"),
    [
        ({"allowlist-source-range": "10.1.2.3/8, 192.0.2.7"}, "allow=10.0.0.0/8 allow=192.0.2.7/32"),
        ({"permanent-redirect": "https://b.test$request_uri"}, "redirect=b.test"),
        ({"affinity": "cookie", "proxy-body-size": "8m"}, "max-body-size=8m sticky"),
        ({"proxy-read-timeout": "7200", "proxy-send-timeout": "60"}, "timeout=2h websocket-timeout=2h"),
        ({"timeout-server": "90000", "timeout-tunnel": "1d"}, "timeout=1m30s websocket-timeout=1d"),
        ({"inherit": "false"}, "inherit=false"),
        ({"backend-protocol": "GRPC"}, "backend=h2c"),
        ({"server-ssl": "true", "server-proto": "h2"}, "backend=h2"),
        ({"hsts": "true", "hsts-max-age": "86400"}, "hsts=1d"),
        ({"hsts-max-age": "86400"}, "hsts=1d"),
        ({"hsts": "false", "hsts-max-age": "86400", "server-ssl": "enabled"}, "backend=https"),
        ({"proxy-send-timeout": "10"}, "timeout=1m"),
        ({"cookie-persistence-no-dynamic": "id"}, "sticky"),
        ({"custom-headers": "default/headers"}, "response-headers=X-Frame-Options=DENY"),
        (
            {"response-set-header": 'Cache-Control "no-store, private"\n'},
            "response-headers=Cache-Control=no-store, private",
        ),
    ],
)
def test_annotations_become_options(annotations: Object, options: str) -> None:
    assert routes(*WEB, HEADERS, ingress(annotations)) == [f"a.test {options}"]
    assert "annotation" not in warnings_of(*WEB, HEADERS, ingress(annotations))


@pytest.mark.parametrize(
    "annotations",
    [
        {"proxy-body-size": "lots"},
        {"proxy-read-timeout": "99999999"},
        {"limit-whitelist": "10.0.0.0/8"},
        {"router.entrypoints": "vpn, web"},
        {"router.entrypoints": "port8443"},
        {"src-ip-header": "X-Ip"},
    ],
)
def test_a_harmless_value_that_cannot_be_translated_is_only_warned_of(annotations: Object) -> None:
    assert routes(*WEB, ingress(annotations)) == ["a.test"]
    assert "is ignored" in warnings_of(*WEB, ingress(annotations))


@pytest.mark.parametrize("name", ["permanent-redirect", "temporal-redirect", "request-redirect"])
def test_an_ignored_redirect_has_its_own_warning(name: str) -> None:
    assert "the backend answers" in warnings_of(*WEB, ingress({name: "https://b.test/page"}))


@pytest.mark.parametrize(
    ("path", "target", "route"),
    [
        ("/api(/|$)(.*)", "/$2", "a.test/api strip-prefix"),
        ("/api/(.*)", "/$1", "a.test/api strip-prefix"),
        ("/", "/", "a.test"),
    ],
)
def test_a_rewrite_may_remove_the_prefix(path: str, target: str, route: str) -> None:
    assert routes(*WEB, ingress({"rewrite-target": target}, path=path)) == [route]


def test_www_is_redirected() -> None:
    assert routes(*WEB, ingress({"from-to-www-redirect": "true"})) == ["a.test", "www.a.test redirect=a.test"]


def test_the_service_names_the_protocol_unless_the_ingress_does() -> None:
    service = a_service("web", {"port": 80, "appProtocol": "kubernetes.io/h2c"})
    assert routes(a_workload(), service, ingress({})) == ["a.test backend=h2c"]
    assert routes(a_workload(), service, ingress({"backend-protocol": "HTTP"})) == ["a.test"]
    service["metadata"]["annotations"] = {"x/service.serversscheme": "https", "x/service.sticky.cookie": "true"}
    assert routes(a_workload(), service, ingress({})) == ["a.test backend=https sticky"]


def annotated_service(annotations: Object) -> Object:
    service = a_service("web", {"port": 80})
    service["metadata"]["annotations"] = {f"ingress.test/{key}": value for key, value in annotations.items()}
    return service


def test_the_timeout_of_the_service_comes_first() -> None:
    objects = (a_workload(), annotated_service({"timeout-server": "10s"}), ingress({"timeout-server": "20s"}))
    assert routes(*objects) == ["a.test timeout=10s"]


@pytest.mark.parametrize("annotations", [ALLOW, {"backend-config-snippet": "http-request deny"}, {"plugins": "login"}])
def test_protection_on_the_service_of_an_ingress_is_refused(annotations: Object) -> None:
    objects = (a_workload(), annotated_service(annotations))
    assert stack_of(*objects).services
    assert refusal_of(*objects, ingress({}), ingress({}, name="b", host="b.test")).count("is not supported") == 1


@pytest.mark.parametrize("annotations", [{"ssl-passthrough": "on"}, {"server-ssl": "true", "server-ca": "ca"}])
def test_a_service_that_needs_its_own_tls_is_not_routed(annotations: Object) -> None:
    assert not routes(a_workload(), annotated_service(annotations), ingress({}))


def test_a_backend_whose_certificate_must_be_verified_is_not_routed() -> None:
    assert not routes(*WEB, ingress({"backend-protocol": "HTTPS", "proxy-ssl-verify": "on"}))


@pytest.mark.parametrize(
    ("annotations", "data"),
    [
        ({}, {"auth": "ann:HASH\n"}),
        ({}, {"htpasswd": "ann:HASH\n"}),
        ({"auth-secret-type": "auth-map"}, {"ann": "HASH\n"}),
        ({"auth-type": "basic-auth"}, {"ann": "HASH"}),
    ],
)
def test_users_become_a_secret_in_htpasswd_format(annotations: Object, data: Object) -> None:
    objects = (*WEB, an_object("Secret", "users", stringData=data), ingress(BASIC | annotations))
    (secret,) = stack_of(*objects).secrets
    assert (secret.content, routes(*objects)) == (b"ann:HASH\n", [f"a.test basic-auth={secret.name}"])


def test_a_protected_ingress_without_a_host_does_not_bypass_the_proxy() -> None:
    assert routes(*WEB, ingress(ALLOW, host="")) == ["* allow=10.0.0.0/8"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("other", "words"),
    [
        (ingress(BASIC | {"auth-secret": "absent"}, path="/x"), "not in the input"),
        (ingress(BASIC, path="/x"), "no users in the key auth"),
        (ingress(BASIC | {"auth-type": "digest"}, path="/x"), "auth-type is not supported"),
        (ingress({"allow-list": "patterns/office"}, path="/x"), "not an IP address"),
        (ingress(ALLOW | {"allow-list": "192.0.2.7"}, path="/x"), "allow-list is not supported"),
        (ingress({"auth-tls-secret": "ca"}, path="/x"), "is not supported"),
        (ingress({"router.tls.options": "clients@file"}, path="/x"), "is not supported"),
        (ingress({"rewrite-target": "/"}, path="/x"), "is not supported"),
        (ingress({"whitelist-source-range": ""}, path="/x"), "not an IP address"),
        (ingress({"allowlist-source-range": "none"}, path="/x"), "not an IP address"),
        (ingress({"router.entrypoints": "vpn"}, path="/x"), "routes are open on every address"),
        (ingress({"allowed-hosts": "b.test"}, path="/x"), "is not supported"),
        (ingress({"enable-owasp-core-rules": "true"}, path="/x"), "is not supported"),
        (ingress(ALLOW | {"src-ip-header": "X-Ip"}, path="/x"), "src-ip-header is not supported"),
        (ingress(ALLOW | {"router.priority": "99"}, path="/x"), "priority is not supported"),
        (ingress(ALLOW | {"use-regex": "true"}, path="/x.+"), "is not supported"),
        (ingress(ALLOW | {"use-regex": "true"}, path="/x.*"), "is not supported"),
        (ingress(ALLOW), "already routes a.test"),
        (ingress(ALLOW, path="/x", port=81), "cannot be routed"),
        (ingress(ALLOW | {"scheme": "internal"}, path="/x"), "cannot be routed"),
    ],
)
def test_protection_that_cannot_be_applied_is_refused(other: Object, words: str) -> None:
    secret = an_object("Secret", "users", stringData={"ann": "HASH"})
    assert words in refusal_of(*WEB, secret, ingress({}, name="first"), other)
