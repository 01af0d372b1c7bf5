"""Names and shared networks of running containers follow what happens to other containers, on a real node."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.runtime.own_node import StandaloneNode
from lib.runtime.standalone_containers import STAYS, StandaloneClient, a_spec, own_containers

from pyswarm.proto.model.standalone import StandaloneEndpoint
from pyswarm.proto.v1 import local_pb2 as pb

pytestmark = [pytest.mark.kernel, pytest.mark.long]

SERVES = f"httpd -h /etc; {STAYS}"


@pytest.fixture
async def own(own_node: StandaloneNode) -> AsyncIterator[StandaloneClient]:
    async with own_containers(own_node) as containers:
        yield containers


@pytest.fixture
async def network(own_node: StandaloneNode) -> AsyncIterator[str]:
    own_node.pyswarm("network", "create", "-d", "bridge", "resolved")
    yield "resolved"
    own_node.pyswarm("network", "rm", "resolved")


async def address_of(own: StandaloneClient, id: str) -> str:
    return (await own.get(id)).links[-1].address.partition("/")[0]


def in_hosts(node: StandaloneNode, id: str, name: str) -> list[str]:
    lines = map(str.split, Path(node.paths.containers / id / "hosts").read_text().splitlines())
    return [words[0] for words in lines if name in words[1:]]


def shell(node: StandaloneNode, id: str, script: str) -> str:
    return node.pyswarm("container", "exec", id, "sh", "-c", script)


async def test_a_link_follows_its_target_and_never_leads_to_another_container(
    own: StandaloneClient, own_node: StandaloneNode
):
    db = await own.run(a_spec(name="linked-db"))
    web = await own.run(a_spec(endpoints=(StandaloneEndpoint("bridge", links=("linked-db:store",)),)))
    first = await address_of(own, db)
    assert in_hosts(own_node, web, "store") == [first]
    await own.local.RenameOwnContainer(pb.RenameOwnContainerRequest(container=db, name="renamed-db"))
    await own.stop(db)
    assert in_hosts(own_node, web, "store") == []
    await own.run(a_spec())
    await own.start(db)
    assert in_hosts(own_node, web, "store") == [await address_of(own, db)] != [first]


async def test_hosts_and_resolv_conf_follow_connect_and_disconnect(
    network: str, own: StandaloneClient, own_node: StandaloneNode
):
    await own.run(
        a_spec(SERVES, name="peer", container={"hostname": "there"}, endpoints=(StandaloneEndpoint(network),))
    )
    id = await own.run(a_spec(container={"hostname": "site", "dns_servers": ("192.0.2.53",)}))
    on_bridge = await address_of(own, id)
    own_node.pyswarm("network", "connect", network, id)
    assert in_hosts(own_node, id, "site") == [on_bridge, await address_of(own, id)]
    assert shell(own_node, id, "head -1 /etc/resolv.conf; wget -qO- peer/hostname") == "nameserver 127.0.0.11\nthere\n"
    own_node.pyswarm("network", "disconnect", network, id)
    assert in_hosts(own_node, id, "site") == [on_bridge]
    assert shell(own_node, id, "head -1 /etc/resolv.conf") == "nameserver 192.0.2.53\n"


@pytest.mark.parametrize("is_on_bridge", [True, False])
async def test_a_container_that_shares_a_network_is_online_again_when_its_owner_is(
    network: str, own: StandaloneClient, own_node: StandaloneNode, is_on_bridge: bool
):
    endpoints = (StandaloneEndpoint("bridge" if is_on_bridge else network),)
    peer = await own.run(a_spec(SERVES, name="peer", container={"hostname": "there"}, endpoints=endpoints))
    # Like a VPN client, it fails if its device or its rule is already there.
    tunnel = f"set -e; ip link add tunnel type bridge; ip rule add pref 99 table 7; {STAYS}"
    vpn = await own.run(a_spec(tunnel, container={"capability_add": ("CAP_NET_ADMIN",)}, endpoints=endpoints))
    sharer = await own.run(a_spec(endpoints=(StandaloneEndpoint(f"container:{vpn}"),)))
    pid = (await own.runtime_container(sharer)).pid
    target = await address_of(own, peer) if is_on_bridge else "peer"

    await own.stop(vpn)
    await own.run(a_spec(endpoints=endpoints))
    await own.start(vpn)
    await own.until_runs(vpn, 2)
    await own.local.RestartOwnContainer(pb.StopOwnContainerRequest(container=vpn))
    await own.until_runs(vpn, 3)
    shown = shell(own_node, sharer, f"wget -qO- {target}/hostname; hostname -i")
    assert shown.split() == ["there", await address_of(own, vpn)]
    assert (await own.runtime_container(sharer)).pid == pid

    await own.stop(sharer)
    assert own_node.host.run("ls", str(own_node.paths.run / "shared-netns")).stdout == ""
