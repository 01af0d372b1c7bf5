"""Routes are parsed into one normal form, and validation accepts only that form."""

import random
import re
from contextlib import suppress

import pytest

from pyswarm.common.validation.routes import ROUTES_MAX, route_problems, routes_problems
from pyswarm.common.values.ports import parse_short_port
from pyswarm.common.values.routes import format_route, is_short_route, parse_path, parse_short_route
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec, ServiceSpec


@pytest.mark.parametrize(
    ("text", "route"),
    [
        (" Shop.Example.COM.:8000/HTTPS ", Route("shop.example.com", "", 8000)),
        ("a.test/:80/http", Route("a.test", "", 80, "http")),
        ("a.test/Api/v1:list/:80/https", Route("a.test", "/Api/v1:list", 80)),
        ("*.a.test:80/http", Route("*.a.test", "", 80, "http")),
        ("*/api:80/http", Route("", "/api", 80, "http")),
        ("BÜCHER.example:80/https", Route("xn--bcher-kva.example", "", 80)),
        ("bu\u0308cher.example:80/https", Route("xn--bcher-kva.example", "", 80)),
        ("straße.example:80/https", Route("xn--strae-oqa.example", "", 80)),
    ],
)
def test_the_short_syntax_is_normalized(text: str, route: Route) -> None:
    assert is_short_route(text)
    assert parse_short_route(text) == route


def test_an_exact_path_keeps_its_trailing_slash() -> None:
    assert [parse_path(text, is_exact=True) for text in ("", "/", "/a/")] == ["/", "/", "/a/"]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("8000/https", "needs a host"),
        ("https://a.test:8000", "is not a route"),
        ("443:8000/https", "has a published port"),
        ("a.test:443:8000/https", "has a published port"),
        ("192.0.2.1:80/http", "is an address"),
        ("[::1]:80/http", "is an address"),
        ("a.test:80-81/https", "invalid target port"),
        ("a.*.test:80/http", "not a valid DNS name"),
        ("a\u200b.test:80/http", "not a valid DNS name"),
        ("a" * 64 + ".test:80/http", "not a valid DNS name"),
        ("a." * 126 + "test:80/http", "host is too long"),
        ("a.test/a/../b:80/http", "invalid path"),
        ("a.test//:80/http", "invalid path"),
        ("a.test/api/*:80/http", "invalid path"),
    ],
)
def test_a_mistake_is_named(text: str, cause: str) -> None:
    assert is_short_route(text)
    with pytest.raises(InvalidArgument, match=cause):
        parse_short_route(text)


@pytest.mark.parametrize(
    ("routes", "cause"),
    [
        ([Route("A.test", "", 80)], "not normalized"),
        ([Route("*", "", 80, "http")], "not normalized"),
        ([Route("a.test", "/a/", 80)], "not normalized"),
        ([Route("a.test\n", "", 80)], "not a valid DNS name"),
        ([Route("a.test", "/a\n", 80)], "invalid path"),
        ([Route("a.test", "", -1)], "invalid target port"),
        ([Route("a.test", "", 80, "tcp")], "unknown protocol"),
        ([Route("a.test", "", 80, "http", "tls")], "uses no certificate"),
        ([Route("", "", 80)], "needs a host"),
        ([Route("a.test", "", 80), Route("a.test", "", 81, "http")], "routed twice"),
        ([Route("a.test", "", 80, "https", "a"), Route("a.test", "/b", 80, "https", "b")], "different certificates"),
        ([Route("a.test", "", 80)] * (ROUTES_MAX + 1), "too many routes"),
    ],
)
def test_validation_refuses_what_an_api_client_can_send(routes: list[Route], cause: str) -> None:
    (problem,) = routes_problems(ServiceSpec(endpoint_spec=EndpointSpec(routes=tuple(routes))))
    assert cause in problem.message


@pytest.mark.long
def test_a_mutated_route_is_refused_or_has_only_plain_characters_and_round_trips() -> None:
    generator, accepted = random.Random(1), 0
    pieces = [
        *"aZ09-_.*/:@+~ \t\n\r\0\"'\\#$%{}[](),;=?üßİ²\u0663\u0308\u200d\u2024\uff0f\uff0a\ud800",
        "",
        "xn--",
        "/http",
    ]
    for _ in range(5000):
        text = generator.choice(("shop.a.test/api/v1:8000/http", "*.ü.test:80/http", "*:1/http", "8080:80/tcp"))
        for _ in range(generator.randint(1, 3)):
            at = generator.randint(0, len(text))
            text = text[:at] + generator.choice(pieces) + text[at + generator.randint(0, 2) :]
        with suppress(InvalidArgument):
            parse_short_port(text)
            assert not is_short_route(text)
        try:
            route = parse_short_route(text)
        except InvalidArgument:
            continue
        accepted += 1
        assert re.fullmatch(r"(\*\.)?[a-z0-9.-]*", route.host), text
        assert re.fullmatch(r"[A-Za-z0-9/._~@:+-]*", route.path), text
        assert not list(route_problems(route)), text
        assert parse_short_route(format_route(route)) == route
    assert accepted > 100
