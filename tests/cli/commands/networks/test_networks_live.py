"""Network commands against a whole manager in memory, and from a worker to a manager's TLS listener."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import FakeControl, FakeNetworks, serving
from lib.fakes.live_manager import LiveManager, live_manager
from lib.pki.certificates import CertificateMaker
from lib.specs.builders import a_network, a_node, with_overlay

from pyswarm.common.node.node_record import ManagerAddress, NodeRecord, to_json
from pyswarm.common.rpc import server
from pyswarm.common.rpc.tls import server_credentials
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import build_pb2, build_pb2_grpc, networks_pb2_grpc, runtime_pb2_grpc
from pyswarm.proto.v1 import runtime_pb2 as pb


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(with_overlay(a_node("n1")))
        yield live


def stored(pyswarm: Any) -> list[str]:
    names: list[str] = pyswarm.ok("network", "ls", "-f", "type=custom", "--format", "{{.Name}}").split()
    return names


def test_a_network_is_created_from_its_flags(pyswarm: Any, manager: LiveManager) -> None:
    flags = (
        "--subnet fd00:1::/64,10.7.0.0/16 --ip-range 10.7.1.0/24 --gateway 10.7.0.254 --aux-address nas=10.7.1.9 "
        "--ipv6 --internal --attachable --label a=b -o encrypted --ipam-opt k=v --scope swarm"
    )
    made = pyswarm.ok("network", "create", *flags.split(), "back").strip()
    (found,) = json.loads(pyswarm.ok("inspect", made[:12]))
    assert found["IPAM"]["Config"][0] == {
        "Subnet": "10.7.0.0/16", "IPRange": "10.7.1.0/24", "Gateway": "10.7.0.254",
        "AuxiliaryAddresses": {"nas": "10.7.1.9"},
    }  # fmt: skip
    assert (found["Id"], found["Driver"], found["Labels"], found["IPAM"]["Options"]) == (
        made,
        "overlay",
        {"a": "b"},
        {"k": "v"},
    )
    assert (found["EnableIPv6"], found["Internal"], found["Attachable"], found["Options"]["encrypted"]) == (
        True,
        True,
        True,
        "",
    )
    assert "back" in pyswarm.fails("network", "create", "--subnet", "10.7.3.0/24", "other")
    pyswarm.ok("network", "create", "-d", "bridge", "--scope", "swarm", "lan")
    assert pyswarm.ok("network", "inspect", "-f", "{{.Driver}} {{.Scope}}", "lan") == "bridge swarm\n"
    result = pyswarm.ok(
        "events", "--since", "1h", "--until", "0s", "-f", "network=back", "--format", "{{.Action}} {{.Actor.ID}}"
    )
    assert result == f"create {made}\n"


def test_rm_continues_after_a_failure(pyswarm: Any, manager: LiveManager) -> None:
    for name in ("used", "free"):
        pyswarm.ok("network", "create", name)
    pyswarm.ok("service", "create", "-d", "--no-resolve-image", "--name", "web", "--network", "used", "web:1")
    result = pyswarm.run("network", "rm", "ingress", "used", "gone", "free")
    assert (result.status, result.out) == (1, "free\n")
    refusals = [line for line in result.err.splitlines() if line.startswith("Error")]
    assert [word in line for word, line in zip(("pre-defined", "web", "gone"), refusals, strict=True)] == [True] * 3
    assert pyswarm.ok("network", "rm", "-f", "gone") == ""


class NoContainers(runtime_pb2_grpc.RuntimeServicer, build_pb2_grpc.BuilderServicer):
    def add_to(self, server: Any) -> None:
        runtime_pb2_grpc.add_RuntimeServicer_to_server(self, server)
        build_pb2_grpc.add_BuilderServicer_to_server(self, server)

    async def PruneBuildCache(self, request: Any, context: Any) -> build_pb2.BuildCache:
        return build_pb2.BuildCache()

    async def ListContainers(self, request: Any, context: Any) -> pb.ListContainersResponse:
        return pb.ListContainersResponse()

    async def ListImages(self, request: Any, context: Any) -> pb.ListImagesResponse:
        return pb.ListImagesResponse()

    async def TellEvent(self, request: Any, context: Any) -> pb.TellEventResponse:
        return pb.TellEventResponse()


@pytest.mark.long
def test_prune_prompts_and_removes_matching_unused_networks(pyswarm: Any, manager: LiveManager) -> None:
    for words in ("used", "--label keep kept", "free", "--config-only settings"):
        pyswarm.ok("network", "create", *words.split())
    pyswarm.ok("service", "create", "-d", "--no-resolve-image", "--network", "used", "web:1")
    assert pyswarm.run("network", "prune", input="n\n").status != 0
    assert pyswarm.ok("network", "prune", "-f", "--filter", "until=1h") == ""
    assert pyswarm.ok("network", "prune", "-f", "--filter", "label!=keep") == "Deleted Networks:\nfree\n\n"
    with serving(pyswarm.paths.runtime_socket, NoContainers().add_to):
        assert "Deleted Networks:\nkept\n" in pyswarm.ok("system", "prune", "-f", "--filter", "label=keep")
    assert stored(pyswarm) == ["settings", "used"]


STACK = "services: {web: {image: web:1}, db: {image: db:1, networks: [back]}}\nnetworks: {back: , unused: }"
FROM_INPUT = ("--resolve-image", "never", "-c", "-", "s")


@pytest.mark.long
def test_a_stack_reports_the_networks_that_it_creates_removes_and_keeps(pyswarm: Any, manager: LiveManager) -> None:
    assert "Network s_back: create\nNetwork s_default: create\n" in pyswarm.ok(
        "stack", "plan", *FROM_INPUT, input=STACK
    )
    assert pyswarm.ok("stack", "deploy", "-d", *FROM_INPUT, input=STACK).splitlines() == [
        "Creating network s_back", "Creating network s_default", "Creating service s_web", "Creating service s_db",
    ]  # fmt: skip
    again = pyswarm.ok("stack", "deploy", "-d", *FROM_INPUT, input=STACK)
    assert again == "Service s_web is unchanged\nService s_db is unchanged\n"
    pyswarm.ok("service", "create", "-d", "--no-resolve-image", "--network", "s_back", "web:1")
    result = pyswarm.ok("stack", "rm", "s").splitlines()
    assert set(result[2:]) == {"Removing network s_default", "Network s_back is kept: others use it"}
    assert stored(pyswarm) == ["s_back"]


async def test_a_worker_queries_its_known_managers_with_its_certificate(pyswarm: Any, tmp_path: Path) -> None:
    control, maker = FakeControl(), CertificateMaker()
    control.networks["back"] = a_network("back")
    grpc_server = server.build_server(
        server.AuthInterceptor(server.ListenerKind.MUTUAL, cluster_id=maker.cluster_id),
        [lambda s: networks_pb2_grpc.add_NetworksServicer_to_server(FakeNetworks(control), s)],
    )
    port = server.add_secure_port(grpc_server, "127.0.0.1:0", server_credentials(maker.issue(tmp_path / "m1", "m1")))
    maker.issue(pyswarm.paths.certificates, "w1", role=Role.WORKER)
    managers = (ManagerAddress("m1", f"127.0.0.1:{port}"),)
    record = NodeRecord(node_id="w1", cluster_id=maker.cluster_id, role="worker", managers=managers)
    pyswarm.paths.node_file.write_text(json.dumps(to_json(record)))
    await grpc_server.start()
    try:
        assert await asyncio.to_thread(stored, pyswarm) == ["back"]
        assert await asyncio.to_thread(pyswarm.ok, "inspect", "-f", "{{.Scope}}", "back") == "swarm\n"
        for words in ("create other", "rm back"):
            assert "This node is a worker" in await asyncio.to_thread(pyswarm.fails, "network", *words.split())
    finally:
        await grpc_server.stop(None)
