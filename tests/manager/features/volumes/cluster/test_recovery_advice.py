"""After the loss of a cluster volume's node, every command advises the newest data first, and that advice works."""

import re
from collections.abc import Callable

import pytest
from lib.managers.features import FEATURES
from lib.worlds.pool_world import PoolWorld, database
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.features.volumes.cluster.requests import fail_over
from pyswarm.manager.features.volumes.requests import back_up, move
from pyswarm.manager.features.volumes.restore.request import restore
from pyswarm.manager.hidden_names import VOLUME_ERROR
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import OperationPhase
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob

pytestmark = pytest.mark.long


def written_on_n1(**options: str) -> PoolWorld:
    world = PoolWorld()
    world.create(database("pg", "wal", **options))
    world.until(lambda: world.running("db"))
    world.data().append(1)
    world.steps()
    assert world.volume().node_id == "n1"
    return world


def back_up_now(world: PoolWorld) -> None:
    world.perform(back_up, target="offsite", is_live=False)
    for volume in map(world.volume, ("pg", "wal")):  # the fake repository has no clock
        world.apply([Update(replace(volume, backups=(replace(volume.backups[-1], created_at=world.now),)))])
    world.steps()


def lose_destination_after_move(world: PoolWorld, node_id: str) -> None:
    """The write 2 is in no backup and no replica."""
    world.failing.add(VolumeJob.REPLICATE)
    world.data().append(2)
    world.perform(move, to_node=node_id)
    world.kill(node_id)
    world.steps()
    world.failing.clear()


def refusal(world: PoolWorld, request: Callable[..., Plan], **options: object) -> str:
    with pytest.raises(FailedPrecondition) as refused:
        world.start(request, **options)
    return refused.value.remedy


def all_advice(world: PoolWorld) -> list[str]:
    with pytest.raises(FailedPrecondition) as removal:
        remove_node(world.snapshot, world.volume().node_id, force=False, now=world.now)
    return [
        world.status().problems[0].remedy,
        " ".join(explain(world.snapshot, "db", (), features=FEATURES).remedies),
        refusal(world, move, to_node="n1"),
        removal.value.remedy,
    ]


def first_command(advice: str) -> str:
    return re.findall(r"`pyswarm ([^`]+)`", advice)[0]


def follow(world: PoolWorld, advice: list[str]) -> None:
    (command,) = set(map(first_command, advice))
    _, verb, name, *id = command.split()
    if verb == "failover":
        operation = world.perform(fail_over, name, pools=world.reports)
    else:
        operation = world.perform(restore, name, id="".join(id))
    assert operation.phase is OperationPhase.SUCCEEDED


@pytest.mark.parametrize(("standby", "destination"), [("off", "n2"), ("10s", "n2"), ("10s", "n3")])
def test_the_copy_of_a_move_comes_before_an_older_standby_and_backup(standby: str, destination: str):
    world = written_on_n1(standby=standby)
    back_up_now(world)
    lose_destination_after_move(world, destination)
    refusals = [refusal(world, fail_over, pools=world.reports), refusal(world, restore)]
    assert world.volume().copies[0].id in world.status().newer_than_standby
    follow(world, [*refusals, *all_advice(world)])
    world.until(lambda: world.running("db"))
    assert (world.volume().node_id, world.volume("wal").node_id, world.data()) == ("n1", "n1", [1, 2])


def test_the_copy_on_a_drained_node_can_be_restored_and_then_moves_on():
    world = written_on_n1()
    world.drain("n1")
    world.until(lambda: world.volume().node_id != "n1" and world.running("db"))
    world.steps()
    world.kill(world.volume().node_id)
    world.steps()
    follow(world, all_advice(world))
    world.until(lambda: world.running("db"))
    assert world.data() == [1]


def test_a_standby_that_has_caught_up_comes_before_the_copy_of_a_move():
    world = written_on_n1(standby="10s")
    world.perform(move, to_node="n3")
    world.data().append(2)
    world.steps()
    world.kill("n3")
    world.steps()
    assert not world.status().newer_than_standby
    follow(world, [refusal(world, restore, only=True), *all_advice(world)])
    assert world.data() == [1, 2]


def test_a_backup_comes_before_an_older_standby():
    world = written_on_n1(standby="1h")
    world.failing.add(VolumeJob.REPLICATE)
    world.data().append(2)
    back_up_now(world)
    world.kill("n1")
    world.steps()
    follow(world, [world.status().newer_than_standby, *all_advice(world)])
    assert world.data() == [1, 2]


def test_reports_of_a_standby_cause_no_further_writes():
    world = written_on_n1(standby="10s")
    world.steps()
    version = world.volume().version
    world.steps()
    assert world.volume().version == version


def test_a_move_whose_destination_dies_before_the_activation_is_cancelled_first():
    world = written_on_n1()
    back_up_now(world)
    id = world.start(move, to_node="n2")
    world.until(lambda: world.operation(id).phase is OperationPhase.ACTIVATING)
    world.kill("n2")
    world.steps()
    advice = [
        refusal(world, restore),
        refusal(world, fail_over, pools=world.reports),
        world.status().problems[0].remedy,
    ]
    assert set(map(first_command, advice)) == {"volume cancel pg"}


def test_no_restore_is_advised_without_a_backup():
    world = written_on_n1()
    world.kill("n1")
    world.steps()
    for advice in (*all_advice(world), refusal(world, fail_over, pools=world.reports)):
        assert advice.startswith("Bring node n1 back")
        assert "has no standby, backup or saved copy" in advice
        assert "volume restore" not in advice


@pytest.mark.parametrize("standby", ["10s", "off"])
def test_a_backup_on_the_dead_node_does_not_delay_the_recovery(standby: str):
    world = written_on_n1(standby=standby)
    back_up_now(world)
    id = world.start(back_up, target="offsite", is_live=False)
    world.kill("n1")
    world.step()
    follow(world, [world.status().problems[0].remedy])
    assert (world.operation(id).phase, world.data()) == (OperationPhase.FAILED, [1])


def rejoin(world: PoolWorld, old_id: str, new_id: str) -> None:
    """The machine of `old_id` joins again, and gets `new_id`."""
    old, new = world.snapshot.node(old_id), world.snapshot.node(new_id)
    assert old is not None
    assert new is not None
    world.kill(old_id)
    world.pools[new_id].volumes.update(world.pools[old_id].volumes)
    world.apply([Update(replace(new, description=old.description, created_at=world.clock.now() + 1))])
    world.steps()


def test_a_machine_that_joins_again_gets_its_volumes_back_once_its_former_entry_is_removed():
    world = written_on_n1()
    back_up_now(world)
    world.data().append(2)
    rejoin(world, "n1", "n3")
    assert set(map(first_command, all_advice(world))) == {"node rm --force n1"}
    assert not world.running("db")
    world.remove_node("n1")
    world.until(lambda: world.running("db"))
    assert (world.volume().node_id, world.data(), list(world.status().problems)) == ("n3", [1, 2], [])


def test_a_machine_with_an_earlier_copy_does_not_take_the_volume_of_a_removed_node():
    world = written_on_n1()
    world.perform(move, to_node="n2")
    (copy,) = world.volume().copies
    rejoin(world, "n1", "n3")
    world.kill("n2")
    for node_id in ("n1", "n2"):
        world.remove_node(node_id)
    world.steps()
    assert world.status().state == "lost"
    assert [(each.node_id, each.created_at) for each in world.volume().copies] == [("n3", copy.created_at)]
    follow(world, [world.status().problems[0].remedy])
    assert world.data() == [1]


def test_the_copy_on_a_machine_that_has_joined_again_is_reached_by_the_advice():
    world = written_on_n1()
    back_up_now(world)
    lose_destination_after_move(world, "n2")
    rejoin(world, "n1", "n3")
    assert set(map(first_command, all_advice(world))) == {"node rm --force n1"}
    world.remove_node("n1")
    world.steps()
    follow(world, [world.status().problems[0].remedy])
    world.until(lambda: world.running("db"))
    assert world.data() == [1, 2]


def test_why_hides_the_error_of_a_move_from_a_user_who_is_limited_to_stacks():
    world = PoolWorld()
    world.create(replace(database("pg", "wal"), name="shop_db", labels={STACK_LABEL: "shop"}))
    world.until(lambda: world.running("shop_db"))
    moved = world.perform(move, to_node="n2")
    world.apply([Update(replace(moved, phase=OperationPhase.FAILED, error="bank_ledger is busy"))])
    for rights, error in [
        (UNRESTRICTED, "bank_ledger is busy"),
        (Rights(UserRole.VIEWER, Scope(("shop",))), VOLUME_ERROR),
    ]:
        facts = explain(world.snapshot, "shop_db", (), rights, FEATURES).facts
        assert f"the last move of cluster volume pg failed: {error}" in facts


@pytest.mark.parametrize("is_primary_removed", [False, True])
def test_a_node_that_never_had_the_data_does_not_keep_the_latest_backup_from_being_restored(
    is_primary_removed: bool,
) -> None:
    world = written_on_n1(standby="10s", backup="offsite")
    back_up_now(world)
    world.steps(after_seconds=30)
    standby_id = world.cluster.standby_node_id
    assert world.cluster.replicated_at > world.volume().backups[-1].created_at

    for node_id in ("n1", standby_id):
        world.kill(node_id)
    world.set_state("n1", NodeState.UNKNOWN)  # as after a restore of the managers
    world.remove_node(standby_id)
    world.steps()
    world.set_state("n1", NodeState.DOWN)
    if is_primary_removed:
        world.remove_node("n1")
        world.steps()

    assert "volume failover" not in world.status().problems[0].remedy
    (survivor_id,) = {"n2", "n3"} - {standby_id}
    assert world.perform(restore, to_node=survivor_id).phase is OperationPhase.SUCCEEDED
    assert world.data() == [1]
