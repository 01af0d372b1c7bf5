"""Routes among the `ports` of a stack file."""

import pytest

from pyswarm.cli.compose import StackFile, merged_text, parse_stack
from pyswarm.cli.compose.refusals import locating_refusals
from pyswarm.common.specs.differences import differences
from pyswarm.common.specs.refusals import Refusal, raise_refusals
from pyswarm.proto.errors import InvalidStackFile, PermissionDenied
from pyswarm.proto.model.routes import Route


def file_with(*ports: str, more: str = "") -> str:
    """The first port is on line 6."""
    entries = "".join(f"      - {port}\n" for port in ports)
    return f"secrets: {{tls: {{content: x}}}}\nservices:\n  web:\n    image: app\n    ports:\n{entries}    {more}\n"


def parse(*texts: str) -> StackFile:
    return parse_stack([(f"{n}.yaml", text) for n, text in enumerate(texts)], stack="shop", environment={})


BASE = file_with("8080:80", "a.test:80/http", "a.test/api:81/http", "'*:80/http'")
OVERRIDE = file_with(
    "{host: A.test., path: /, target: 90, certificate: tls}", "{host: a.test, path: /api, exact_path: yes, target: 91}"
)


def test_a_later_file_replaces_the_route_with_its_host_and_path() -> None:
    endpoint = parse(BASE, OVERRIDE).services[0].endpoint_spec
    assert [port.published_port for port in endpoint.ports] == [8080]
    assert endpoint.routes == (
        Route("a.test", "/api", 81, "http"),
        Route("", "", 80, "http"),
        Route("a.test", "", 90, "https", "shop_tls"),
        Route("a.test", "/api", 91, is_exact_path=True),
    )


def test_a_certificate_is_created_but_not_mounted() -> None:
    stack = parse(OVERRIDE)
    assert [secret.name for secret in stack.secrets] == ["shop_tls"]
    assert not stack.services[0].task_template.container_spec.secrets


def test_the_merged_text_deploys_as_the_files_do() -> None:
    text = merged_text([("a", BASE), ("b", OVERRIDE)], environment={})
    assert parse(text).services == parse(BASE, OVERRIDE).services


def test_the_merged_text_keeps_variables_in_routes() -> None:
    text = merged_text([("a", file_with("$HOST:80/https", "{host: $HOST, target: $PORT}"))], environment=None)
    assert text.count("$") == 3


def test_a_plan_has_a_line_for_each_changed_route() -> None:
    assert differences(parse(BASE).services[0], parse(OVERRIDE).services[0])[1:] == (
        "endpoint_spec.routes: a.test/api:81/http removed",
        "endpoint_spec.routes: *:80/http removed",
        "endpoint_spec.routes: a.test:80/http -> a.test:90/https (certificate shop_tls)",
        "endpoint_spec.routes: a.test/api:91/https (exact path) added",
    )


@pytest.mark.parametrize(
    ("port", "words"),
    [
        ("a.test:80", "HOST:TARGET/https"),
        ("$UNSET:80/https", "needs a host"),
        ("{host: $UNSET, target: 80, protocol: http}", "has no host"),
        ("{target: 80, protocol: https}", "has no host"),
        ("{host: a.test}", "has no target"),
        ("{host: a.test, target: 80, published: 443}", "routes use ports 80 and 443"),
        ("{host: a.test, target: 80, protocol: tcp}", "Use https or http"),
        ("{host: a.test, target: 80, path: api}", "invalid path"),
        ("{host: a.test, target: 80, certificate: tsl}", "not defined in the top-level secrets"),
    ],
)
def test_a_mistake_is_reported_at_its_line(port: str, words: str) -> None:
    with pytest.raises(InvalidStackFile, match=r"^0\.yaml:6:") as raised:
        parse(file_with(port))
    assert words in f"{raised.value.message} {raised.value.remedy}"


@pytest.mark.parametrize(
    "more", ["deploy: {mode: global-job}", "deploy: {endpoint_mode: dnsrr}", "network_mode: host", "network_mode: none"]
)
def test_a_service_that_the_proxy_cannot_reach_is_refused(more: str) -> None:
    with pytest.raises(InvalidStackFile, match="routes"):
        parse(file_with("a.test:80/https", more=more))


@pytest.mark.parametrize("port", ["b.test/api:80/https", "{host: b.test, target: 80}"])
def test_a_host_that_the_managers_refuse_gets_its_line(port: str) -> None:
    document = parse(file_with("a.test:80/https", port)).document
    with pytest.raises(PermissionDenied, match=r"^0\.yaml:7:"), locating_refusals(document, "shop"):
        raise_refusals([Refusal("service", "shop_web", "endpoint_spec.routes", "b.test is not allowed")])


@pytest.mark.parametrize(
    ("port", "more", "orders"),
    [
        ("a.test:80/https", "", "START_FIRST START_FIRST"),
        ("a.test:80/https", "volumes: ['/srv:/srv:ro']", "START_FIRST START_FIRST"),
        ("a.test:80/https", "volumes: ['/srv:/srv']", "STOP_FIRST STOP_FIRST"),
        ("a.test:80/https", "deploy: {stable_slots: ordered}", "STOP_FIRST STOP_FIRST"),
        ("a.test:80/https", "deploy: {update_config: {order: stop-first}}", "STOP_FIRST STOP_FIRST"),
        ("8080:80", "", "STOP_FIRST STOP_FIRST"),
        ("8080:80", "deploy: {update_config: {order: start-first}}", "START_FIRST STOP_FIRST"),
    ],
)
def test_only_a_stateless_routed_service_starts_first_by_default(port: str, more: str, orders: str) -> None:
    (spec,) = parse(file_with(port, more=more)).services
    assert f"{spec.update_config.order.name} {spec.rollback_config.order.name}" == orders
