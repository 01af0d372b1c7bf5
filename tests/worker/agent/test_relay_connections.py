"""Which of a task's addresses a forwarded connection goes to, in a real network namespace."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from lib.network.mesh_machines import ip_batch

from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2
from pyswarm.worker.agent.relay.connections import forward_connection
from pyswarm.worker.agent.relay.outbox import Outbox
from pyswarm.worker.kernel import namespaces

pytestmark = pytest.mark.kernel

PORT = 5432
OWN_ADDRESSES = ("10.0.1.5", "10.0.2.5")


@pytest.fixture(scope="module")
def namespace(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A task's namespace with two interfaces, which lead only to each other."""
    path = tmp_path_factory.mktemp("task") / "net"
    namespaces.create_and_run(path, lambda: None)
    try:
        ip_batch(
            path,
            "link add eth0 type veth peer name eth1",
            *(f"address add {address}/24 dev eth{number}" for number, address in enumerate(OWN_ADDRESSES)),
            *(f"link set {link} up" for link in ("lo", "eth0", "eth1")),
        )
        yield path
    finally:
        namespaces.remove(path)


async def forward(namespace: Path) -> list[pb.RelayOutput]:
    async def inputs() -> AsyncIterator[pb.RelayInput]:
        yield pb.RelayInput(input=runtime_pb2.ExecInput(close=True))

    config = runtime_pb2.ContainerConfig(network_namespace=str(namespace), labels={"pyswarm.task.name": "db.1"})
    await forward_connection(runtime_pb2.Container(config=config), PORT, inputs(), outbox := Outbox())
    outbox.close()
    return [message async for message in outbox.messages()]


@pytest.mark.parametrize(
    "listening", [OWN_ADDRESSES[:1], OWN_ADDRESSES[1:], ("::1", *OWN_ADDRESSES), ("127.0.0.1", "::1", *OWN_ADDRESSES)]
)
async def test_loopback_is_tried_first_and_then_the_tasks_own_addresses(namespace: Path, listening: tuple[str, ...]):
    async def send_address(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(writer.get_extra_info("sockname")[0].encode())
        writer.close()

    with ExitStack() as servers:
        for address in listening:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            listener = namespaces.within(namespace, partial(socket.create_server, (address, PORT), family=family))
            servers.callback((await asyncio.start_server(send_address, sock=listener)).close)
        assert await forward(namespace) == [pb.RelayOutput(data=listening[0].encode()), pb.RelayOutput(close=True)]


async def test_a_port_that_is_closed_on_every_address_is_refused(namespace: Path):
    with pytest.raises(Unavailable, match=r"cannot connect to port 5432 in task db\.1: connection refused"):
        await forward(namespace)
