"""Attach to a restartable container: from before its start, and without losing a byte."""

import hashlib
import random

import pytest
from lib.runtime.attach_client import attached
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.agent_runtime.container.attach.clients import MAX_BACKLOG_BYTES, AttachedClients
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = pytest.mark.long

kernel = pytest.mark.kernel
on_one_loop = pytest.mark.asyncio(loop_scope="module")
SMALL_LOG = types.LogDriver(name="json-file", options={"max-size": "100k", "max-file": "1"})


@on_one_loop
async def test_the_slowest_client_sets_the_pace_until_it_leaves() -> None:
    clients, resumed = AttachedClients(), []
    quick, slow = clients.subscribe(), clients.subscribe()
    clients.publish("stdout", bytes(MAX_BACKLOG_BYTES))
    assert not clients.wants_more(lambda: resumed.append(True))
    assert await quick.next() == ("stdout", bytes(MAX_BACKLOG_BYTES))
    assert not resumed
    clients.unsubscribe(slow)
    assert resumed == [True]


@kernel
@on_one_loop
async def test_a_client_that_attaches_before_each_start_gets_that_whole_run(shared_host: RuntimeHost) -> None:
    await shared_host.create_standalone(
        "c", "sh", "-c", "echo x >> /n; n=$(wc -l < /n); printf o$n; printf e$n >&2; exit $n"
    )
    for life in (1, 2):
        async with attached(shared_host, "c", stdin=False) as one:
            await shared_host.start_in("c")
            assert (await one.wait_for_end()).exit_code == life
            assert one.output == {"stdout": b"o%d" % life, "stderr": b"e%d" % life}


@kernel
@on_one_loop
@pytest.mark.parametrize("driver", [SMALL_LOG, types.LogDriver(name="none")], ids=lambda driver: driver.name)
async def test_what_goes_through_cat_comes_out_exactly(shared_host: RuntimeHost, driver: types.LogDriver) -> None:
    data = random.Random(1).randbytes(16 << 20)
    await shared_host.create_standalone("c", "cat", "/dev/stdin", open_stdin=True, stdin_once=True, log_driver=driver)
    async with attached(shared_host, "c") as one:
        for at in range(0, len(data), 1 << 18):
            one.write_stdin(data[at : at + (1 << 18)])
        one.send(pb.ExecInput(close=True))
        await shared_host.start_in("c")
        assert (await one.wait_for_end()).exit_code == 0
        assert hashlib.sha256(one.output["stdout"]).digest() == hashlib.sha256(data).digest()


@kernel
@on_one_loop
async def test_a_container_waits_for_a_client_that_does_not_read_until_it_disconnects(shared_host: RuntimeHost) -> None:
    for name, count in (("c", 50), ("unheard", 100)):
        words = "dd", "if=/dev/zero", "bs=1M", f"count={count}"
        await shared_host.create_standalone(name, *words, log_driver=types.LogDriver(name="none"))
    async with attached(shared_host, "c", stdin=False):
        await shared_host.start_in("c")
        await shared_host.start_in("unheard")
        assert (await shared_host.wait("unheard")).exit_code == 0
        assert (await shared_host.get("c")).state == pb.CONTAINER_RUNNING, "it started first, with half as much output"
    assert (await shared_host.wait("c")).exit_code == 0


@kernel
@on_one_loop
async def test_a_detach_closes_stdin_only_on_request(shared_host: RuntimeHost) -> None:
    for name in ("once", "ever"):
        await shared_host.create_standalone(name, "cat", open_stdin=True, stdin_once=name == "once")
        await shared_host.start_in(name)
        async with attached(shared_host, name) as one:
            one.write_stdin(b"a\n")
            await one.until(b"a\n")
    assert (await shared_host.wait("once")).exit_code == 0
    async with attached(shared_host, "ever") as other:
        other.write_stdin(b"b\n")
        await other.until(b"b\n")


@kernel
@on_one_loop
async def test_a_client_that_waits_for_a_failed_start_gets_the_reason(shared_host: RuntimeHost) -> None:
    await shared_host.create_standalone("c", "/missing", open_stdin=True, stdin_once=True)
    async with attached(shared_host, "c") as one:
        with pytest.raises(FailedPrecondition):
            await shared_host.start_in("c")
        end = await one.wait_for_end()
    assert (end.exit_code, "/missing" in end.error) == (127, True)


@kernel
@on_one_loop
async def test_a_terminal_has_its_size_from_the_start_and_can_be_given_another(shared_host: RuntimeHost) -> None:
    size = pb.TerminalSize(rows=30, columns=90)
    await shared_host.create_standalone(
        "c", "sh", "-c", "stty size; read x; stty size", tty=True, open_stdin=True, console_size=size
    )
    resize = pb.ResizeContainerRequest(id="c", size=pb.TerminalSize(rows=50, columns=132))
    with pytest.raises(FailedPrecondition, match="is not running"):
        await shared_host.stub.ResizeContainer(resize)
    async with attached(shared_host, "c") as one:
        await shared_host.start_in("c")
        await one.until(b"30 90\r\n")
        await shared_host.stub.ResizeContainer(resize)
        one.write_stdin(b"\n")
        await one.until(b"50 132\r\n")
