"""Reasons are stored only once all managers can read them, bounded if an agent sent them, and hidden by argument."""

import pytest
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_service_spec, a_task
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.api.access.redaction import redact
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.core.dispatcher.reports import TEXT_MAX, Report, fold
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.formats import check_writable
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import NodeStatus, TaskStatus
from pyswarm.proto.model.reasons import ReasonCode, StateReason
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.users import UserRole

UNPACKING = ReasonCode.UNPACKING.of(image="web:1", layer=2)
SHOP = Scope(("shop",))


def stored_report(reason: StateReason) -> TaskStatus:
    snapshot = Snapshot.of(a_cluster(), a_task("t1", node="n1", state=TaskState.ASSIGNED))
    report = Report("n1", "t1", TaskStatus(TaskState.PREPARING, message="the text", reason=reason))
    (change,) = fold(snapshot, [report], now=1.0).changes
    check_writable([change], snapshot)
    assert change.object.status.message == "the text"
    return change.object.status


@pytest.mark.parametrize("reason", [UNPACKING, ReasonCode.WRITER.of(storage="volume a", owner="b", activity="uses it")])
def test_a_reported_reason_is_stored(reason: StateReason) -> None:
    assert stored_report(reason).reason == reason


@pytest.mark.parametrize(
    "reason",
    [
        StateReason("x" * 100_000),
        ReasonCode.NO_SUITABLE_NODE.of(refusals="only managers decide that"),
        StateReason("unpacking", {"image": "web:1"}),
        ReasonCode.UNPACKING.of(image="web:1", layer="9" * 1000),
    ],
    ids=["unknown", "not an agent's", "incomplete", "not a number"],
)
def test_an_invalid_reason_is_dropped_and_its_report_is_kept(reason: StateReason) -> None:
    assert stored_report(reason).reason is None


def test_reported_arguments_are_bounded() -> None:
    huge = StateReason("waiting-for-check", {"what": "w" * 10, "output": "o" * 100_000, "extra": "e" * 100_000})
    assert stored_report(huge).reason.args == {"what": "w" * 10, "output": "o" * (TEXT_MAX - 10)}


def test_the_scheduler_writes_a_refusal_once() -> None:
    service = a_service(spec=a_service_spec(constraints=("node.labels.disk==ssd",)))
    task = a_task("t1", service=service, state=TaskState.PENDING)
    others = (a_cluster(), a_node("n1"), service, a_revision(service))
    (change,) = schedule(Snapshot.of(*others, task), [task], now=1.0).changes
    refused = change.object
    assert (refused.status.reason and refused.status.reason.code) == ReasonCode.NO_SUITABLE_NODE
    assert not schedule(Snapshot.of(*others, a_node("n2"), refused), [refused], now=2.0).changes


def test_an_update_completes() -> None:
    world = World()
    world.create(a_service_spec())
    world.settle()
    world.update(a_service_spec(image="registry.lab:5000/web:2"))
    world.settle()
    status = world.service("web").update_status
    assert (status.message, status.reason and status.reason.code) == ("update completed", ReasonCode.UPDATE_PHASE)
    assert "update completed" in explain(world.snapshot, "web", []).facts


@pytest.mark.parametrize(("owner", "shown"), [("blog_db", "(hidden)"), ("shop_db", "shop_db")])
def test_another_stacks_name_is_hidden_in_any_wording(owner: str, shown: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReasonCode.WRITER, "sentence", "{storage} is taken: {owner} {activity}")
    reason = ReasonCode.WRITER.of(storage="volume data", owner=owner, activity="writes it")
    task = replace(a_task(), status=TaskStatus(TaskState.PENDING, err=str(reason), reason=reason))
    status = redact(task, UserRole.OPERATOR, SHOP).status
    assert (status.err, status.reason.args["owner"]) == (f"volume data is taken: {shown} writes it", shown)


@pytest.mark.parametrize("has_code", [True, False])
@pytest.mark.parametrize(
    "reason",
    [
        ReasonCode.WRITER.of(storage="volume data", owner="blog_db", activity="uses it"),
        ReasonCode.WRITER_DOWN.of(storage="volume data", owner="blog_db", node="n1"),
        ReasonCode.NO_SUITABLE_NODE.of(refusals="exclusive volume data in use by service blog_db on 1 node"),
        ReasonCode.NOT_REMOVED_WITH_DATA.of(status="heartbeat failure", kind="data of service", owner="blog_db"),
        ReasonCode.NOT_REMOVED_WITH_DATA.of(status="heartbeat failure", kind="cluster volume", owner="blog_db"),
    ],
    ids=lambda reason: reason.code,
)
def test_no_state_names_another_stack(reason: StateReason, has_code: bool) -> None:
    stored = reason if has_code else None
    task = replace(a_task(), status=TaskStatus(err=str(reason), reason=stored))
    node = replace(a_node(), status=NodeStatus(message=str(reason), reason=stored))
    for subject in (task, node):
        assert "blog_db" not in repr(redact(subject, UserRole.OPERATOR, SHOP))
