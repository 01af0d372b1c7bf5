"""`standby: sync`: what the managers permit, and when the standby takes over."""

import pytest
from lib.worlds.sync_world import SyncWorld, in_sync

from pyswarm.manager.features.volumes.cluster.requests import fail_over
from pyswarm.manager.features.volumes.cluster.standbys import REPLACE_AFTER_SECONDS
from pyswarm.manager.features.volumes.requests import back_up, move
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, VolumeOperation
from pyswarm.proto.v1.volume_jobs_pb2 import ArbitrationRequest as Request
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob

pytestmark = pytest.mark.long

KINDS = (Request.START_CONNECTED, Request.CONTINUE_ALONE, Request.RESTART_ALONE, Request.IN_SYNC)
DISK_ERROR = "its disk has failed"


def failovers(world: SyncWorld) -> list[VolumeOperation]:
    return [each for each in world.snapshot.all(VolumeOperation) if each.kind is OperationKind.FAILOVER]


def diverged_data(world: SyncWorld, node_id: str) -> list[list[int]]:
    return [world.on(node_id).copies[copy.id] for copy in world.volume().copies if copy.is_diverged]


def after_power_cut(*returning: str) -> SyncWorld:
    world = in_sync()
    for node_id in ("n1", "n2"):
        world.kill(node_id)
    for node_id in returning:
        world.boot(node_id)
    world.steps()
    return world


# -- arbitration


@pytest.mark.parametrize("kind", KINDS)
def test_only_the_primary_of_the_current_epoch_gets_a_permission(kind: int):
    world = in_sync()
    for node_id, epoch in (("n2", 1), ("n1", 0), ("n1", 2)):
        with pytest.raises(FailedPrecondition, match="is not the primary"):
            world.ask(node_id, kind, epoch=epoch)
    assert world.device.is_in_sync


def test_a_report_of_being_in_sync_counts_only_if_no_permission_was_given_since():
    world = in_sync()
    world.ask("n1", Request.CONTINUE_ALONE)
    counter = world.device.counter
    world.ask("n1", Request.CONTINUE_ALONE)
    with pytest.raises(FailedPrecondition, match="writes without its standby"):
        world.ask("n1", Request.IN_SYNC, counter=counter)
    assert not world.device.is_in_sync
    world.ask("n1", Request.IN_SYNC)
    assert world.device.is_in_sync


def test_a_restarted_primary_may_start_with_a_standby_that_was_in_sync_but_not_without_it():
    world = in_sync()
    with pytest.raises(FailedPrecondition, match="may have later writes"):
        world.ask("n1", Request.RESTART_ALONE)
    world.ask("n1", Request.START_CONNECTED)
    assert world.device.is_in_sync
    world.ask("n1", Request.CONTINUE_ALONE)
    world.ask("n1", Request.RESTART_ALONE)


# -- automatic failover


def test_the_standby_takes_the_whole_set_over_and_the_old_primary_becomes_the_standby():
    world = in_sync("wal")
    world.kill("n1")
    world.until(lambda: world.task_nodes() == ["n2"])
    assert (world.data(), world.volume("wal").node_id, world.cluster.epoch) == ([1], "n2", 2)
    assert [each.reason for each in failovers(world)] == ["automatic"]
    world.boot("n1")
    world.steps()
    assert (world.pair, world.device.is_in_sync, world.volume().copies, world.resyncs) == (("n2", "n1"), True, (), 2)


def test_a_failed_disk_of_one_volume_fails_its_set_over():
    world = in_sync("wal")
    world.fail_disk("n1", "wal").error = DISK_ERROR
    world.until(lambda: world.task_nodes() == ["n2"])
    assert world.data() == [1]


@pytest.mark.parametrize("loss", ["removed", "wiped"])
def test_the_standby_takes_over_from_a_node_that_was_removed_or_has_lost_its_files(loss: str):
    world = in_sync()
    world.pools["n1"].volumes.clear()
    world.devices["n1"].clear()
    if loss == "removed":
        world.kill("n1")
        world.remove_node("n1")
    world.until(lambda: world.task_nodes() == ["n2"] and world.device.is_in_sync)
    assert world.data() == [1]


@pytest.mark.parametrize("obstacle", ["behind", "set behind", "down", "restarted", "disk", "error", "unreported"])
def test_a_standby_that_may_lack_a_write_does_not_take_over(obstacle: str):
    world = in_sync("wal")
    if obstacle in ("behind", "set behind"):
        world.ask("n1", Request.CONTINUE_ALONE, name="pg" if obstacle == "behind" else "wal")
    elif obstacle in ("down", "restarted"):
        (world.kill if obstacle == "down" else world.boot)("n2")
    elif obstacle == "disk":
        world.fail_disk("n2", "wal")
    elif obstacle == "error":
        world.devices["n2"][world.device.id].error = "no space"
    else:
        world.without_reports.add("n2")
        world.elect()
    world.kill("n1")
    world.steps()
    world.steps(after_seconds=REPLACE_AFTER_SECONDS)
    assert (world.pair, failovers(world), world.task_nodes()) == (("n1", "n2"), [], [])
    assert "it does not fail over: its standby" in world.problems()
    assert not world.status().is_failover_lossless


def test_a_permission_that_arrives_before_the_commit_ends_the_failover():
    world = in_sync()
    world.kill("n1")
    world.until(lambda: failovers(world))
    world.ask("n1", Request.CONTINUE_ALONE)
    world.steps()
    assert ([each.phase for each in failovers(world)], world.pair) == ([OperationPhase.FAILED], ("n1", "n2"))


def test_a_failover_whose_standby_dies_returns_to_the_old_primary_when_that_is_back():
    world = in_sync()
    world.kill("n1")
    world.until(lambda: world.pair == ("n2", "n1"))
    world.kill("n2")
    world.steps()
    world.reconnect("n1")
    world.until(lambda: world.cluster.epoch == 3 and not world.volume().sealed_by and world.task_nodes())
    assert (world.data(), world.task_nodes()) == ([1], ["n1"])


def test_a_failover_to_a_standby_that_died_with_the_primary_is_reverted_so_that_a_user_can_decide():
    world = in_sync()
    world.kill("n1")
    world.until(lambda: world.pair == ("n2", "n1"))
    world.kill("n2")
    world.steps(after_seconds=60)
    world.without_reports.add("n2")
    world.boot("n2")
    world.steps()
    assert len(failovers(world)) == 1
    world.without_reports.clear()
    world.until(lambda: world.pair == ("n1", "n2") and "has restarted" in world.problems())
    assert world.perform(fail_over, pools=world.reports).phase is OperationPhase.SUCCEEDED
    assert world.data() == [1]


def test_a_failover_to_a_standby_that_has_only_just_restarted_is_to_be_tried_again():
    world = in_sync(failover="manual")
    world.kill("n1")
    world.steps()
    world.reports.device(world.volume(), "n2").Clear()
    with pytest.raises(FailedPrecondition, match="has not attached its disk yet"):
        world.start(fail_over, pools=world.reports)


def test_a_backup_does_not_delay_a_failover():
    world = in_sync(backup="offsite")
    world.steps()
    id = world.start(back_up, target="", is_live=False)
    world.kill("n1")
    world.step()
    assert (world.operation(id).phase, len(failovers(world))) == (OperationPhase.FAILED, 1)


@pytest.mark.parametrize("phase", [OperationPhase.FETCHING, OperationPhase.STOPPING, OperationPhase.SEALING])
def test_a_move_does_not_delay_a_failover(phase: OperationPhase):
    world = in_sync()
    id = world.start(move, to_node="n2")
    world.until(lambda: world.operation(id).phase is phase)
    world.kill("n1")
    killed_at = world.now
    world.until(lambda: world.task_nodes() == ["n2"])
    assert (world.data(), world.volume().sealed_by) == ([1], "")
    assert world.now - killed_at < 15


# -- manual failover


def test_with_manual_failover_the_roles_are_swapped_only_on_request():
    world = in_sync(failover="manual")
    device_id = world.device.id
    world.kill("n1")
    world.steps()
    assert ("failover: manual" in world.problems(), world.status().is_failover_lossless) == (True, True)
    world.perform(fail_over, pools=world.reports)
    assert (world.data(), world.pair, world.device.id, world.volume().copies) == ([1], ("n2", "n1"), device_id, ())


def test_a_failover_to_a_standby_that_has_restarted_keeps_the_data_of_the_old_primary():
    """The managers cannot know that the standby had left, or lost its disk, before the last write."""
    world = in_sync()
    world.data().append(2)
    world.kill("n1")
    world.boot("n2")
    world.steps()
    assert world.perform(fail_over, pools=world.reports).phase is OperationPhase.SUCCEEDED
    world.boot("n1")
    world.steps()
    assert (world.data(), world.task_nodes(), diverged_data(world, "n1")) == ([1], ["n2"], [[1, 2]])
    world.until(lambda: world.device.is_in_sync)


def test_a_failover_to_a_standby_that_is_behind_keeps_what_it_lacks():
    world = in_sync()
    world.kill("n2")
    world.steps()
    world.write(2)
    world.kill("n1")
    world.boot("n2")
    world.steps()
    world.perform(fail_over, pools=world.reports)
    world.boot("n1")
    world.steps()
    assert (world.data(), diverged_data(world, "n1")) == ([1], [[1, 2]])


def test_a_standby_that_was_catching_up_is_refused():
    world = in_sync()
    world.is_resync_slow = True
    world.ask("n1", Request.CONTINUE_ALONE)
    world.steps()
    world.kill("n1")
    with pytest.raises(FailedPrecondition, match="was still catching up"):
        world.start(fail_over, pools=world.reports)


def test_after_a_power_cut_the_pair_continues_by_itself():
    world = after_power_cut("n1", "n2")
    world.until(lambda: world.task_nodes())
    assert (world.data(), world.pair, world.device.is_in_sync) == ([1], ("n1", "n2"), True)


@pytest.mark.parametrize("standby", ["down", "wiped"])
def test_a_restarted_primary_without_its_standby_continues_only_on_request(standby: str):
    world = after_power_cut("n1")
    if standby == "wiped":
        world.devices["n2"].clear()
        world.boot("n2")
    world.steps(after_seconds=REPLACE_AFTER_SECONDS)
    assert (world.pair, world.device.is_in_sync, world.status().state) == (("n1", "n2"), True, "unavailable")
    assert "`pyswarm volume failover pg` continues on node n1" in world.problems()
    world.perform(fail_over, pools=world.reports)
    world.until(lambda: world.device.is_in_sync)
    world.boot("n2")
    world.steps()
    assert (world.data(), world.task_nodes()) == ([1], ["n1"])
    assert diverged_data(world, "n2") == ([[1]] if standby == "down" else [])


def test_a_restarted_primary_is_not_preferred_to_a_standby_that_has_yet_to_report():
    world = after_power_cut("n1")
    world.elect()
    world.steps()
    world.reconnect("n2")
    with pytest.raises(FailedPrecondition, match="has not reported"):
        world.start(fail_over, pools=world.reports)


# -- restored managers


def test_restored_managers_decide_nothing_until_both_nodes_have_reported():
    world = in_sync()
    world.kill("n2")
    world.restore_managers(world.snapshot)
    world.steps()
    world.steps(after_seconds=REPLACE_AFTER_SECONDS)
    assert (world.pair, world.device.is_in_sync) == (("n1", "n2"), False)
    assert "pyswarm node rm" in world.problems()
    for kind in KINDS:
        with pytest.raises(FailedPrecondition, match="cannot tell yet"):
            world.ask("n1", kind)
    world.boot("n2")
    world.until(lambda: world.device.is_in_sync)


def test_removing_the_standby_ends_the_wait_of_restored_managers():
    world = in_sync()
    world.kill("n2")
    world.restore_managers(world.snapshot)
    world.remove_node("n2")
    world.until(lambda: world.device.is_in_sync)
    assert world.pair == ("n1", "n3")


def test_after_a_failover_that_restored_managers_have_missed_the_real_primary_continues():
    world = in_sync()
    backup = world.snapshot
    world.kill("n1")
    world.until(lambda: world.task_nodes() == ["n2"])
    world.boot("n1")
    world.steps()
    world.data().append(2)  # as if the link had broken, with both nodes in epoch 2
    world.restore_managers(backup)
    world.steps()
    assert (world.status().state, failovers(world)) == ("conflict", [])
    assert "Run `pyswarm volume failover pg`" in world.problems()
    world.perform(fail_over, pools=world.reports)
    assert (world.data(), world.task_nodes(), world.cluster.conflict) == ([1, 2], ["n2"], "")


def test_restored_managers_refuse_a_failover_until_the_node_that_is_really_the_primary_has_reported():
    world = in_sync()
    backup = world.snapshot
    world.perform(move, to_node="n2")
    world.steps()
    world.without_reports.add("n2")
    world.steps()
    world.restore_managers(backup)
    world.until(lambda: world.cluster.conflict)
    with pytest.raises(FailedPrecondition, match="node n2 has not yet reported"):
        world.start(fail_over, pools=world.reports)


def test_restored_managers_do_not_revert_a_swap_that_may_have_been_completed():
    world = in_sync()
    world.start(move, to_node="n2")
    world.until(lambda: world.pair == ("n2", "n1"))
    backup = world.snapshot
    world.until(lambda: world.task_nodes() == ["n2"])
    world.kill("n2")
    world.restore_managers(backup)
    world.steps()
    assert world.pair == ("n2", "n1")
    assert VolumeJob.ACTIVATE not in [job.action for job in world.jobs["n1"]]
