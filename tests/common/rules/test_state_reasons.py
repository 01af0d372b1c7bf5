"""A state's reason is read from its code, and from its text only if it has no code that this version knows."""

from collections.abc import Callable

import pytest
from lib.specs.builders import a_task
from msgspec.structs import replace

from pyswarm.common.rules.state_reasons import copy_origin, node_reason, stop_reason, task_reason, update_reason
from pyswarm.proto.model.objects import NodeStatus, TaskStatus, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode as Code
from pyswarm.proto.model.reasons import StateReason
from pyswarm.proto.model.volumes import VolumeCopy

READERS: dict[str, Callable[[str, StateReason | None], StateReason]] = {
    "err": lambda text, reason: task_reason(TaskStatus(message="failed", err=text, reason=reason)),
    "message": lambda text, reason: task_reason(TaskStatus(message=text, reason=reason)),
    "wait": lambda text, reason: task_reason(TaskStatus(message=f"preparing: {text}", reason=reason)),
    "stop": lambda text, reason: stop_reason(replace(a_task(), stop_why=text, stop_reason=reason)),
    "update": lambda text, reason: update_reason(UpdateStatus(message=text, reason=reason)),
    "node": lambda text, reason: node_reason(NodeStatus(message=text, reason=reason)),
    "copy": lambda text, reason: copy_origin(VolumeCopy(reason=text, origin=reason)),
}

COMPARED_BY_RELEASES = [
    ("err", Code.NO_SUITABLE_NODE.of(refusals="insufficient resources on 2 nodes; agent too old (1.0) on 1 node")),
    ("err", Code.NO_ADDRESS.of(network="net", capacity="5 in 10.9.0.0/29")),
    ("err", Code.DATA_NODE.of(node="n1", data="its volumes and is down")),
    ("err", Code.VOLUME_OPERATION.of(volume="pg", activity="has yet to be created")),
    ("err", Code.VOLUME_REPORTS.of(volume="pg")),
    ("err", Code.CHECK_FAILS.of(kind="health", output="one: 1\ntwo")),
    ("err", Code.UNHEALTHY.of(output="refused")),
    ("wait", Code.WAITING.of(what="pulling web:1: waiting for the registry")),
    ("wait", Code.WAITING_FOR_CHECK.of(what="waiting for its health check", output="a; last output: b")),
    ("wait", Code.PULLING.of(image="web:1", current=120, total=260, unit="MB", source=" from n2")),
    ("wait", Code.UNPACKING.of(image="web:1", layer=2)),
    ("wait", Code.LOST_VOLUMES.of(volumes="pg,wal", node="n1", service="db")),
    ("message", Code.NOT_READY.of(output="")),
    ("message", Code.IMAGE_FALLBACK.of(remark="n2 did not answer")),
    ("stop", Code.STOPPED_FOR_VOLUME.of(volume="pg", activity="is being moved to node n2")),
    ("update", Code.UPDATE_PHASE.of(kind="rollback", phase="in progress")),
    ("update", Code.UPDATE_BLOCKED.of(cause="slot 2 is being removed")),
    ("update", Code.UPDATE_RETRYING.of(seconds=5, slots="1 slot", cause="exit 1")),
    ("update", Code.TASKS_VIOLATE_SPEC.of(violations="1 task runs on a node that is not allowed; enforce it")),
    ("node", Code.SILENT.of()),
    ("node", Code.NOT_REMOVED.of(status="heartbeat failure", cause="it is a manager")),
    ("copy", Code.MOVED.of(node="n2")),
    ("copy", Code.RESTORED.of(node="n2")),
    ("copy", Code.FAILED_OVER.of(node="n2")),
]


@pytest.mark.parametrize(("place", "reason"), COMPARED_BY_RELEASES, ids=lambda each: getattr(each, "code", each))
def test_todays_sentence_is_still_understood_without_its_code(place: str, reason: StateReason) -> None:
    """If this fails, a rewording would break older peers, and clusters whose managers are not all upgraded."""
    derived = READERS[place](str(reason), None)
    assert derived.code == reason.code
    assert derived.args.items() <= reason.args.items()


@pytest.mark.parametrize("place", READERS)
def test_a_code_holds_whatever_the_text_says(place: str) -> None:
    reason = Code.UNPACKING.of(image="web:1", layer=2)
    for text in ("reworded", *(str(other) for _, other in COMPARED_BY_RELEASES)):
        assert READERS[place](text, reason) == reason


@pytest.mark.parametrize(
    "unusable",
    [
        StateReason("of-a-newer-version"),
        StateReason("unpacking", {"image": "web:1"}),
        StateReason("unpacking", {"image": "web:1", "layer": "²"}),
    ],
)
def test_the_text_is_read_if_the_reason_is_unknown_or_malformed(unusable: StateReason) -> None:
    assert READERS["wait"]("unpacking web:1: layer 3", unusable) == Code.UNPACKING.of(image="web:1", layer=3)


def test_a_wait_ends_with_an_error() -> None:
    assert not task_reason(TaskStatus(message="preparing: unpacking web:1: layer 3", err="the disk is full")).code
