"""The commands for backups, restores and moves, against a scripted `Volumes` service on a real socket."""

import json
import os
import signal
from collections.abc import Iterator
from typing import Any
from unittest.mock import AsyncMock

import pytest
from lib.fakes.control import FakeControl, serving
from lib.managers.user_cluster import user_cluster
from lib.specs.builders import a_node, a_revision, a_service, a_task
from lib.volumes.backup_samples import SHOP_DATA
from lib.worlds.volume_world import LOCAL, mounting
from msgspec.structs import replace

from pyswarm.cli.api import blocking
from pyswarm.cli.client.control import ControlClient, ServiceRow
from pyswarm.cli.commands import confirmation
from pyswarm.cli.library.volumes import lost as lost_volumes
from pyswarm.cli.library.waits import volume_operations as volume_operation
from pyswarm.cli.view.volumes.managed_volumes import RestorePlan, VolumeReport
from pyswarm.cli.view.volumes.operations import restore_notice, retained_copy_lines
from pyswarm.manager.store.changes import Create
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NoLeader, SwarmError, SwarmWarning
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.states import NodeState, Persistence, TaskState
from pyswarm.proto.model.volumes import (
    Backup,
    BackupPolicy,
    BackupTarget,
    CopyState,
    ManagedVolume,
    OperationKind,
    OperationVolume,
    VolumeCopy,
    VolumeOperation,
)
from pyswarm.proto.model.volumes import OperationPhase as Phase
from pyswarm.proto.v1 import control_pb2_grpc, node_storage_pb2, node_storage_pb2_grpc, volumes_pb2_grpc
from pyswarm.proto.v1 import volumes_pb2 as pb
from pyswarm.proto.v1.control_pb2 import Explanation

OPERATION = VolumeOperation(
    "op1",
    phase=Phase.RUNNING,
    volumes=(OperationVolume("v1", "shop_data", backup_id="4f1c" * 16, old_copy_id="7c1e" * 6, size_bytes=3_000_000),),
    source_node_id="w1",
    destination_node_id="w2",
    target="offsite",
    pause_seconds=0.25,
    error="the disk is full",
    remedy="Free space on w2.",
)


class ScriptedVolumes(volumes_pb2_grpc.VolumesServicer):
    """Each poll gets the next of `script`: a phase, an error, or a signal for the command."""

    def __init__(self) -> None:
        self.volumes = [SHOP_DATA]
        self.unfinished: list[VolumeOperation] = []
        self.script: list[Phase | SwarmError | signal.Signals] = []
        self.requests: list[Any] = []
        self.operation = OPERATION
        self.set: list[str] = []

    async def ListManagedVolumes(self, request: Any, context: Any) -> Any:
        volumes = [volume for volume in self.volumes if request.name in ("", volume.name)]
        return pb.ListManagedVolumesResponse(
            volumes=[to_message(volume, pb.ManagedVolume) for volume in volumes],
            health=[pb.BackupHealth(state="ok", is_node_lost=volume.node_id == "gone") for volume in volumes],
            operations=[to_message(operation, pb.VolumeOperation) for operation in self.unfinished],
        )

    async def GetVolumeOperation(self, request: Any, context: Any) -> Any:
        step = self.script.pop(0) if self.script else Phase.SUCCEEDED
        if isinstance(step, SwarmError):
            raise step
        if isinstance(step, signal.Signals):
            self.script.append(Phase.STOPPING)
            os.kill(os.getpid(), step)
            step = Phase.STOPPING
        return to_message(replace(self.operation, phase=step), pb.VolumeOperation)

    async def BackupVolume(self, request: Any, context: Any) -> Any:
        return self._start(request, kind=OperationKind.BACKUP, is_live=request.is_live)

    async def MoveVolume(self, request: Any, context: Any) -> Any:
        return self._start(request, kind=OperationKind.MOVE, phase=Phase.STOPPING)

    async def PlanVolumeRestore(self, request: Any, context: Any) -> Any:
        name = request.volume.name
        if name == "mismatched":
            raise FailedPrecondition("the backups were not made together")
        others = [each for each in self.set if each != name and name in self.set]
        plan = pb.VolumeRestorePlan(unchanged=others if request.only else [], warnings=[f"{name} has one copy"])
        ids = {volume.name: volume.id for volume in self.volumes}
        for each in [name] if request.only else [name, *others]:
            plan.volumes.add(volume_id=ids[each], name=each, backup_id=request.id)
        return plan

    async def RestoreVolume(self, request: Any, context: Any) -> Any:
        if request.volume.name == "damaged":
            raise FailedPrecondition("the repository is damaged")
        return self._start(request, kind=OperationKind.RESTORE, phase=Phase.FETCHING)

    async def CancelVolumeOperation(self, request: Any, context: Any) -> Any:
        return self._start(request, kind=OperationKind.MOVE, phase=Phase.REVERTING)

    async def SetBackupPolicy(self, request: Any, context: Any) -> Any:
        self.requests.append(request)
        return pb.ManagedVolume()

    DiscardVolumeCopy = SetBackupPolicy

    def _start(self, request: Any, **fields: Any) -> Any:
        self.requests.append(request)
        self.operation = replace(OPERATION, **fields)
        return to_message(self.operation, pb.VolumeOperation)


class ScriptedNodes(node_storage_pb2_grpc.NodeStorageServicer):
    async def GetNodeStorage(self, request: Any, context: Any) -> Any:
        if request.node_id == "silent":
            raise FailedPrecondition("it is down")
        report = node_storage_pb2.NodeStorageReport()
        if request.node_id == "w1":
            report.kept_files.sets.add(id="f11e5f11e5f1", stack="shop", service="shop_web", paths=["a.db"], count=1)
        return report


@pytest.fixture
def node_control() -> FakeControl:
    """`volumes` serves it. The fixture `control` would take the socket for itself."""
    return FakeControl()


@pytest.fixture
def volumes(pyswarm: Any, node_control: FakeControl, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedVolumes]:
    monkeypatch.setattr(volume_operation, "POLL_SECONDS", 0.0)
    scripted, control = ScriptedVolumes(), node_control
    control.add(a_node("w1"), a_node("id-w2"), a_node("silent", state=NodeState.UNKNOWN))
    with serving(
        pyswarm.paths.manager_socket,
        lambda server: control_pb2_grpc.add_ControlServicer_to_server(control, server),
        lambda server: volumes_pb2_grpc.add_VolumesServicer_to_server(scripted, server),
        lambda server: node_storage_pb2_grpc.add_NodeStorageServicer_to_server(ScriptedNodes(), server),
    ):
        yield scripted


def test_a_backup_reports_its_id_size_and_pause_and_a_live_one_its_risk(pyswarm: Any, volumes: ScriptedVolumes):
    out = pyswarm.ok("volume", "backup", "shop_data")
    assert out == "Backed up shop_data to offsite as 4f1c4f1c4f1c: 3MB, tasks paused for 0.25s.\n"
    assert "may be corrupt" in pyswarm.run("volume", "backup", "--live", "shop_data").err
    assert pyswarm.ok("volume", "backup", "-d", "shop_data") == "op1\n"


def test_python_backs_up_and_restores_as_the_commands_do(
    pyswarm: Any, volumes: ScriptedVolumes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYSWARM_ROOT", str(pyswarm.paths.root))
    pyswarm.ok("volume", "backup", "--live", "shop_data")
    pyswarm.ok("volume", "restore", "--yes", "shop_data")
    of_commands, volumes.requests = volumes.requests, []

    with blocking.connect("default") as client:
        with pytest.warns(SwarmWarning, match="may be corrupt"):
            assert client.backup_volume("shop_data", live=True).phase is Phase.SUCCEEDED
        with pytest.warns(SwarmWarning, match="shop_data has one copy"):
            client.restore_volume("shop_data")
        with pytest.raises(InvalidArgument, match="new_name is empty"):
            client.restore_volume("shop_data", new_name="")
        assert volumes.requests == of_commands

        assert {backup.id for backup in client.volume_backups("shop_data")} == {each.id for each in SHOP_DATA.backups}
        with pytest.warns(SwarmWarning, match="saved files of node silent are missing"):
            assert {"files", "backup"} <= {item.kind for item in client.saved_data("shop")}

        volumes.script = [Phase.FAILED]
        with pytest.raises(SwarmError, match="the disk is full"):
            client.backup_volume("shop_data")


def test_a_move_is_followed_through_an_election_and_names_the_retained_copy(pyswarm: Any, volumes: ScriptedVolumes):
    volumes.script = [Phase.COPYING, NoLeader("no leader"), Phase.COPYING]
    result = pyswarm.run("volume", "move", "shop_data", "--to", "w2")
    assert (result.status, result.out) == (0, "Moved shop_data (3MB) to w2.\n")
    assert result.err.count("shop_data: copying from") == 1
    assert "pyswarm data rm 7c1e7c1e7c1e\n" in result.err


@pytest.mark.parametrize("desired", [TaskState.RUNNING, TaskState.SHUTDOWN], ids=["waiting", "stopping"])
def test_the_move_of_a_member_says_what_it_discards_and_what_it_waits_for(
    pyswarm: Any,
    node_control: FakeControl,
    volumes: ScriptedVolumes,
    monkeypatch: pytest.MonkeyPatch,
    desired: TaskState,
):
    monkeypatch.setattr(volume_operation, "STOP_REQUEST_SECONDS", 0)
    for name, source in (("shop_db", "shop_data"), ("shop_other", "shop_logs")):
        spec = replace(mounting(replace(LOCAL, source=source), name=name), persistence=Persistence.PERSISTENT)
        service = a_service(name, spec=spec)
        task = a_task(name, service=service, node="w1", state=TaskState.RUNNING, desired=desired)
        node_control.add(service, a_revision(service), replace(task, keeps_files=True))
    volumes.script = [Phase.STOPPING, Phase.STOPPING]

    error = pyswarm.run("volume", "move", "shop_data", "--to", "w2").err
    assert "which become saved files: shop_db\n" in error
    assert error.count("`pyswarm why shop_db` names") == (desired is TaskState.RUNNING)


@pytest.mark.parametrize(("node_id", "text"), [("gone", "no longer part of the cluster"), ("off", "returns with the")])
def test_previous_data_is_not_called_kept_on_a_node_that_is_lost(node_id: str, text: str):
    (copy,) = (each for each in SHOP_DATA.copies if each.id == OPERATION.volumes[0].old_copy_id)
    report = VolumeReport(replace(SHOP_DATA, copies=(replace(copy, node_id=node_id),)))
    (line,) = retained_copy_lines(OPERATION, report, {"off": a_node("off", state=NodeState.DOWN)})
    assert text in line
    assert "discard" not in line


@pytest.mark.parametrize(
    ("node_id", "details"),
    [("id-w2", "its node has yet to take it out of use"), ("gone", "its node was removed; `volume discard` drops it")],
)
def test_history_expects_nothing_of_a_removed_node(pyswarm: Any, volumes: ScriptedVolumes, node_id: str, details: str):
    volumes.volumes = [replace(SHOP_DATA, backups=(), copies=(VolumeCopy("c1", node_id, state=CopyState.RETIRING),))]
    assert pyswarm.ok("volume", "history", "--format", "{{.Details}}", "shop_data") == f"{details}\n"


def test_a_failed_operation_gives_its_cause_and_remedy(pyswarm: Any, volumes: ScriptedVolumes):
    volumes.script = [Phase.FAILED]
    error = pyswarm.fails("volume", "move", "shop_data", "--to", "w2")
    assert error.endswith("Error: the move of shop_data failed: the disk is full\nFree space on w2.\n")


def test_ctrl_c_says_that_the_operation_continues(pyswarm: Any, volumes: ScriptedVolumes):
    volumes.script = [signal.SIGINT]
    result = pyswarm.run("volume", "move", "shop_data", "--to", "w2")
    assert result.status == 130
    assert "continues in the background. To stop it: pyswarm volume cancel shop_data" in result.err


def test_cancel_waits_until_the_operation_is_reverted(pyswarm: Any, volumes: ScriptedVolumes):
    assert "no operation in progress" in pyswarm.fails("volume", "cancel", "shop_data")
    volumes.unfinished, volumes.script = [OPERATION], [Phase.FAILED]
    assert pyswarm.ok("volume", "cancel", "shop_data") == "Cancelled the move of shop_data.\n"
    volumes.unfinished = [replace(OPERATION, volumes=(OperationVolume("v1", "restored_as"),))]
    assert pyswarm.ok("volume", "cancel", "-d", "restored_as") == "op1\n"


@pytest.mark.long
def test_a_restore_needs_confirmation_unless_it_replaces_nothing(
    pyswarm: Any, volumes: ScriptedVolumes, monkeypatch: pytest.MonkeyPatch
):
    error = pyswarm.fails("volume", "restore", "shop_data", "4f1c")
    assert "replaces the data of volume shop_data on w1 with backup 4f1c4f1c4f1c" in error
    assert "kept as a saved copy" in error
    assert "Pass --yes" in error
    assert "The restored volume will be on w2." in pyswarm.fails("volume", "restore", "shop_data", "7c1e")
    assert "--as is empty" in pyswarm.fails("volume", "restore", "-y", "shop_data", "--as", "")
    assert "ID is empty" in pyswarm.fails("volume", "restore", "-y", "shop_data", "")
    pyswarm.ok("volume", "restore", "shop_data", "--as", "old")
    monkeypatch.setattr(confirmation, "has_terminal", lambda: True)
    assert pyswarm.run("volume", "restore", "shop_data", input="n\n").status != 0
    pyswarm.ok("volume", "restore", "shop_data", input="y\n")
    assert [(each.volume.node, each.new_name) for each in volumes.requests] == [("id-w1", "old"), ("id-w1", "")]


def test_a_restore_states_what_happens_to_the_rest_of_the_set_before_it_asks(pyswarm: Any, volumes: ScriptedVolumes):
    volumes.volumes.append(replace(SHOP_DATA, id="v2", name="shop_log"))
    volumes.set = ["shop_data", "shop_log"]
    assert "  shop_log, from backup 4f1c4f1c4f1c" in pyswarm.fails("volume", "restore", "shop_data", "4f1c")
    assert "Not restored: shop_log." in pyswarm.run("volume", "restore", "--only", "-y", "shop_data").err
    assert [each.only for each in volumes.requests] == [True]


@pytest.mark.long
def test_a_dry_run_of_a_restore_starts_nothing(pyswarm: Any, volumes: ScriptedVolumes):
    volumes.volumes.append(replace(SHOP_DATA, id="wiki", name="wiki", node_id="gone"))
    assert "replaces the data of volume shop_data" in pyswarm.ok("volume", "restore", "--dry-run", "-y", "shop_data")
    assert "wiki" in pyswarm.ok("volume", "restore", "--dry-run", "-y", "--all-lost")
    assert "replaces nothing" in pyswarm.fails("volume", "restore", "--dry-run", "--as", "old", "shop_data")
    assert volumes.requests == []


def test_wait_timeout_leaves_the_operation_running(pyswarm: Any, volumes: ScriptedVolumes):
    volumes.script = [Phase.COPYING] * 100_000
    error = pyswarm.fails("volume", "move", "--wait-timeout", "100ms", "shop_data", "--to", "w2")
    assert "To stop it: pyswarm volume cancel shop_data" in error
    assert "stopped waiting after 100ms" in error
    assert len(volumes.requests) == 1


def test_all_lost_continues_past_a_failure_and_names_volumes_without_a_target(pyswarm: Any, volumes: ScriptedVolumes):
    assert "Nothing to restore" in pyswarm.run("volume", "restore", "--all-lost").err
    lost = replace(SHOP_DATA, node_id="gone")
    volumes.volumes += [replace(lost, id=name, name=name) for name in ("damaged", "mismatched", "wiki", "wiki_log")]
    volumes.set = ["wiki", "wiki_log"]
    volumes.volumes.append(replace(lost, id="scratch", name="scratch", policy=BackupPolicy(), backups=()))
    error = pyswarm.fails("volume", "restore", "--all-lost", "--yes")
    assert "volume scratch of w1 has no backup target" in error
    assert "the repository is damaged" in error
    assert "Warning: wiki has one copy" in error
    assert "failed to restore 2 of 4 volumes: mismatched, damaged" in error
    assert "together with wiki_log of w1, from its latest backup" in error
    assert [each.volume.name for each in volumes.requests] == ["wiki"]


@pytest.mark.long
def test_all_lost_runs_several_restores_and_names_the_rest_when_interrupted(
    pyswarm: Any, volumes: ScriptedVolumes, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(lost_volumes, "PARALLEL_RESTORES", 2)
    volumes.volumes = [replace(SHOP_DATA, id=name, name=name, node_id="gone") for name in ("a", "b", "c")]
    volumes.script = [*[Phase.FETCHING] * 50, signal.SIGINT, *[Phase.FETCHING] * 1000]
    assert "Not started: c." in pyswarm.run("volume", "restore", "--all-lost", "--yes").err
    assert {each.volume.name for each in volumes.requests} == {"a", "b"}


def test_all_lost_names_what_keeps_services_from_starting(pyswarm: Any, monkeypatch: pytest.MonkeyPatch, volumes: Any):
    healths = {"db": ServiceHealth("down", message="no node", cause="no label"), "web": ServiceHealth("serving")}
    rows = [ServiceRow(a_service(name), 0, 1, health=health) for name, health in healths.items()]
    monkeypatch.setattr(ControlClient, "services", AsyncMock(return_value=rows))
    answers = [Explanation(remedies=["Label a node."]), NoLeader("no leader")]
    monkeypatch.setattr(ControlClient, "explain", AsyncMock(side_effect=answers))
    first, second = (pyswarm.run("volume", "restore", "--all-lost") for _ in answers)
    assert "service db: no node: no label\n  - Label a node.\nWarning: tasks still count as running" in first.err
    assert (second.status, "failed to check the services: no leader" in second.err) == (0, True)


def test_all_lost_does_not_skip_a_node_that_may_still_reconnect(
    pyswarm: Any, volumes: ScriptedVolumes, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(lost_volumes, "UNKNOWN_NODE_SECONDS_MAX", 0.0)
    volumes.volumes = [replace(SHOP_DATA, node_id="silent", node_name="w9")]
    error = pyswarm.fails("volume", "restore", "--all-lost", "--yes")
    assert "Waiting, because nodes with volumes have neither reconnected nor been declared down: w9" in error
    assert volumes.requests == []


def test_history_lists_backups_and_copies_of_one_nodes_volume(pyswarm: Any, volumes: ScriptedVolumes):
    volumes.volumes.append(replace(SHOP_DATA, node_id="id-w3", node_name="w3", copies=()))
    assert "Use --node with one of: w1 (id-w1), w3 (id-w3)" in pyswarm.fails("volume", "history", "shop_data")
    assert pyswarm.ok("volume", "history", "-q", "--node=w1", "shop_data") == "4f1c4f1c4f1c\n7c1e7c1e7c1e\n"
    row = json.loads(pyswarm.ok("volume", "history", "--format=json", "--node=w3", "shop_data"))
    assert (row["Type"], row["Location"], row["SizeBytes"]) == ("backup", "offsite", 3_000_000)
    assert "no record of backups or saved copies" in pyswarm.fails("volume", "history", "other")


def test_only_a_confirmed_copy_is_discarded(pyswarm: Any, volumes: ScriptedVolumes):
    assert "Pass --yes" in pyswarm.fails("volume", "discard", "shop_data", "7c")
    assert "is a backup" in pyswarm.fails("volume", "discard", "-y", "shop_data", "4f")
    assert "no saved copy" in pyswarm.fails("volume", "discard", "-y", "shop_data", "")
    pyswarm.ok("volume", "discard", "-y", "shop_data", "7c")
    assert [each.id for each in volumes.requests] == ["7c1e" * 6]


def test_saved_data_is_restored_and_deleted_by_its_id_alone(pyswarm: Any, volumes: ScriptedVolumes):
    listing = pyswarm.run("data", "ls", "-q", "shop")
    assert (listing.out, listing.status) == ("4f1c4f1c4f1c\n7c1e7c1e7c1e\nf11e5f11e5f1\n", 1)
    assert "lacks 1 of 3 nodes (silent)" in listing.err
    assert "copies a.db in shop_web" in pyswarm.ok("data", "restore", "--dry-run", "f11e")
    assert pyswarm.run("data", "ls", "-q", "wiki").out == ""

    assert "Pass --yes" in pyswarm.fails("data", "restore", "7c1e7c1e7c1e")
    assert "--as NEW_VOLUME" in pyswarm.fails("data", "restore", "-y", "7c1e7c1e7c1e", "folder")
    assert "Pass --yes" in pyswarm.fails("data", "rm", "7c1e7c1e7c1e")
    assert "is a backup" in pyswarm.fails("data", "rm", "-y", "7c1e7c1e7c1e", "4f1c4f1c4f1c")
    assert "is empty" in pyswarm.fails("data", "rm", "-y", "")
    assert "did not answer" in pyswarm.fails("data", "restore", "-y", "0000")
    assert volumes.requests == []

    pyswarm.ok("data", "restore", "-y", "7c1e7c1e7c1e")
    pyswarm.ok("data", "rm", "-y", "7c1e7c1e7c1e")
    assert [(each.volume.name, each.id) for each in volumes.requests] == [("shop_data", "7c1e" * 6)] * 2


def test_update_sends_only_what_was_given(pyswarm: Any, volumes: ScriptedVolumes):
    assert "nothing to update" in pyswarm.fails("volume", "update", "shop_data")
    assert "is empty" in pyswarm.fails("volume", "update", "--backup=", "shop_data")
    for flag in ("--backup=off", "--backup-keep=last=3", "--backup-live=false"):
        pyswarm.ok("volume", "update", flag, "shop_data")
    sent = [{field.name: value for field, value in each.ListFields()[1:]} for each in volumes.requests]
    assert sent == [{"target": ""}, {"keep": "last=3"}, {"is_live": False}]


@pytest.mark.long
def test_viewers_and_scoped_users_see_the_backups_that_real_managers_let_them_see(pyswarm: Any):
    with user_cluster() as cluster:
        pyswarm.paths = cluster.leader.paths
        wiki = replace(SHOP_DATA, id="v2", name="wiki_data", copies=())
        cluster.write(Create(SHOP_DATA), Create(wiki), Create(BackupTarget("offsite", is_paused=True)))
        viewer, scoped = (
            {"PYSWARM_CREDENTIALS": pyswarm.ok("user", "create", *words, "--role=viewer", "--credentials")}
            for words in (["vic"], ["sam", "--stack=shop"])
        )
        assert 'pyswarm_backup_target_paused{target="offsite"} 1.0' in pyswarm.ok("metrics", **viewer)
        for words in (["metrics"], ["volume", "ls", "--nodes"]):
            text = pyswarm.run(*words, **scoped).out
            assert ("shop_data" in text, "wiki_data" in text, "offsite" in text) == (True, False, False)
        assert "node removed" in text
        assert "PAUSED" in text
        assert "refused" not in pyswarm.ok("audit")
        assert "7c1e" in pyswarm.ok("volume", "history", "shop_data", **scoped)
        pyswarm.fails("volume", "discard", "-y", "shop_data", "7c1e", **viewer)
        pyswarm.ok("volume", "discard", "-y", "shop_data", "7c1e")
        pyswarm.ok("volume", "forget", "wiki_data")
        assert "no record of backups" in pyswarm.fails("volume", "history", "wiki_data")


@pytest.mark.parametrize(("backed_up_at", "is_named"), [(10.0, True), (30.0, False)])
def test_a_restore_of_the_latest_backup_names_a_newer_copy_on_another_node(backed_up_at: float, is_named: bool):
    """The managers do not know that a `local` volume has vanished until a task needs it."""
    copy = VolumeCopy(id="c1", node_id="n2", node_name="w2", state=CopyState.RETAINED, created_at=20.0)
    volume = ManagedVolume(id="v", name="pg", node_id="n1", backups=(Backup(created_at=backed_up_at),), copies=(copy,))
    notice = "\n".join(restore_notice(RestorePlan(((VolumeReport(volume), ""),), ()), to_node="", now=40.0))
    assert ("`pyswarm volume restore pg c1`" in notice) == is_named
