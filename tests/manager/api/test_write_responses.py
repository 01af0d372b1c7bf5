"""A write's response shows what it wrote, regardless of later writes."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2


class InterleavingConsensus(SingleNodeConsensus):
    """Runs `behind` right after the next write, before that write returns to its caller."""

    behind: Callable[[], Awaitable[object]] | None = None

    async def propose(self, payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
        outcome = await super().propose(payload, timeout_seconds=timeout_seconds)
        behind, self.behind = self.behind, None
        if behind is not None:
            await behind()
        return outcome


@pytest.fixture
async def consensus_and_control() -> tuple[InterleavingConsensus, ControlServicer]:
    store = Store()
    consensus = InterleavingConsensus(store)
    writer = Writer(consensus, store, clock=FakeClock(), entropy=SYSTEM_ENTROPY)
    await writer.write((Create(a_cluster(version=0)), Create(a_node("node-2", version=0))))
    control = ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=FakeClock(), entropy=SYSTEM_ENTROPY, features=FEATURES
    )
    return consensus, control


def service_spec(replicas: int = 1) -> types_pb2.ServiceSpec:
    template = types_pb2.TaskSpec(container_spec=types_pb2.ContainerSpec(image="web:1"))
    mode = types_pb2.ServiceMode(replicated=types_pb2.ReplicatedMode(replicas=replicas))
    return types_pb2.ServiceSpec(name="it", task_template=template, mode=mode)


CREATIONS = {
    "Secret": pb.CreateSecretRequest(spec=types_pb2.SecretSpec(name="it"), data=b"1"),
    "Config": pb.CreateConfigRequest(spec=types_pb2.ConfigSpec(name="it", data=b"1")),
    "Service": pb.CreateServiceRequest(spec=service_spec()),
}


@pytest.mark.parametrize("kind", CREATIONS)
async def test_a_creation_succeeds_though_what_it_made_is_removed_at_once(
    consensus_and_control: tuple[InterleavingConsensus, ControlServicer], kind: str
):
    consensus, control = consensus_and_control
    removal = getattr(pb, f"Remove{kind}Request")(id="it")
    consensus.behind = lambda: getattr(control, f"Remove{kind}")(removal, None)
    made = await getattr(control, f"Create{kind}")(CREATIONS[kind], None)
    assert (made.spec.name, made.version) == ("it", consensus.applied_index - 1)
    assert made.id
    assert made.created_at


UPDATES: dict[str, Callable[[str, int], Any]] = {
    "Secret": lambda value, version: pb.UpdateSecretRequest(id="it", version=version, labels={"by": value}),
    "Config": lambda value, version: pb.UpdateConfigRequest(id="it", version=version, labels={"by": value}),
}


@pytest.mark.parametrize("kind", UPDATES)
async def test_an_update_is_answered_with_its_own_version_and_not_with_the_next_ones(
    consensus_and_control: tuple[InterleavingConsensus, ControlServicer], kind: str
):
    consensus, control = consensus_and_control
    made = await getattr(control, f"Create{kind}")(CREATIONS[kind], None)
    update = getattr(control, f"Update{kind}")
    consensus.behind = lambda: update(UPDATES[kind]("another", 0), None)
    answer = await update(UPDATES[kind]("us", made.version), None)
    # With the other's version, its writer could replace what it has never seen.
    assert (dict(answer.spec.labels), answer.version) == ({"by": "us"}, made.version + 1)


async def test_service_and_node_updates_return_their_own_version(
    consensus_and_control: tuple[InterleavingConsensus, ControlServicer],
):
    consensus, control = consensus_and_control
    made = await control.CreateService(CREATIONS["Service"], None)
    consensus.behind = lambda: control.RemoveService(pb.RemoveServiceRequest(id="it"), None)
    request = pb.UpdateServiceRequest(id=made.id, version=made.version, spec=service_spec(replicas=2))
    assert (await control.UpdateService(request, None)).spec.mode.replicated.replicas == 2

    listed = await control.ListNodes(pb.ListNodesRequest(ids=["node-2"]), None)
    (node,) = pb.ListNodesResponse.FromString(listed).nodes
    node.spec.labels["by"] = "us"
    consensus.behind = lambda: control.RemoveNode(pb.RemoveNodeRequest(id="node-2", force=True), None)
    updated = await control.UpdateNode(pb.UpdateNodeRequest(id="node-2", version=node.version, spec=node.spec), None)
    assert dict(updated.spec.labels) == {"by": "us"}


@pytest.mark.parametrize(
    "wrong",
    [
        {"role": types_pb2.WORKER},
        {"role": types_pb2.WORKER, "availability": types_pb2.DRAIN, "drain_timeout_seconds": float("nan")},
        {"role": types_pb2.WORKER, "availability": types_pb2.ACTIVE, "labels": {"a b": ""}},
    ],
)
async def test_a_node_spec_is_validated_before_it_is_stored(
    consensus_and_control: tuple[InterleavingConsensus, ControlServicer], wrong: dict[str, Any]
):
    _, control = consensus_and_control
    with pytest.raises(InvalidArgument):
        await control.UpdateNode(pb.UpdateNodeRequest(id="node-2", spec=types_pb2.NodeSpec(**wrong)), None)
