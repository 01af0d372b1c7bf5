"""Which sites `switch` requests, and what counts as no longer answering."""

import asyncio
from contextlib import closing
from unittest.mock import AsyncMock, Mock

import pytest
from lib.specs.builders import a_service
from msgspec.structs import replace

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.plan.records import DockerService, Host, Inventory, Project, Swarm, Target
from pyswarm.deploy.migrate.plan.sites import CONNECTED, NO_ANSWER, Answer, Site, find_sites, lost_answers, parse_url
from pyswarm.deploy.migrate.probes import statuses_of
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec

SHOP, PORT = Site("shop.test", 80), Site("", 8080)


def service(image="app", labels=None, ports=()) -> DockerService:
    spec = {"Labels": labels, "TaskTemplate": {"ContainerSpec": {"Image": image}}}
    published = (JsonObject({"Protocol": protocol, "TargetPort": 80, "PublishedPort": n}) for n, protocol in ports)
    return DockerService(id="s", spec=JsonObject(spec), published_ports=tuple(published))


def sites_of(*services: DockerService, containers=(), ours=()) -> list[Site]:
    project = Project(machine="m1", name="blog", containers=tuple(map(JsonObject, containers)))
    hosts = (Host(name="m1", projects=(project,)),)
    return find_sites(Inventory(hosts=hosts, swarm=Swarm(services=services), target=Target(services=ours)))


@pytest.mark.parametrize(
    ("label", "rule", "expected"),
    [
        (
            "traefik.http.routers.a.rule",
            "Host(`A.test`) || Host(`b.test`, `c.test`)",
            {"a.test/", "b.test/", "c.test/"},
        ),
        ("traefik.http.routers.a.rule", 'Host("a.test") && PathPrefix(`/api`)', {"a.test/", "a.test/api"}),
        ("traefik.http.routers.a.rule", "HostRegexp(`.+`) && !Host(`a.test`)", set()),
        ("traefik.http.routers.a.rule", "Host(`a.test`) && Path(`/x\r\nForged: 1`)", {"a.test/"}),
        ("traefik.frontend.rule", "Host:a.test,b.test;Method:GET", {"a.test/", "b.test/"}),
        ("traefik.tcp.routers.a.rule", "HostSNI(`a.test`)", set()),
    ],
)
def test_host_names_come_from_traefiks_rules(label, rule, expected):
    assert {site.host + site.path for site in sites_of(service(labels={label: rule}))} == expected


def test_our_routes_are_tried_on_the_usual_ports_and_on_traefiks():
    ours = a_service()
    routes = EndpointSpec(routes=(Route("shop.test", target_port=80), Route("*.test", target_port=80)))
    services = (
        service("traefik:v3", ports=[(8000, "tcp")]),
        service("traefik/whoami", ports=[(9000, "tcp"), (53, "udp")]),
    )
    sites = sites_of(*services, ours=(replace(ours, spec=replace(ours.spec, endpoint_spec=routes)),))
    assert list(map(str, sites)) == [
        "port 8000",
        "port 9000",
        "http://shop.test:80/",
        "https://shop.test:443/",
        "http://shop.test:8000/",
        "https://shop.test:8000/",
    ]


def test_a_containers_fixed_ports_are_requested_on_its_machine_and_a_database_gets_no_http():
    bindings = {"5432/tcp": [{"HostPort": "5433", "HostIp": "127.0.0.2"}], "80/tcp": [{"HostPort": ""}]}
    sites = sites_of(containers=[{"HostConfig": {"PortBindings": bindings}}])
    assert sites == [Site("", 5433, "tcp", address="127.0.0.2", machine="m1")]


@pytest.mark.parametrize(
    ("before", "after", "is_lost"),
    [(200, 404, True), (200, 502, True), (200, 403, True), (401, 404, True), (200, CONNECTED, True),
     (CONNECTED, NO_ANSWER, True), (200, 302, False), (401, 401, False), (404, 404, False), (CONNECTED, 200, False)],
)  # fmt: skip
def test_a_worse_answer_is_no_answer(before, after, is_lost):
    assert bool(lost_answers([Answer(PORT, "m1", before)], [Answer(PORT, "m1", after)])) == is_lost


def test_a_proxys_error_does_not_count_for_a_host_name_but_shows_that_its_port_is_open():
    assert [Answer(site, "m1", 404).is_working for site in (SHOP, PORT)] == [False, True]


def test_a_port_may_move_to_another_machine_but_not_vanish_from_one():
    after = [Answer(PORT, "m1", NO_ANSWER), Answer(PORT, "w1", 200)]
    assert lost_answers([Answer(PORT, "m1", 200)], after) == []
    both = [Answer(PORT, machine, 200) for machine in ("m1", "w1")]
    assert lost_answers(both, after) == ["port 8080 on m1: HTTP 200 before, no answer now"]


@pytest.mark.parametrize("url", ["shop.test", "ftp://a", "http://", "http://a:x", "http://u:p@a", "http://a/b c"])
def test_a_bad_url_is_refused(url):
    with pytest.raises(InvalidArgument, match="invalid URL in --check"):
        parse_url(url)


@pytest.mark.parametrize(
    ("greeting", "response", "status"), [(b"", b"HTTP/1.0 502 x\r\n", 502), (b"SSH-2", b"", CONNECTED), (b"", b"", 0)]
)
async def test_a_port_that_closes_without_a_word_does_not_answer(greeting, response, status):
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            if response:
                assert b"GET /a?b HTTP/1.1\r\nHost: 127.0.0.1:" in await reader.readuntil(b"\r\n\r\n")
            writer.write(greeting + response)

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        port = server.sockets[0].getsockname()[1]
        site = parse_url(f"http://127.0.0.1:{port}/a?b") if response else Site("", port)
        assert await statuses_of([site]) == [status]


@pytest.mark.parametrize(("parts", "status"), [((b"HTTP/1.1 ", b"502 x\r\n"), 502), ((b"-ERR\r\n",), CONNECTED)])
async def test_a_status_line_may_arrive_in_parts_and_another_protocol_is_not_waited_for(monkeypatch, parts, status):
    reader = Mock(read=AsyncMock(side_effect=[TimeoutError, *parts]))  # the server does not greet
    monkeypatch.setattr(asyncio, "open_connection", AsyncMock(return_value=(reader, Mock())))
    assert await statuses_of([PORT]) == [status]
