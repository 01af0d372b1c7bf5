"""A stream to a task on a node that uses Docker Engine is refused with the reason, and leaves no audit record."""

from types import SimpleNamespace
from typing import Any

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.api.relay.authorizer import Authorizer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import DOCKER_RUNTIME
from pyswarm.proto.v1 import relay_pb2, runtime_pb2


async def test_exec_names_the_engine_and_the_docker_command() -> None:
    store, web, node, recorded = Store(), a_service(), a_node("win"), []
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    await writer.write([Create(a_cluster())])
    node = replace(node, description=replace(node.description, runtime=DOCKER_RUNTIME))
    await writer.write([Create(each) for each in (node, web, a_revision(web), a_task(service=web, node="win"))])

    async def record(*entry: str) -> None:
        recorded.append(entry)

    recorder: Any = SimpleNamespace(record=record)
    broker = LogBroker(store=store, entropy=SYSTEM_ENTROPY)
    authorizer = Authorizer(store=store, consensus=consensus, broker=broker, recorder=recorder)
    set_caller(Caller(is_local=True))
    request = relay_pb2.RelayRequest(target=web.spec.name, exec=runtime_pb2.ExecConfig(args=["true"]))
    with pytest.raises(FailedPrecondition, match="node win uses Docker Engine") as refusal:
        await authorizer.authorize("stream", request)
    assert (refusal.value.remedy, recorded) == ("Use the `docker` command on win.", [])
