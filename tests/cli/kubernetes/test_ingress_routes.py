"""Ingresses become routes. Those that need no proxy are in test_network.py."""

from typing import Any

import pytest
from lib.kubernetes.kubernetes_objects import (
    Object,
    a_service,
    a_workload,
    an_object,
    refusal_of,
    services_of,
    stack_of,
    warnings_of,
)

from pyswarm.cli.compose import parse_stack, tree_text
from pyswarm.common.values.routes import format_route

APPLICATION = (
    a_workload(container={"ports": [{"name": "main", "containerPort": 8080}]}),
    a_service("web", {"name": "http", "port": 80, "targetPort": "main"}),
    a_workload(name="api"),
    a_service("api", {"name": "http", "port": 9000}, app="api"),
)
SECRET = an_object("Secret", "tls", type="kubernetes.io/tls", stringData={"tls.crt": "CHAIN", "tls.key": "KEY"})
TLS = [{"hosts": ["a.test"], "secretName": "tls"}]


def backend(service: str) -> Object:
    return {"service": {"name": service, "port": {"name": "http"}}}


def rule(host: str = "a.test", path: str = "/", service: str = "web", path_type: str = "Prefix") -> Object:
    return {"host": host, "http": {"paths": [{"path": path, "pathType": path_type, "backend": backend(service)}]}}


def ingress(*rules: Object, name: str = "web", annotations: Object | None = None, **spec: Any) -> Object:
    return an_object("Ingress", name, metadata={"annotations": annotations}, spec={"rules": list(rules), **spec})


def routes(*objects: Object) -> set[str]:
    """Port 8080 is that of web, and 9000 that of api."""
    specs = services_of(*APPLICATION, *objects).values()
    return {format_route(r) + " exact" * r.is_exact_path for spec in specs for r in spec.endpoint_spec.routes}


def test_rules_lead_to_the_ports_of_the_containers() -> None:
    rules = ingress(
        rule(),
        rule(path="/api/", service="api"),
        rule(path="/api/", path_type="Exact"),
        rule("*.b.test", "/files/*", path_type="ImplementationSpecific"),
        rule("", "/status"),
    )
    assert routes(rules) == {
        "a.test:8080/http",
        "a.test/api:9000/http",
        "a.test/api/:8080/http exact",
        "*.b.test/files:8080/http",
        "*/status:8080/http",
    }
    assert not warnings_of(*APPLICATION, rules)


def test_the_default_backend_gets_what_no_rule_has() -> None:
    rules = ingress(rule(), rule("b.test", "/b"), defaultBackend=backend("api"))
    assert routes(rules) == {"a.test:8080/http", "b.test/b:8080/http", "b.test:9000/http", "*:9000/http"}


@pytest.mark.parametrize("hostless", [ingress(rule(""), tls=TLS), ingress(defaultBackend=backend("web"), tls=TLS)])
def test_with_tls_a_backend_without_a_host_is_not_opened_over_plain_http(hostless: Object) -> None:
    assert routes(hostless) == {"a.test:8080/https"}


@pytest.mark.parametrize("hosts", [["a.test"], ["*.test"], []])
def test_tls_applies_to_the_paths_of_other_ingresses(hosts: list[str]) -> None:
    other = ingress(rule(path="/api", service="api"), rule("x.a.test"), name="api")
    assert routes(ingress(rule(), tls=[{"hosts": hosts}]), other) == {
        "a.test:8080/https",
        "a.test/api:9000/https",
        "x.a.test:8080/http",
    }


def test_a_wildcard_that_depends_on_a_dns_provider_reserves_no_port() -> None:
    balancer = a_service("front", {"port": 80, "targetPort": "main"}, type="LoadBalancer")
    objects = (balancer, ingress(rule("*.example.com"), tls=[{"secretName": "tls"}]))
    assert routes(*objects) == {"*.example.com:8080/https"}
    assert [port.published_port for port in services_of(*APPLICATION, *objects)["web"].endpoint_spec.ports] == [80]


def test_a_tls_secret_becomes_one_secret_that_survives_stack_config() -> None:
    stack = stack_of(*APPLICATION, SECRET, ingress(rule(), rule(path_type="Exact"), tls=TLS))
    (secret,) = stack.secrets
    assert (secret.content, stack.warnings) == (b"KEY\nCHAIN\n", ())
    assert {route.certificate for spec in stack.services for route in spec.endpoint_spec.routes} == {secret.name}
    assert stack.document is not None
    assert parse_stack([("a", tree_text(stack.document))], stack="shop", environment={}).services == stack.services


@pytest.mark.parametrize(
    ("objects", "warning"),
    [
        ([ingress(rule(), tls=TLS)], "certificate is automatic"),
        ([ingress(rule(), tls=TLS), an_object("Secret", "tls", data={"tls.crt": ""})], "certificate is automatic"),
        ([ingress(rule(), tls=TLS, annotations={"cert-manager.io/issuer": "ca"}), SECRET], "--acme-directory"),
    ],
)
def test_the_certificate_is_automatic_without_a_secret_or_with_cert_manager(
    objects: list[Object], warning: str
) -> None:
    assert routes(*objects) == {"a.test:8080/https"}
    assert not stack_of(*APPLICATION, *objects).secrets
    assert warning in warnings_of(*APPLICATION, *objects)


def test_ports_80_and_443_are_left_to_the_proxy() -> None:
    balancer = a_service("outside", {"port": 443}, type="LoadBalancer")
    objects = (balancer, ingress(rule()), ingress(rule(""), name="rest"))
    assert [port.published_port for port in services_of(*APPLICATION, *objects)["web"].endpoint_spec.ports] == [0]
    assert routes(*objects) == {"a.test:8080/http", "*:8080/http"}


JOB = (
    a_workload("Job", "job", pod={"restartPolicy": "Never"}),
    a_service("job", {"name": "http", "port": 1}, app="job"),
)


@pytest.mark.long
@pytest.mark.parametrize(
    ("other", "warning"),
    [
        (ingress(), "routes nothing"),
        (ingress(rule(service="api")), "Ingress/first already routes a.test"),
        (ingress(rule("b.test", service="absent")), "not a port of a Service"),
        (ingress(rule("b.test", service="job")), "only to jobs"),
        (ingress(rule(""), tls=[{"secretName": "tls"}]), "HTTPS needs a host name"),
        (ingress(rule(), tls=[{"hosts": ["b.test"]}]), "b.test, for which there is no rule"),
        (ingress(rule(service="api"), name="canary", annotations={"x/canary": "true"}), "cannot split traffic"),
        (ingress(rule("b.test"), annotations={"x/backend-protocol": "FCGI"}), "speaks HTTP"),
        (ingress(rule("b.test"), annotations={"x/scheme": "internal"}), "makes it internal"),
        (ingress(rule("b.test"), ingressClassName="nginx-internal"), "makes it internal"),
        (ingress(rule(), annotations={"x/a": "1", "x/b": "2"}), "x/a, x/b are ignored"),
    ],
)
def test_what_is_left_out_is_warned_of(other: Object, warning: str) -> None:
    objects = (*JOB, ingress(rule(), name="first"), other)
    assert routes(*objects) == {"a.test:8080/http"}
    assert warning in warnings_of(*APPLICATION, *objects)


def test_patterns_invalid_hosts_and_incomplete_secrets_are_refused_together() -> None:
    secret = an_object("Secret", "tls", stringData={"tls.crt": "CHAIN"})
    refusal = refusal_of(*APPLICATION, secret, ingress(rule(path="/v[12]"), rule("a b"), tls=TLS))
    for words in ("paths[0].path is not supported", "rules[1].host is not valid", "has no tls.key"):
        assert words in refusal
