"""Concurrent requests are validated as if they were serial."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_service_spec

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound, Unavailable
from pyswarm.proto.model.spec import ConfigReference, ContainerSpec, PortConfig
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

SITE = pb.CreateConfigRequest(spec=types_pb2.ConfigSpec(name="site", data=b"content"))


@pytest.fixture
async def store() -> Store:
    return Store()


@pytest.fixture
async def writer(store: Store) -> Writer:
    writer = Writer(SingleNodeConsensus(store), store, clock=FakeClock(), entropy=SYSTEM_ENTROPY)
    await writer.write([Create(a_cluster(version=0))])
    return writer


@pytest.fixture
async def control(store: Store, writer: Writer) -> ControlServicer:
    consensus = SingleNodeConsensus(store)
    return ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=FakeClock(), entropy=SYSTEM_ENTROPY, features=FEATURES
    )


def publishing(name: str, port: int = 0) -> pb.CreateServiceRequest:
    spec = a_service_spec(name, ports=(PortConfig(target_port=80, published_port=port),))
    return pb.CreateServiceRequest(spec=to_message(spec, types_pb2.ServiceSpec))


def with_site(name: str) -> pb.CreateServiceRequest:
    container = ContainerSpec("web:1", configs=(ConfigReference(config_name="site"),))
    return pb.CreateServiceRequest(spec=to_message(a_service_spec(name, container=container), types_pb2.ServiceSpec))


async def test_each_service_gets_distinct_ports(control: ControlServicer):
    made = await asyncio.gather(*(control.CreateService(publishing(f"web{n}"), None) for n in range(5)))
    assert len({service.ports[0].published_port for service in made}) == 5


async def test_a_port_is_published_by_one_service(control: ControlServicer):
    async def on_a_stream() -> AsyncIterator[pb.WriteRequest]:
        yield pb.WriteRequest(writes=[pb.ClusterWrite(create_service=publishing("d", 80))])

    written = control.Write(on_a_stream(), None)
    calls = [control.CreateService(publishing(name, 80), None) for name in "abc"]
    *made, last = await asyncio.gather(*calls, anext(written), return_exceptions=True)
    assert [type(one) for one in made if isinstance(one, Exception)] == [AlreadyExists] * 2
    assert last.results[0].error.code == "already-exists"


async def test_a_config_is_not_removed_under_a_service_that_begins_to_use_it(control: ControlServicer, store: Store):
    for attempt in range(4):
        await control.CreateConfig(SITE, None)
        create = control.CreateService(with_site(f"web{attempt}"), None)
        remove = control.RemoveConfig(pb.RemoveConfigRequest(id="site"), None)
        both = [create, remove] if attempt % 2 else [remove, create]
        refused = [one for one in await asyncio.gather(*both, return_exceptions=True) if isinstance(one, Exception)]
        assert [type(one) for one in refused] == [FailedPrecondition if attempt % 2 else NotFound]
        used = {r.config_id for s in store.view.services() for r in s.spec.task_template.container_spec.configs}
        assert used <= {config.id for config in store.view.configs()}
        if attempt % 2:
            await control.RemoveService(pb.RemoveServiceRequest(id=f"web{attempt}"), None)
            await control.RemoveConfig(pb.RemoveConfigRequest(id="site"), None)


async def test_waiting_too_long_for_earlier_writes_times_out(writer: Writer):
    async with writer.serialized():
        with pytest.raises(Unavailable, match="timed out waiting for earlier writes that this one depends on"):
            async with writer.serialized(timeout_seconds=0.01):
                pass
    async with writer.serialized(timeout_seconds=0.01):
        pass
