"""On the proxy's network only the proxy opens connections, and a switch of encryption keeps them."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from lib.network.listings import without_handshakes
from lib.network.overlay_nodes import NETWORKS, Nodes, endpoint, observed_source, port_of
from msgspec.structs import replace

from pyswarm.proto.model.network_views import Endpoint, NetworkViewUpdate
from pyswarm.worker.network.model.views import as_update
from pyswarm.worker.network.overlay.layout import ENCRYPTED_TUNNEL, PLAIN_TUNNEL, SINK_LINK
from pyswarm.worker.network.overlay.remote_path import RemotePath

pytestmark = [pytest.mark.kernel, pytest.mark.long]

PROXY = replace(endpoint("10.0.16.2", 1, "proxy"), is_proxy=True)
SHOP, BLOG, WIKI = endpoint("10.0.16.3", 1, "shop"), endpoint("10.0.16.4", 2, "blog"), endpoint("10.0.16.5", 2, "wiki")
VIPS = {"proxy": "10.0.31.1", "shop": "10.0.31.2", "blog": "10.0.31.3", "wiki": "10.0.31.4"}


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setitem(NETWORKS, "back", replace(NETWORKS["back"], is_for_routes=True))
    with closing(Nodes(tmp_path)) as made:
        yield made


def switch(nodes: Nodes, number: int, *, is_encrypted: bool) -> None:
    (update,) = as_update(nodes[number].views).networks
    nodes.send_update(replace(update, settings=replace(NETWORKS["back"], is_encrypted=is_encrypted)), only=[number])


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_only_the_proxy_connects_to_tasks_and_virtual_ips_on_any_node(nodes: Nodes, is_encrypted: bool) -> None:
    endpoints = (PROXY, SHOP, BLOG, WIKI)
    boxes = dict(zip(endpoints, nodes.begin(*endpoints, vips=VIPS), strict=True))
    for number in nodes.all:
        switch(nodes, number, is_encrypted=is_encrypted)
    for server, box in boxes.items():
        port = port_of(box.listen(server.address))
        box.listen(server.address, 53, socket.SOCK_DGRAM)
        for address in (server.address, VIPS[server.service_id]):
            if server != PROXY:
                assert observed_source(boxes[PROXY], box, server.address, at=address) == PROXY.address
            for client in {SHOP, BLOG, WIKI} - {server}:
                with pytest.raises(ConnectionRefusedError):
                    boxes[client].call(address, port)
        if server != BLOG:
            with pytest.raises(OSError, match="No route to host"):
                boxes[BLOG].ask(server.address)


@pytest.mark.parametrize("informed_node", [1, 2])
def test_either_node_refuses_a_task_that_got_a_former_proxys_address(nodes: Nodes, informed_node: int) -> None:
    successor, blog = nodes.begin(PROXY, BLOG)
    nodes.send_update(NetworkViewUpdate("back", endpoints=(endpoint(PROXY.address, 1, "shop"),)), only=[informed_node])
    with pytest.raises(ConnectionRefusedError):
        successor.call(BLOG.address, port_of(blog.listen(BLOG.address)))


@pytest.mark.parametrize("task", [SHOP, BLOG], ids=["local", "remote"])
def test_the_proxys_node_refuses_new_connections_to_a_task_that_is_not_serving(nodes: Nodes, task: Endpoint) -> None:
    proxy, box = nodes.begin(PROXY, task)
    listener = box.listen(task.address)
    not_serving = NetworkViewUpdate("back", endpoints=(replace(task, is_serving=False),))
    nodes.send_update(not_serving, only=[2])
    client = proxy.call(task.address, port_of(listener))
    nodes.send_update(not_serving, only=[1])
    with pytest.raises(ConnectionRefusedError):
        proxy.call(task.address, port_of(listener))
    with listener.accept()[0] as server:
        server.sendall(b"open")
        assert client.recv(4) == b"open"
    nodes.send_update(NetworkViewUpdate("back", endpoints=(task,)))
    assert observed_source(proxy, box, task.address) == PROXY.address


def test_a_restarted_worker_finds_the_rules_in_order(nodes: Nodes) -> None:
    proxy, blog = nodes.begin(PROXY, BLOG, vips=VIPS)
    before = without_handshakes(nodes[2].router.nft("--handle", "list ruleset"))
    node = nodes.restart(2)
    nodes.run(node.overlay.converge(node.views))
    assert without_handshakes(node.router.nft("--handle", "list ruleset")) == before
    assert observed_source(proxy, blog, BLOG.address) == PROXY.address


def test_connections_survive_switching_encryption_on_and_off(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    proxy, blog = nodes.begin(PROXY, BLOG, vips=VIPS)
    listener = blog.listen(BLOG.address)
    client = proxy.call(VIPS["blog"], port_of(listener))
    remove = RemotePath.remove

    def remove_and_check_route(path: RemotePath) -> None:
        remove(path)
        assert SINK_LINK not in nodes[1].router.ip("route", "get", BLOG.address), "a packet would be reset now"

    monkeypatch.setattr(RemotePath, "remove", remove_and_check_route)
    with listener.accept()[0] as server, server.makefile("rb") as reader:
        server.settimeout(30)
        for is_encrypted, tunnel in ((True, ENCRYPTED_TUNNEL), (False, PLAIN_TUNNEL)):
            switch(nodes, 1, is_encrypted=is_encrypted)
            client.sendall(bytes(5000))  # while the two nodes disagree
            switch(nodes, 2, is_encrypted=is_encrypted)
            assert reader.read(5000) == bytes(5000)
            assert tunnel in nodes[1].router.ip("route", "get", BLOG.address)
