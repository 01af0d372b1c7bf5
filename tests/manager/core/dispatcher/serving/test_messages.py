"""Assignment messages: the agent reads what the leader encodes."""

import pytest
from lib.specs.builders import a_revision, a_service, a_task

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.dispatcher.assignments import NO_DIFFERENCE, AssignedTask, AssignmentDiff, Dependency
from pyswarm.manager.core.dispatcher.networks.sent_networks import PendingUpdate
from pyswarm.manager.core.dispatcher.networks.topic import Chunk
from pyswarm.manager.core.dispatcher.serving import messages
from pyswarm.manager.core.dispatcher.serving.messages import (
    ENCODERS,
    EncodedSpecs,
    PendingMessage,
    assignments_messages,
)
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import Endpoint, NetworkViewUpdate
from pyswarm.proto.model.objects import Config, Secret
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import networks_pb2
from pyswarm.worker.agent.dispatcher.assignments import DEPENDENCY_PARSERS, KINDS, AssignmentUpdate, read_assignments

WEB = a_service("web")

CHANGED = AssignmentDiff(
    update=tuple(AssignedTask(a_task(id, service=WEB, node="n1"), a_revision(WEB)) for id in ("t1", "t2", "t3")),
    remove=("t4",),
    needs=(
        Dependency("payload", "c1", Config(id="c1", spec=ConfigSpec("site", {}, b"S", template_driver="golang"))),
        Dependency("payload", "s1", Secret(id="s1", spec=SecretSpec("key", {}, b"K"))),
    ),
    remove_needs=(("payload", "s2"),),
)


def reassembled(changed: AssignmentDiff, kinds: tuple[str, ...]) -> pb.AssignmentsMessage:
    """Return what an agent puts together from the parts."""
    whole = pb.AssignmentsMessage()
    for part in assignments_messages(PendingMessage(2, changed), EncodedSpecs(), kinds):
        whole.MergeFrom(part.assignments)
    return whole


def read(changed: AssignmentDiff, kinds: tuple[str, ...]) -> AssignmentUpdate:
    return read_assignments(reassembled(changed, kinds))


@pytest.mark.parametrize("tasks_in_a_part", [1, 100])
def test_the_parts_of_a_message_have_all_of_it(monkeypatch: pytest.MonkeyPatch, tasks_in_a_part: int):
    monkeypatch.setattr(messages, "TASKS_PER_PART", tasks_in_a_part)
    today = read(CHANGED, KINDS)
    assert [accepted.task.id for accepted in today.tasks] == ["t1", "t2", "t3"]
    assert today.needs == {
        "payload": {"c1": b"S", "s1": b"K"},
        "volume": {},
        "image": {},
        "logins": {},
        "volume_job": {},
        "floating": {},
        "prefetch": {},
        "depends_on": {},
    }
    assert today.withdrawn == (("task", "t4"), ("payload", "s2"))


def test_tasks_in_the_encoding_of_the_first_release_are_not_taken_for_an_empty_set():
    with pytest.raises(FailedPrecondition, match="the leader is too old"):
        read_assignments(pb.AssignmentsMessage.FromString(b"\x22\x00"))


def test_an_agent_is_sent_only_the_kinds_that_it_supports():
    only_tasks = read(CHANGED, ("task",))
    assert (only_tasks.needs, only_tasks.withdrawn) == (
        {kind: {} for kind in DEPENDENCY_PARSERS},
        (("task", "t4"),),
    )


def test_every_kind_of_assignment_survives_encoding_and_decoding():
    assert set(KINDS) - {"place", "network", "mesh", "packed"} == {"task", *DEPENDENCY_PARSERS} == {"task", *ENCODERS}


def test_updates_of_many_endpoints_are_compressed_to_a_third():
    ids = [SYSTEM_ENTROPY.new_id() for _ in range(201)]
    endpoints = [Endpoint(f"10.0.0.{n}", n, id, f"web.{n}.{id}", service_id=ids[0]) for n, id in enumerate(ids[1:])]
    update = NetworkViewUpdate("net", endpoints=tuple(endpoints))
    due = PendingMessage(2, NO_DIFFERENCE, PendingUpdate(chunks=(Chunk(lambda: update),)))
    (part,) = assignments_messages(due, EncodedSpecs(), KINDS)
    assert read_assignments(part.assignments).networks.networks == (update,)
    assert part.ByteSize() < to_message(update, networks_pb2.NetworkViewUpdate).ByteSize() / 3
