"""`route ls`, `proxy` and the routes that a deploy prints, against a scripted `Routes` service on a real socket."""

import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import FakeControl, FakeNetworks, serving
from lib.kubernetes.kubernetes_objects import a_service, a_workload, an_object, text_of
from lib.routes.route_samples import sample_routes

from pyswarm.cli.library.waits import routes as deployed
from pyswarm.cli.library.waits import services as service_waits
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.routes import DEFAULT_ACME_DIRECTORY, DEFAULT_ACME_TERMS
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc, logs_pb2, networks_pb2_grpc, routes_pb2_grpc
from pyswarm.proto.v1 import routes_pb2 as pb

CREATE = ("service", "create", "--name=web", "--no-resolve-image", "--publish=shop.example:8000/https")
IMAGE = "registry.test/web:1"
YEAR_2100 = 4_102_444_800
LOGGED_REQUEST = {
    "Time": "T", "Service": "web", "Client": "192.0.2.1", "Method": "GET", "Host": "a b\x1b[2J", "Path": "/x",
    "Status": 502, "DurationMs": 3, "Failed": True, "TerminationState": "SH",
}  # fmt: skip


class ScriptedRoutes(routes_pb2_grpc.RoutesServicer):
    """Each listing gets the next of `script`; the last is repeated."""

    def __init__(self) -> None:
        statuses = [to_message(report, pb.RouteStatus) for report in sample_routes(time.time()).routes]
        self.script: list[pb.ListRoutesResponse | SwarmError] = [pb.ListRoutesResponse(routes=statuses)]
        self.info = pb.ProxyInfo(effective={"replicas": 3, "acme_directory": DEFAULT_ACME_DIRECTORY})
        self.listings: list[pb.ListRoutesRequest] = []
        self.updates: list[pb.UpdateProxyRequest] = []

    async def ListRoutes(self, request: Any, context: Any) -> Any:
        self.listings.append(request)
        response = self.script.pop(0) if self.script[1:] else self.script[0]
        if isinstance(response, SwarmError):
            raise response
        return response

    async def SubscribeRouteLogs(self, request: Any, context: Any) -> Any:
        yield logs_pb2.LogMessage(task_id="t", pieces=[{"data": json.dumps(LOGGED_REQUEST).encode()}])

    async def GetProxy(self, request: Any, context: Any) -> Any:
        return self.info

    async def UpdateProxy(self, request: Any, context: Any) -> Any:
        self.updates.append(request)
        return self.info


def listing(proxy_problem: str = "", **certificate: Any) -> pb.ListRoutesResponse:
    route = {"host": "shop.example", "target_port": 8000, "protocol": "https"}
    status = pb.RouteStatus(route=route, service_name="web", certificate={"source": "acme", **certificate})
    return pb.ListRoutesResponse(routes=[status], proxy_problem=proxy_problem)


class RotatingControl(FakeControl):
    """Also acknowledges a rotation and a stack's rollback, without changing anything."""

    async def RotatePayload(self, request: Any, context: Any) -> Any:
        return control_pb2.RotatePayloadResponse(name=f"{request.name}.2", is_new=True)

    async def RollbackStack(self, request: Any, context: Any) -> Any:
        change = {"id": "service-web", "name": "web", "action": "updated", "kind": "service"}
        return control_pb2.ApplyStackResponse(changes=[change])


@pytest.fixture
def control() -> FakeControl:
    return RotatingControl()


@pytest.fixture
def routes(pyswarm: Any, control: FakeControl, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedRoutes]:
    async def converge_at_once(*_arguments: Any, **_options: Any) -> list[str]:
        return []

    monkeypatch.setattr(service_waits, "follow", converge_at_once)
    monkeypatch.setattr(deployed, "POLL_SECONDS", 0.0)
    scripted = ScriptedRoutes()
    with serving(
        pyswarm.paths.manager_socket,
        lambda server: control_pb2_grpc.add_ControlServicer_to_server(control, server),
        lambda server: networks_pb2_grpc.add_NetworksServicer_to_server(FakeNetworks(control), server),
        lambda server: routes_pb2_grpc.add_RoutesServicer_to_server(scripted, server),
    ):
        yield scripted


def test_the_list_shows_each_certificate_and_the_remedies_apart(pyswarm: Any, routes: ScriptedRoutes):
    result = pyswarm.run("route", "ls")
    text = re.sub(r"\d+ minutes", "MINUTES", re.sub(r"\d{4}-\d\d-\d\d", "DATE", result.out))
    assert [" ".join(line.split()) for line in text.splitlines()] == [
        "HOST SERVICE CERTIFICATE",
        "* fallback:80 none (plain HTTP)",
        "*.wiki.example wiki:80 valid until DATE (secret wiki)",
        "api.example shop_api:80 waiting: the name does not resolve; next attempt in MINUTES",
        "blog.example blog:80 valid until DATE; renewal failed: port 80 is closed; next attempt in MINUTES",
        "new.example new:80 being issued",
        "old.test old:80 expired on DATE (local CA)",
        "shop.example shop_web:8000 valid until DATE",
        "shop.example/api (exact) shop_api:80 valid until DATE",
    ]
    assert "api.example: Add a DNS record.\nblog.example: Open port 80." in result.err


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "annotations", "is_sent"),
    [
        ({}, {}, False),
        ({"dns_provider": "ddns"}, {}, True),
        ({"dns_provider": "ddns", "dns_domains": ["other.org"]}, {}, False),
        (
            {},
            {"nginx.ingress.kubernetes.io/whitelist-source-range": "192.0.2.0/24"},
            True,
        ),  # the managers refuse it
    ],
)
def test_the_wildcard_of_an_ingress_needs_a_dns_provider(
    pyswarm: Any, control: FakeControl, routes: ScriptedRoutes, tmp_path: Path, settings, annotations, is_sent: bool
):
    paths = [{"backend": {"service": {"name": "web", "port": {"number": 80}}}}]
    spec = {"rules": [{"host": "*.example.com", "http": {"paths": paths}}], "tls": [{"hosts": ["*.example.com"]}]}
    ingress = an_object("Ingress", metadata={"annotations": annotations}, spec=spec)
    (file := tmp_path / "shop.yaml").write_text(text_of(a_workload(), a_service("web", {"port": 80}), ingress))
    routes.info = pb.ProxyInfo(spec=settings)
    result = pyswarm.run("stack", "deploy", "-d", "--resolve-image=never", "-c", str(file), "shop")
    assert result.status == 0, result.err
    assert ("*.example.com" in str(control.last_request(control_pb2.ApplyStackRequest))) == is_sent
    assert ("needs a TLS Secret" in result.err) != is_sent


def test_the_list_is_filtered_and_formatted(pyswarm: Any, routes: ScriptedRoutes):
    assert pyswarm.ok("route", "ls", "-qf", "protocol=http") == "http://*\n"
    assert pyswarm.ok("route", "ls", "-qf", "service=shop_", "-f", "certificate=failed") == "https://api.example\n"
    assert pyswarm.ok("route", "ls", "-f", "host=wiki", "--format", "{{.CertificateState}}") == "expiring\n"
    assert json.loads(pyswarm.ok("route", "ls", "-f", "host=blog", "--format", "json"))["Remedy"] == "Open port 80."
    assert "Use one of none, pending" in pyswarm.fails("route", "ls", "-f", "certificate=broken")


def test_text_from_an_acme_server_cannot_add_lines_or_escape_sequences(pyswarm: Any, routes: ScriptedRoutes):
    routes.script = [listing(error="a\nforged\x1b[2J", remedy="b\nforged\x1b[2J")]
    for result in (pyswarm.run("route", "ls"), pyswarm.run(*CREATE, IMAGE)):
        assert "forged" in result.out
        assert not re.search("\nforged|\x1b", result.out + result.err)


def test_the_list_adds_up_the_traffic_and_names_a_silent_task(pyswarm: Any, routes: ScriptedRoutes):
    routes.script[0].proxy_tasks.add(node_name="w2", error="the node is down")
    result = pyswarm.run("route", "ls", "--traffic", "-f", "service=shop_web")
    assert result.out.splitlines()[1].split()[:5] == ["shop.example", "shop_web:8000", "200", "6", "<25ms"]
    assert re.search("node w2 did not answer .* missing from the figures", result.err)


def test_the_list_asks_for_traffic_only_if_it_can_show_it(pyswarm: Any, routes: ScriptedRoutes):
    for flags in ((), ("--traffic",), ("--format", "json"), ("--traffic", "-q")):
        pyswarm.run("route", "ls", *flags)
    requested = [(request.with_tasks, request.with_traffic) for request in routes.listings]
    assert requested == [(True, False), (True, True), (True, True), (False, False)]


def test_logged_requests_stay_text(pyswarm: Any, routes: ScriptedRoutes):
    result = pyswarm.run("route", "logs")
    assert result.out == "T 192.0.2.1 GET a%20b\\u001b[2J/x 502 3ms web failed (SH)\n"
    assert "proxy update --access-log" in result.err
    assert "pyswarm service logs" in result.err
    assert json.loads(pyswarm.run("route", "logs", "--format", "json").out) == LOGGED_REQUEST


def loading(wanted: str, **task: Any) -> pb.ListRoutesResponse:
    response = listing(expires_at=YEAR_2100)
    response.generation = wanted
    response.proxy_tasks.add(node_name="w1", **task)
    return response


def test_a_deploy_waits_for_files_with_its_routes_but_not_for_later_changes(pyswarm: Any, routes: ScriptedRoutes):
    unread = loading("d", generation="d")
    routes.script = [loading("b", generation="a")] * 3 + [loading("c", generation="b"), unread, unread]
    assert "Waiting for the proxy" in pyswarm.run(*CREATE, IMAGE).out
    assert routes.script == [unread, unread]


@pytest.mark.parametrize("task", [{"generation": "a"}, {"error": "no response"}])
def test_a_deploy_fails_if_a_proxy_may_serve_older_routes(
    pyswarm: Any, routes: ScriptedRoutes, monkeypatch: pytest.MonkeyPatch, task: dict[str, str]
):
    monkeypatch.setattr(deployed, "WAIT_SECONDS", 0.0)
    monkeypatch.setattr(deployed, "RELOAD_GRACE_SECONDS", 0.0)
    routes.script = [loading("b", **task)]
    assert re.search("the proxy on node w1 .* older", pyswarm.fails(*CREATE, IMAGE))


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "service rollback web",
        "stack rollback shop",
        "service update --publish-rm shop.example/admin web",
        "secret rotate users -",
    ],
)
def test_other_changes_of_routes_fail_if_a_proxy_keeps_its_older_files(
    pyswarm: Any, routes: ScriptedRoutes, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, command: str
):
    pyswarm.ok(*CREATE, "-d", "--label=com.docker.stack.namespace=shop", IMAGE)
    pyswarm.ok(
        "service", "update", "-d", "--publish-add=host=shop.example,path=/admin,target=80,basic-auth=users", "web"
    )
    monkeypatch.setattr(deployed, "WAIT_SECONDS", 0.0)
    monkeypatch.setattr(deployed, "RELOAD_GRACE_SECONDS", 0.0)
    routes.script = [loading("b", generation="a")]
    (file := tmp_path / "users").write_text("ann:hash")
    assert pyswarm.ok("secret", "rotate", "unrelated", str(file)) == "unrelated.2\n"
    arguments = [str(file) if word == "-" else word for word in command.split()]
    assert re.search("the proxy on node w1 .* older", pyswarm.fails(*arguments))


@pytest.mark.parametrize("flag", ["--access-log", "--trusted-proxies=", "--proxy-protocol", "--https-port=8443"])
def test_a_proxy_update_waits_until_the_settings_are_loaded(pyswarm: Any, routes: ScriptedRoutes, flag: str):
    unread = loading("c", generation="c")
    routes.script = [loading("b", generation="a"), loading("b", error="stopping"), loading("b", generation="b"), unread]
    assert pyswarm.ok("proxy", "update", flag) == "pyswarm-proxy\n"
    assert routes.script == [unread]


@pytest.mark.parametrize(
    ("flags", "status", "is_reported"),
    [
        ("--access-log", 1, True),
        ("--access-log --image=", 0, True),
        ("--access-log --detach", 0, False),
        ("--image= --replicas=2 --acme-email=", 0, False),
    ],
)
def test_a_proxy_update_fails_only_for_a_reload_that_it_waits_for(
    pyswarm: Any, routes: ScriptedRoutes, monkeypatch: pytest.MonkeyPatch, flags: str, status: int, is_reported: bool
):
    monkeypatch.setattr(deployed, "WAIT_SECONDS", 0.0)
    monkeypatch.setattr(deployed, "RELOAD_GRACE_SECONDS", 0.0)
    routes.script = [loading("b", generation="a")]
    result = pyswarm.run("proxy", "update", *flags.split())
    assert (result.status, result.out, "node w1" in result.err) == (status, "pyswarm-proxy\n", is_reported)


def test_a_proxy_update_without_routes_does_not_wait(pyswarm: Any, routes: ScriptedRoutes):
    unread = FailedPrecondition("asked twice")
    routes.script = [pb.ListRoutesResponse(), unread]
    result = pyswarm.run("proxy", "update", "--access-log")
    assert (result.status, result.err) == (0, "")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"basic_auth": "users"}, "a password"),
        ({"allow": ["10.0.0.0/8"]}, "an allow list"),
        ({"basic_auth": "users", "allow": ["10.0.0.0/8"]}, "a password and an allow list"),
    ],
)
def test_a_deploy_shows_what_protects_a_route(pyswarm: Any, routes: ScriptedRoutes, options: Any, text: str):
    routes.script = [response := listing(expires_at=YEAR_2100)]
    response.routes[0].MergeFrom(pb.RouteStatus(route={"options": options}))
    assert f"https://shop.example -> web:8000, protected by {text}, certificate: " in pyswarm.run(*CREATE, IMAGE).out


def test_a_deploy_warns_of_a_proxy_on_a_lost_node(pyswarm: Any, routes: ScriptedRoutes):
    routes.script = [loading("b", error="the node is down", is_node_down=True)]
    assert "node w1 did not answer (the node is down), and may still serve older" in pyswarm.run(*CREATE, IMAGE).err


@pytest.mark.long
def test_a_deploy_waits_for_the_proxy_and_the_certificate(pyswarm: Any, routes: ScriptedRoutes):
    routes.script = [listing("starting"), listing("starting"), listing(), listing(expires_at=YEAR_2100)]
    result = pyswarm.run(*CREATE, IMAGE)
    assert result.out.endswith("https://shop.example -> web:8000, certificate: valid until 2100-01-01\n")
    assert DEFAULT_ACME_TERMS in result.err
    assert "https://shop.example->8000" in pyswarm.ok("service", "ls")
    assert "Routes:\n https://shop.example -> 8000" in pyswarm.ok("service", "inspect", "--pretty", "web")
    assert "https://" not in pyswarm.ok("service", "scale", "web=2")
    result = pyswarm.run("service", "update", "--publish-add=shop.example/api:80/https", "web")
    assert "https://shop.example" in result.out
    assert DEFAULT_ACME_TERMS not in result.err


@pytest.mark.parametrize(
    ("response", "warning"),
    [
        (listing(error="port 80 is closed", remedy="Open it."), "port 80 is closed"),
        (listing("no node can run the proxy"), "no node can run the proxy"),
        (FailedPrecondition("not now"), "failed to read the routes: not now"),
    ],
)
def test_a_quiet_deploy_succeeds_and_reports_a_route_that_does_not_work(
    pyswarm: Any, routes: ScriptedRoutes, monkeypatch: pytest.MonkeyPatch, response: Any, warning: str
):
    monkeypatch.setattr(deployed, "WAIT_SECONDS", 0.0)
    routes.script = [response]
    result = pyswarm.run(*CREATE, "--quiet", IMAGE)
    assert (result.status, len(result.out.splitlines())) == (0, 1)
    assert warning in result.err


def test_an_update_sends_only_the_given_settings_also_empty_ones(pyswarm: Any, routes: ScriptedRoutes):
    pyswarm.ok("proxy", "update", "--encrypted", "--constraint", "node.role==worker")
    pyswarm.ok("proxy", "update", "--encrypted=false", "--constraint=", "--image=", "--replicas=0", "--acme-ca=")
    first, second = routes.updates
    assert first.spec == pb.ProxySpec(is_encrypted=True, constraints=["node.role==worker"])
    assert set(first.fields) == {"is_encrypted", "constraints"}
    assert second.spec == pb.ProxySpec()
    assert set(second.fields) == {"is_encrypted", "constraints", "image", "replicas", "acme_ca_pem"}
    assert "no setting was given" in pyswarm.fails("proxy", "update")


@pytest.mark.parametrize(
    ("directory", "email", "flag", "warns"),
    [
        (DEFAULT_ACME_DIRECTORY, "ops@shop.example", "--acme-email=ops@shop.example", True),
        (DEFAULT_ACME_DIRECTORY, "ops@shop.example", "--acme-directory=", True),
        (DEFAULT_ACME_DIRECTORY, "ops@shop.example", "--replicas=2", False),
        (DEFAULT_ACME_DIRECTORY, "", "--acme-email=", False),
        ("https://ca.example/dir", "ops@shop.example", "--acme-email=ops@shop.example", False),
    ],
)
def test_an_address_for_lets_encrypt_is_accepted_with_a_warning(
    pyswarm: Any, routes: ScriptedRoutes, directory: str, email: str, flag: str, warns: bool
):
    routes.info = pb.ProxyInfo(effective={"acme_directory": directory, "acme_email": email})
    result = pyswarm.run("proxy", "update", flag)
    assert result.out == "pyswarm-proxy\n"
    assert ("sends no expiry mail" in result.err) == warns


def test_a_long_explanation_of_the_ca_is_shown_whole(pyswarm: Any, routes: ScriptedRoutes):
    link = "https://ca.example/unpause?jwt=" + "x" * 900
    routes.script = [listing(error=f"paused: visit {link} (rateLimited)", next_attempt_at=YEAR_2100)]
    for result in (pyswarm.run("route", "ls"), pyswarm.run(*CREATE, IMAGE)):
        assert link in result.out.split()


@pytest.mark.parametrize("text", ["", "-----BEGIN CERTIFICATE-----\n-----BEGIN EC PRIVATE KEY-----\n"])
def test_a_ca_file_needs_a_certificate_and_no_key(pyswarm: Any, tmp_path: Path, text: str):
    (tmp_path / "ca.pem").write_text(text)
    assert "is not a CA certificate" in pyswarm.fails("proxy", "update", f"--acme-ca={tmp_path}/ca.pem")


def test_the_settings_and_the_local_ca_are_shown(pyswarm: Any, routes: ScriptedRoutes):
    assert pyswarm.ok("proxy", "inspect", "-f", "{{.Spec.Replicas}} {{.Effective.Replicas}}") == "0 3\n"
    assert DEFAULT_ACME_DIRECTORY in pyswarm.ok("proxy", "inspect", "--pretty")
    assert "The first route creates it" in pyswarm.fails("proxy", "ca")
    routes.info.local_ca_pem = "PEM\n"
    assert pyswarm.ok("proxy", "ca") == "PEM\n"


def test_route_ls_warns_once_of_a_port_that_is_not_served(pyswarm: Any, routes: ScriptedRoutes):
    problem = "nothing listens on 8000; the task listens on 80"
    statuses = [
        pb.RouteStatus(
            route={"host": host, "target_port": 8000}, service_name="web", port_problem=problem, port_remedy="Fix it."
        )
        for host in ("shop.test", "www.shop.test")
    ]
    routes.script = [pb.ListRoutesResponse(routes=statuses)]
    assert pyswarm.run("route", "ls").err == f"Warning: service web: {problem}\n  Fix it.\n"
