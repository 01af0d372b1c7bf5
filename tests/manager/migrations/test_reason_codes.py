"""A state that an earlier release has stored with only a message gets its reason code."""

from collections.abc import Callable
from operator import attrgetter
from typing import Any

import pytest
from lib.specs.builders import a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.migrations.format_7.reason_codes import store_reason_codes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import NodeStatus, TaskStatus, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode as Code
from pyswarm.proto.model.reasons import StateReason, known_reason
from pyswarm.proto.model.volumes import ManagedVolume, VolumeCopy

OF_STATUS = attrgetter("status.reason")
PLACES: dict[str, tuple[Callable[[str], Object], Callable[[Any], StateReason]]] = {
    "err": (lambda text: replace(a_task(), status=TaskStatus(message="failed", err=text)), OF_STATUS),
    "message": (lambda text: replace(a_task(), status=TaskStatus(message=text)), OF_STATUS),
    "wait": (lambda text: replace(a_task(), status=TaskStatus(message=f"preparing: {text}")), OF_STATUS),
    "stop": (lambda text: replace(a_task(), stop_why=text), attrgetter("stop_reason")),
    "update": (
        lambda text: replace(a_service(), update_status=UpdateStatus(message=text)),
        attrgetter("update_status.reason"),
    ),
    "node": (lambda text: replace(a_node(), status=NodeStatus(message=text)), OF_STATUS),
    "copy": (
        lambda text: ManagedVolume("v1", copies=(VolumeCopy(reason=text),)),
        lambda volume: volume.copies[0].origin,
    ),
}

SENTENCES = [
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


@pytest.mark.parametrize(("place", "reason"), SENTENCES, ids=lambda each: getattr(each, "code", each))
def test_a_sentence_gets_its_code_once(place: str, reason: StateReason) -> None:
    build, reason_of = PLACES[place]
    (update,) = store_reason_codes(Snapshot.of(build(str(reason))))
    derived = known_reason(reason_of(update.object))
    assert derived.code == reason.code
    assert all(value in ("", "0", reason.args[name]) for name, value in derived.args.items())
    assert not list(store_reason_codes(Snapshot.of(update.object)))


def test_a_wait_ends_with_an_error() -> None:
    status = TaskStatus(message="preparing: unpacking web:1: layer 3", err="the disk is full")
    assert not list(store_reason_codes(Snapshot.of(replace(a_task(), status=status))))
