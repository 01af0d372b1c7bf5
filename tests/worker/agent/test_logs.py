"""A node's logs can be read again after its managers could not be reached."""

import asyncio

import grpc
import pytest
from lib.fakes.runtime import FakeRuntime

from pyswarm.common.rpc.client import ManagerPool
from pyswarm.proto.errors import Unreachable
from pyswarm.worker.agent import logs as module
from pyswarm.worker.agent.logs import LogPublisher


async def test_the_publisher_keeps_listening_when_the_session_moves_to_another_manager(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(module, "RETRY_SECONDS", 0)
    # Nothing listens on these ports.
    pool = ManagerPool(["127.0.0.1:1", "127.0.0.1:2"], grpc.local_channel_credentials)
    has_contact = asyncio.Event()
    has_contact.set()
    listening = asyncio.create_task(
        LogPublisher(pool=pool, runtime=FakeRuntime(), tasks=None, has_contact=has_contact).run()
    )
    for turns in range(60):
        for _ in range(turns % 20):
            await asyncio.sleep(0)
        await pool.fail_over()
        assert not listening.done()
    listening.cancel()
    await asyncio.wait({listening})
    assert listening.cancelled()
    await pool.close()


@pytest.mark.parametrize("turns", range(8))
async def test_the_publisher_ends_when_it_is_cancelled_just_as_the_connection_is_lost(
    monkeypatch: pytest.MonkeyPatch, turns: int
):
    class Lost:
        def __init__(self, _channel):
            pass

        def ListenSubscriptions(self, _request):
            raise Unreachable("no manager is reachable")

    monkeypatch.setattr(module.logs_pb2_grpc, "LogBrokerStub", Lost)
    pool, has_contact = ManagerPool(["127.0.0.1:1"], grpc.local_channel_credentials), asyncio.Event()
    has_contact.set()
    listening = asyncio.create_task(
        LogPublisher(pool=pool, runtime=FakeRuntime(), tasks=None, has_contact=has_contact).run()
    )
    for _ in range(turns):
        await asyncio.sleep(0)
    listening.cancel()
    await asyncio.wait({listening}, timeout=10)
    await pool.close()
    assert listening.cancelled()
