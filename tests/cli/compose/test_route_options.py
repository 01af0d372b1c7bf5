"""Route options in stack files and in `--publish`."""

import math

import pytest
from msgspec.structs import replace

from pyswarm.cli.compose import StackFile, merged_text, parse_stack
from pyswarm.cli.flags.publish import removal_texts, with_published
from pyswarm.cli.flags.values import parse_route
from pyswarm.common.specs.differences import differences
from pyswarm.common.validation.routes import route_problems
from pyswarm.common.values.route_options import format_options
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile
from pyswarm.proto.model.routes import NO_OPTIONS, ResponseHeader, Route, RouteOptions
from pyswarm.proto.model.spec import EndpointSpec

KEYS = (
    "target: 80, path: /api, basic_auth: staff, allow: [10.0.0.0/8, '2001:DB8::1'], strip_prefix: true, sticky: yes, "
    "hsts: true, response_headers: {X-Price: '$$5; 100%', Server: ''}, compress: true, timeout: 90s, "
    "websocket_timeout: 1d, max_body_size: 1025k, backend: grpc"
)
OPTIONS = RouteOptions(
    basic_auth="shop_staff",
    allow=("10.0.0.0/8", "2001:db8::1/128"),
    strip_prefix=True,
    sticky=True,
    hsts_seconds=365 * 86400,
    response_headers=(ResponseHeader("X-Price", "$5; 100%"), ResponseHeader("Server", "")),
    compress=True,
    timeout_seconds=90,
    websocket_timeout_seconds=86400,
    max_body_bytes=1025 * 1024,
    backend="h2c",
)
PROTECTED = EndpointSpec(routes=(Route("a.test", "/api", 80, options=OPTIONS),))


def file_with(keys: str) -> str:
    """The route is on line 5."""
    return (
        f"secrets: {{staff: {{content: x}}}}\nservices:\n  web:\n    image: app\n    ports: [{{host: a.test, {keys}}}]"
    )


def parse(*texts: str) -> StackFile:
    return parse_stack([(f"{n}.yaml", text) for n, text in enumerate(texts)], stack="shop", environment={})


def test_every_option_is_read_and_survives_stack_config() -> None:
    for text in (file_with(KEYS), merged_text([("a", file_with(KEYS))], environment={})):
        assert parse(text).services[0].endpoint_spec == PROTECTED


@pytest.mark.parametrize(("text", "value"), [("true", "/"), ("false", "false"), ("/admin/", "/admin")])
def test_inherit_is_read_and_survives_stack_config(text: str, value: str) -> None:
    file = file_with(f"target: 80, path: /admin/reports, inherit: {text}")
    for each in (file, merged_text([("a", file)], environment={})):
        assert parse(each).services[0].endpoint_spec.routes[0].options == RouteOptions(inherit=value)


def test_options_are_shown_as_publish_takes_them() -> None:
    assert parse_route(",".join(("host=a.test,path=/api,target=80", *format_options(OPTIONS)))).options == OPTIONS


def test_a_plan_shows_a_changed_option_and_no_change_of_tasks() -> None:
    old, new = (parse(file_with(keys)).services[0] for keys in ("target: 80", "target: 80, hsts: 30d"))
    assert differences(old, new) == ("endpoint_spec.routes: a.test:80/https -> a.test:80/https (hsts=30d)",)


def test_a_redirect_needs_no_target() -> None:
    endpoint = parse(file_with("redirect: B.test, exact_path: true")).services[0].endpoint_spec
    assert endpoint.routes == (Route("a.test", "/", is_exact_path=True, options=RouteOptions(redirect="b.test")),)
    assert not with_published(endpoint, added=(), removed=removal_texts(endpoint)).routes


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ("basic-auth: staff", "Did you mean basic_auth?"),
        ("basic_auth: stuff", "not defined in the top-level secrets"),
        ("basic_auth: $UNSET", "open to everyone"),
        ("allow: []", "open to everyone"),
        ("allow: null", "open to everyone"),
        ("allow: ['${UNSET}']", "not an IP address"),
        ("allow: [10.1.2.3/8]", "Write 10.1.2.3 for that one address, or 10.0.0.0/8"),
        ("allow: ['::ffff:10.0.0.1']", "IPv4 notation"),
        ("allow: ['fe80::1%eth0']", "not an IP address"),
        ("redirect: 'https://b.test'", "without a scheme"),
        ("redirect: A.test", "redirects to itself"),
        ("redirect: b.test, sticky: true", "cannot have sticky"),
        ("protocol: http, hsts: true", "plain HTTP"),
        ("hsts: 600", "such as 30d"),
        ("strip_prefix: true", "needs a path"),
        ("timeout: 25d", "out of range"),
        ("backend: fcgi", "Use one of http, https"),
        ("response_headers: {Content-Length: 1}", "cannot be changed"),
        ("response_headers: {'X A': b}", "invalid name"),
        ('response_headers: {X-A: "b\\r\\nX-C: d"}', "invalid value"),
        ("response_headers: {X-A: b, x-a: c}", "set twice"),
        ("hsts: true, response_headers: {Strict-Transport-Security: x}", "conflicts with hsts"),
        pytest.param(f"response_headers: {{X-A: {'b' * 4096}}}", "at most 4,096 bytes", id="long header"),
    ],
)
def test_a_mistake_is_reported_at_its_line(keys: str, words: str) -> None:
    with pytest.raises(InvalidStackFile, match=r"^0\.yaml:5:") as raised:
        parse(file_with(f"target: 80, {keys}"))
    assert words in str(raised.value)


@pytest.mark.parametrize(
    "options",
    [
        RouteOptions(redirect="B.test"),
        RouteOptions(basic_auth="a\nb"),
        RouteOptions(allow=("10.0.0.1",)),
        RouteOptions(allow=("10.0.0.0/8",) * 257),
        RouteOptions(backend="grpc"),
        RouteOptions(timeout_seconds=math.nan),
        RouteOptions(hsts_seconds=-1),
        RouteOptions(max_body_bytes=-1),
    ],
)
def test_values_that_only_the_api_can_send_are_refused(options: RouteOptions) -> None:
    assert list(route_problems(Route("a.test", "", 80, options=options)))


def test_an_override_file_that_opens_a_route_must_say_that_it_is_meant() -> None:
    assert not parse(file_with(KEYS), file_with(KEYS)).warnings
    with pytest.raises(InvalidStackFile, match=r"1.yaml:5:13: .*a.test/api would lose its basic_auth and allow"):
        parse(file_with(KEYS), file_with("target: 81, path: /api"))
    (web,) = parse(file_with(KEYS), file_with("target: 81, path: /api, inherit: false")).services
    assert not web.endpoint_spec.routes[0].options.is_protected


@pytest.mark.parametrize(
    ("added", "options"),
    [
        ("a.test/api:81/https", OPTIONS),
        (
            "host=a.test,path=/api,target=81,compress=false,timeout=0",
            replace(OPTIONS, compress=False, timeout_seconds=0),
        ),
        ("host=a.test,path=/api,target=81,allow=192.0.2.7", replace(OPTIONS, allow=("192.0.2.7/32",))),
    ],
)
def test_publish_add_keeps_the_options_that_it_does_not_name(added: str, options: RouteOptions) -> None:
    assert with_published(PROTECTED, added=[added]).routes == (Route("a.test", "/api", 81, options=options),)


def test_a_route_stays_protected_when_it_becomes_a_redirect_and_back() -> None:
    redirecting = with_published(PROTECTED, added=["host=a.test,path=/api,redirect=b.test"])
    assert not list(route_problems(redirecting.routes[0]))
    (route,) = with_published(redirecting, added=["a.test/api:80/https"]).routes
    assert (route.options.basic_auth, route.options.allow, route.options.redirect) == ("shop_staff", OPTIONS.allow, "")


def test_only_publish_rm_removes_protection() -> None:
    for option in ("basic-auth=", "allow="):
        with pytest.raises(InvalidArgument, match=option[:-1]):
            with_published(PROTECTED, added=[f"host=a.test,path=/api,target=80,{option}"])
    assert (
        with_published(PROTECTED, added=["a.test/api:80/https"], removed=["a.test/api"]).routes[0].options == NO_OPTIONS
    )
