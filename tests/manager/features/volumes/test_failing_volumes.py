"""A volume that cannot be planned does not block the others, and loses neither its policy nor its record."""

from collections.abc import Callable
from typing import Any

import pytest
from lib.specs.builders import FakeClock, a_cluster, a_node, a_service
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.features.volumes import policies, schedule
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import BackupPolicy, BackupTarget, ManagedVolume, VolumeOperation

NOW = 1_800_000_000.0
POLICY = BackupPolicy("store", schedule="@daily")


@pytest.fixture
def failures() -> LoopFailures:
    return LoopFailures("volumes", FailureLog(FakeClock()))


def fail_for_bad(monkeypatch: pytest.MonkeyPatch, module: object, name: str) -> None:
    """Let a function raise if an object named "bad" is among its arguments."""
    original: Callable[..., Any] = getattr(module, name)

    def faulty(*arguments: Any, **options: Any) -> Any:
        if any("name='bad'" in repr(each) for each in arguments if not isinstance(each, Snapshot)):
            raise KeyError("bug")
        return original(*arguments, **options)

    monkeypatch.setattr(module, name, faulty)


def plan_backups(failures: LoopFailures, *objects: Any) -> Plan:
    common = (a_cluster(), a_node("n1"), BackupTarget("store"))
    snapshot = Snapshot.of(*common, *objects, version=1)
    return schedule.plan_schedule(snapshot, now=NOW, new_id=SYSTEM_ENTROPY.new_id, isolate=failures.isolate)


@pytest.mark.parametrize("function", ["next_backup_at", "new_operation"])
def test_the_other_volumes_of_the_node_are_backed_up(
    monkeypatch: pytest.MonkeyPatch, failures: LoopFailures, function: str
):
    monkeypatch.setattr(schedule, "node_refusal", lambda *_: None)
    fail_for_bad(monkeypatch, schedule, function)
    volume = ManagedVolume("", node_id="n1", node_name="n1", policy=POLICY, policy_since=1)
    volumes = (replace(volume, id=name, name=name) for name in ("bad", "good"))
    written = [getattr(change, "object", None) for change in plan_backups(failures, *volumes).changes]
    assert [part.name for each in written if isinstance(each, VolumeOperation) for part in each.volumes] == ["good"]
    assert [failure.work.id for failure in failures.recent()] == ["bad"]


def test_a_policy_stays_while_the_labels_of_a_service_cannot_be_read(
    monkeypatch: pytest.MonkeyPatch, failures: LoopFailures
):
    policy = replace(POLICY, is_from_labels=True)
    volume = ManagedVolume("v", name="data", node_id="n1", node_name="n1", policy=policy, policy_since=NOW)
    monkeypatch.setattr(schedule, "next_backup_at", lambda _: NOW + 1)
    assert plan_backups(failures, volume).changes, "without any labels, the record goes"
    monkeypatch.setattr(policies, "_labelling_services", lambda _: [a_service("bad")])
    fail_for_bad(monkeypatch, policies, "_labelled_uses")
    assert not plan_backups(failures, volume).changes
    assert [failure.work.id for failure in failures.recent()] == ["bad"]
