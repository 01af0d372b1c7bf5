"""A task's network request, its container's network configuration, and when it gets connections."""

import asyncio
import os
import socket

import pytest
from lib.fakes.task_harness import TaskHarness
from lib.specs.builders import a_service, a_task
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.proto.model.networks import PROXY_NETWORK_ID, NetworkReference, PortMapping
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.spec import ContainerSpec, PortConfig, TaskSpec
from pyswarm.proto.model.states import PublishMode, TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks import listening
from pyswarm.worker.agent.tasks.container_config import container_config
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.network_request import (
    drain_delay_seconds,
    expected_ports,
    network_request_of,
    published_ports,
)
from pyswarm.worker.kernel import socket_tables
from pyswarm.worker.network.model.container_links import NetworkAddress
from pyswarm.worker.network.port import JoinedNetwork

WEB = PortConfig(target_port=80, published_port=8080)


def on(
    *networks: str, addresses: tuple[str, ...] = (), ports: tuple[PortConfig, ...] = (), **container
) -> AcceptedTask:
    references = tuple(NetworkReference(name if name in ("host", "none") else f"id-{name}", name) for name in networks)
    task = replace(a_task("t1", service=a_service("web")), addresses=addresses)
    return AcceptedTask(task, TaskSpec(ContainerSpec(**container), networks=references), ports, "web")


def test_a_task_has_one_address_on_each_of_its_networks():
    request = network_request_of(on("back", "front", addresses=("10.0.0.2", "10.0.16.2")))
    assert request.addresses == (
        NetworkAddress("id-back", "back", "10.0.0.2"),
        NetworkAddress("id-front", "front", "10.0.16.2"),
    )


def test_a_port_map_is_requested_and_its_tcp_targets_are_expected_to_listen():
    port_map = (PortMapping(53, 5353, "udp"), PortMapping(80, 8080))
    task = replace(
        on(addresses=("10.0.0.2",)), spec=TaskSpec(networks=(NetworkReference("id-a", "a", port_map=port_map),))
    )
    assert network_request_of(task).addresses == (NetworkAddress("id-a", "a", "10.0.0.2", port_map),)
    assert expected_ports(task, exposed=[5432]) == {8080}


def test_the_proxys_network_is_not_one_of_a_tasks_own_and_delays_its_start_and_stop():
    networks = (NetworkReference("bridge", "bridge"), NetworkReference(PROXY_NETWORK_ID, "pyswarm-proxy"))
    task = replace(on(addresses=("10.255.0.2",), ports=(WEB,)), spec=TaskSpec(networks=networks))
    request = network_request_of(task)
    assert (request.addresses, request.on_proxy_network.address, request.is_proxy) == ((), "10.255.0.2", False)
    assert network_request_of(replace(task, service_name="pyswarm-proxy")).is_proxy
    assert expected_ports(task, exposed=[5432], routed=[8000]) == {8000}
    assert [drain_delay_seconds(each) for each in (on(), on(ports=(WEB,)), task)] == [0.0, 0.1, 1.0]


def test_ports_are_ignored_on_the_host_network():
    assert published_ports(on("host", ports=(WEB,))) == []
    assert published_ports(on(ports=(WEB,))) == [("tcp", 8080, 80)]


@pytest.mark.parametrize(
    ("task", "ports"),
    [
        pytest.param(on(), set(), id="a task without network or port gets no connections"),
        pytest.param(on(ports=(WEB,)), {80}, id="what is published"),
        pytest.param(on(ports=(replace(WEB, publish_mode=PublishMode.HOST),)), set(), id="host mode has no other task"),
        pytest.param(on("a", addresses=("10.0.0.2",)), {5432}, id="what the image exposes"),
        pytest.param(on("a", addresses=("10.0.0.2",), command=("sh",)), set(), id="another program than the image's"),
    ],
)
def test_expected_ports_are_the_published_or_else_the_exposed_ones(task: AcceptedTask, ports: set[int]):
    assert expected_ports(task, exposed=[5432]) == ports


def test_a_container_on_a_network_uses_the_nodes_dns_server_and_its_hostname_is_its_first_address():
    task = on("a", addresses=("10.0.0.2",), dns_servers=("9.9.9.9",), hostname="db")
    joined = JoinedNetwork("/netns", "10.0.0.2", "172.30.0.1", has_embedded_dns=True)
    config = container_config(task, node_id="n1", node=NodeDescription(), joined=joined)
    assert (list(config.dns_servers), list(config.extra_hosts)) == (["127.0.0.11"], ["db:10.0.0.2"])
    assert network_request_of(task).dns_servers == ("9.9.9.9",)


def test_a_container_on_the_machines_network_has_the_machines_name():
    config = container_config(
        on("host"), node_id="n1", node=NodeDescription(hostname="w1"), joined=JoinedNetwork("host")
    )
    assert (config.hostname, config.network_namespace) == ("w1", "host")


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6], ids=["IPv4", "IPv6"])
async def test_a_task_gets_no_connection_before_its_program_listens(
    driven: TaskHarness, family: socket.AddressFamily, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(listening, "WAIT_SECONDS_MAX", 3600)
    looks: list[object] = []
    look = socket_tables._listening_sockets
    monkeypatch.setattr(socket_tables, "_listening_sockets", lambda tables: looks.append(tables) or look(tables))
    with socket.socket(family) as program:
        program.bind(("127.0.0.1" if family is socket.AF_INET else "::1", 0))
        _publishing(driven, program.getsockname()[1])
        await eventually(lambda: len(looks) > 1)
        assert (driven.network.published, driven.reports[-1].state) == ({}, TaskState.STARTING)
        program.listen()
        await driven.until(TaskState.RUNNING)
    assert list(driven.network.published) == ["t1"]


async def test_a_program_that_never_listens_still_becomes_running(driven: TaskHarness, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(listening, "WAIT_SECONDS_MAX", 0.01)
    _publishing(driven, 1)
    assert (await driven.until(TaskState.RUNNING)).state is TaskState.RUNNING


async def test_a_stop_cancels_the_wait_for_a_listener(driven: TaskHarness, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(listening, "WAIT_SECONDS_MAX", 3600)
    _publishing(driven, 1)
    await eventually(lambda: "start" in driven.runtime.calls)
    await asyncio.sleep(0)
    driven.desire(TaskState.SHUTDOWN)
    assert (await driven.until(TaskState.COMPLETE)).state is TaskState.SHUTDOWN


def _publishing(driven: TaskHarness, port: int) -> None:
    """Start a task that publishes a port, and whose container is this very process."""

    def is_this_process(container: pb.Container) -> None:
        container.pid = os.getpid()

    driven.accepted = replace(driven.accepted, ports=(replace(WEB, target_port=port),))
    driven.controller = driven.make()
    driven.runtime.observers.insert(0, is_this_process)
    driven.start()
