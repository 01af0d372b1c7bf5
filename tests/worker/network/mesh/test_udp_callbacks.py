"""A UDP server that calls its client back, as in SIP, does so from the address and port that the client called."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from lib.network.mesh_machines import Machines, ask, set_sysctl, socket_in
from lib.util.timeouts import eventually

from pyswarm.proto.model.network_views import Share
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.network.firewall import rules

pytestmark = [pytest.mark.kernel, pytest.mark.long]

PUBLISHED, TARGET = 15060, 5060
HOST_TIMEOUT_SECONDS = 1
"""Stands for the kernel's default of 30 s."""


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    made = Machines(tmp_path, (1500, 1500))
    try:
        yield made
    finally:
        made.end()


def wait_until_a_new_flow_of_the_host_expires(host: Path, address: str) -> None:
    with socket_in(host, address, socket.SOCK_DGRAM, port=TARGET) as own:
        own.sendto(b"own", (address, TARGET))
        own.recv(16)
    with closing(namespaces.within(host, Conntrack)) as conntrack:
        asyncio.run(eventually(lambda: not conntrack.entries(TARGET)))


def test_a_callback_keeps_the_called_address_after_the_hosts_own_udp_timeout(machines: Machines):
    for node in machines.nodes:
        node.restart(publishes_ipv6=True)
        for name in ("udp_timeout", "udp_timeout_stream"):
            set_sysctl(node.path, f"netfilter/nf_conntrack_{name}", HOST_TIMEOUT_SECONDS)
    task = machines.nodes[1].run_task("sip", [("udp", PUBLISHED, TARGET)])
    machines.send_full_state(Share("udp", PUBLISHED, 2, 1, accepts_ipv6=True))
    addresses = [address for node in machines.nodes for address in (node.address, node.address6)]

    with ExitStack() as stack:
        server = stack.enter_context(socket_in(task.namespace, "0.0.0.0", socket.SOCK_DGRAM, port=TARGET))
        calls = []
        for address in addresses:
            for is_answered in (True, False):
                client = stack.enter_context(socket_in(machines.client, address, socket.SOCK_DGRAM))
                client.sendto(b"register", (address, PUBLISHED))
                _, caller = server.recvfrom(16)
                if is_answered:
                    server.sendto(b"ok", caller)
                    client.recv(16)
                calls.append((client, address, caller))

        wait_until_a_new_flow_of_the_host_expires(machines.nodes[0].path, machines.nodes[0].address)
        for client, address, caller in calls:
            server.sendto(b"invite", caller)
            assert client.recvfrom(16)[1][:2] == (address, PUBLISHED)


def test_a_kernel_without_timeout_policies_still_serves_its_ports(
    machines: Machines, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
):
    monkeypatch.setattr(rules, "udp_timeout_script", lambda table: f"add rule {table} missing_chain accept\n")
    node = machines.nodes[0]
    node.restart()
    node.run_task("web", [("udp", PUBLISHED, 80)])
    assert ask(machines.client, node.address, PUBLISHED, socket.SOCK_DGRAM)[0] == "web"
    assert "NF_CONNTRACK_TIMEOUT" in caplog.text
