"""A manager's info warns of held evictions."""

from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import control_pb2 as pb


async def test_info_warns_of_silent_nodes_also_without_a_quorum() -> None:
    store, clock = Store(), FakeClock()
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=clock, entropy=SYSTEM_ENTROPY)
    control = ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=clock, entropy=SYSTEM_ENTROPY, features=FEATURES
    )
    await writer.write([Create(a_cluster(version=0)), Create(a_node("n1", version=0))])
    assert not (await control.GetInfo(pb.GetInfoRequest(), None)).warnings

    node = a_node("n2", state=NodeState.UNKNOWN, version=0)
    await writer.write([Create(replace(node, status=replace(node.status, reason=ReasonCode.SILENT.of())))])
    consensus.lose_quorum()
    (warning,) = (await control.GetInfo(pb.GetInfoRequest(), None)).warnings
    assert warning.startswith("no heartbeat from 1 node; evictions are held")
