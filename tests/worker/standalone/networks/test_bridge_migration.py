"""Containers that an earlier release left running on a routed local network move to its bridge."""

import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
from lib.network.firewall_probes import is_closed, is_open, run_in
from lib.network.mesh_machines import ip_batch, socket_in
from lib.network.routed_node import LAN, NODE, RoutedNode, container_id, published
from msgspec.structs import replace

from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.standalone import StandaloneEndpoint, StandaloneSpec
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.node.sandboxes import SandboxFiles
from pyswarm.worker.network.standalone.sandbox import Sandbox, SandboxAttachment
from pyswarm.worker.standalone.networks.attachments import settings_of

pytestmark = [pytest.mark.kernel, pytest.mark.long]


async def start_routed(node: RoutedNode, name: str, address: str, port: int) -> Path:
    """Start a container on `user` as earlier releases did, which is how a swarm-scoped bridge network still works."""
    network = node.own.catalogue.named("user")
    assert network is not None
    attachment = SandboxAttachment("routed", settings_of(network), address, "eth0")
    sandbox = Sandbox(
        container_id(name),
        name,
        attach_options=AttachOptions("eth1", blocks_icc=True),
        attachments=(attachment,),
        ports=published(port, "0.0.0.0"),
        has_embedded_dns=True,
    )
    async with node.own.provider.locked() as networks:
        networks.take(NetworkUpdate(networks=(NetworkViewUpdate("routed", attachment.network),)))
        await networks.wait_until_applied()
        sandbox = await networks.standalone.put(sandbox)
    SandboxFiles(node.paths).write(replace(sandbox, attachments=(replace(attachment, network_id=network.id),)))
    node.specs[name] = StandaloneSpec(name, endpoints=(StandaloneEndpoint("user"),), ports=published(port))
    inside = networks.host.namespace_of(sandbox.id)
    ip_batch(inside, f"route add 172.18.0.1 via {sandbox.gateway} proto static")
    return inside


def connection(stack: ExitStack, client: Path, address: str, port: int, server: Path) -> list[socket.socket]:
    with socket_in(server, address, port=80) as listener:
        listener.listen()
        near = stack.enter_context(socket_in(client, address))
        near.connect((address, port))
        return [near, stack.enter_context(listener.accept()[0])]


def test_running_containers_keep_their_connections_and_meet_new_containers(node: RoutedNode):
    async def scenario() -> None:
        with ExitStack() as stack:
            async with node.worker():
                await node.create_network("user")
                db, web = [
                    await start_routed(node, name, f"172.18.0.{n}", 8080 + n) for name, n in (("db", 2), ("web", 3))
                ]
            ip_batch(node.host, "link add pswlocal up type bridge", "address add 172.18.0.1/16 dev pswlocal")
            connections = [
                connection(stack, web, "172.18.0.2", 80, db),
                connection(stack, web, LAN, 80, node.lan),
                connection(stack, web, "172.18.0.1", 80, node.host),
                connection(stack, node.lan, NODE, 8082, db),
            ]
            for name in ("new", "after_the_next_restart"):
                async with node.worker():
                    for near, far in connections:
                        for sender, receiver in ((near, far), (far, near)):
                            sender.send(b"!")
                            receiver.settimeout(5)
                            assert receiver.recv(1) == b"!"
                    new = await node.start(name, "user")
                    assert is_open(new, "172.18.0.2", 81, db)
                    assert is_open(web, node.bridge_address(name), 81, new)
                    assert is_open(node.host, "172.18.0.2", 81, db)
                    assert is_open(node.lan, NODE, 8083, web, 80)
                    assert is_closed(node.lan, "172.18.0.2", 81, db)
                    assert "172.18.0.0/16 dev eth0 proto kernel" in run_in(db, "ip", "route")
                    assert "pswlocal" not in node.command("ip", "link")
        async with node.worker():
            assert "eth1" not in run_in(await node.restart("db"), "ip", "link")

    node.run(scenario)
