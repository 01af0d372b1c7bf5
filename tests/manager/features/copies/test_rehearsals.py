"""A copy's release waits for its data, and the leader removes a rehearsal without any client."""

import pytest
from lib.managers.features import create_service
from lib.worlds.copy_world import REHEARSAL, CopyWorld, copy_of_shop, service, volume

from pyswarm.manager.core.copies.rehearsal import LIFETIME_SECONDS
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.features.copies.lifecycle import REPORT_SECONDS
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.changes import Delete
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.model.objects import STACK_LABEL, Network
from pyswarm.proto.model.spec import Dependency, PortConfig, ReplicatedJob, RestartPolicy, SecretReference, SecretSpec
from pyswarm.proto.model.states import RestartCondition, StartCondition
from pyswarm.proto.model.volumes import ManagedVolume, VolumeOperation

SECRETS = [SecretSpec("shop_key", {STACK_LABEL: "shop"}, b"1")]


def project(*, migrate=1, web=1):
    step = {"job": ReplicatedJob(), "restart": RestartPolicy(RestartCondition.NONE)}
    return (
        service("shop", "db", volume("shop_data"), container={"secrets": (SecretReference(secret_name="shop_key"),)}),
        service("shop", "migrate", image=f"migrate:{migrate}", **step),
        service(
            "shop",
            "web",
            image=f"web:{web}",
            depends_on=(Dependency("shop_migrate", StartCondition.COMPLETED),),
            ports=(PortConfig(target_port=80, published_port=80),),
        ),
    )


@pytest.fixture
def world():
    world = CopyWorld()
    world.broken = {"web:bad"}
    world.up("shop", *project(), secrets=SECRETS)
    return world


def rehearse(world, **versions):
    world.up("shop", *project(**versions), secrets=SECRETS, copy=REHEARSAL)
    return world.snapshot.stack("shop-rehearsal").history[-1]


def images(world, stack):
    return sorted(each.spec.task_template.container_spec.image for each in world.snapshot.services_of_stack(stack))


def assert_is_gone(world):
    snapshot = world.snapshot
    names = [each.spec.name for each in (*snapshot.services(), *snapshot.secrets())]
    names += [each.spec.name for each in snapshot.all(Network) if not each.is_going]
    assert [name for name in names if "rehearsal" in name] == []
    assert (snapshot.stack("shop-rehearsal"), snapshot.count("copy")) == (None, 0)


def test_a_rehearsal_runs_the_coming_release_and_leaves_the_stack_alone(world):
    before = world.snapshot.services_of_stack("shop"), world.snapshot.stack("shop")
    assert rehearse(world, migrate=2, web=2).phase == "succeeded"

    assert images(world, "shop-rehearsal") == ["db:1", "migrate:2", "web:2"]
    assert (world.snapshot.services_of_stack("shop"), world.snapshot.stack("shop")) == before
    db = world.service("shop-rehearsal_db").spec.task_template
    assert (world.mounts("shop-rehearsal_db"), db.networks[0].aliases) == (["shop-rehearsal_data"], ("db", "shop_db"))
    assert db.container_spec.secrets[0].path == "/run/secrets/shop_key"
    assert world.service("shop-rehearsal_web").ports == ()


def test_a_first_release_is_rehearsed_without_data():
    world = CopyWorld()
    assert rehearse(world).phase == "succeeded"
    world.lead_for(int(REPORT_SECONDS) + 20)
    assert_is_gone(world)
    assert (world.snapshot.stack("shop"), world.deleted) == (None, ["shop-rehearsal_data"])


def test_a_step_that_the_release_would_not_run_again_is_left_out(world):
    assert rehearse(world, web=2).phase == "succeeded"
    assert images(world, "shop-rehearsal") == ["db:1", "web:2"]


@pytest.mark.parametrize(("web", "phase"), [(2, "succeeded"), ("bad", "failed")])
def test_the_leader_removes_a_rehearsal_with_its_volumes(world, web, phase):
    assert rehearse(world, web=web).phase == phase
    with pytest.raises(FailedPrecondition, match="is a rehearsal"):
        rehearse(world)

    world.lead_for(int(REPORT_SECONDS) + 20)
    assert_is_gone(world)
    assert world.deleted == ["shop-rehearsal_data"]
    assert rehearse(world).phase == "succeeded"


def test_a_rehearsal_that_hangs_is_removed_in_the_end(world):
    world.copy_error = None
    world.submit("shop", *project(web=2), secrets=SECRETS, copy=REHEARSAL)
    world.lead_for(2)
    world.run_for(LIFETIME_SECONDS)
    world.lead_for(2)
    assert world.snapshot.stack("shop-rehearsal") is None

    world.copy_error = "it was cancelled"
    world.lead_for(3)
    assert_is_gone(world)


def test_a_rehearsal_takes_no_name_whose_volumes_it_would_delete(world):
    world.up("shop-rehearsal", service("shop-rehearsal", "db", volume("shop-rehearsal_mine")))
    world.apply(remove_stack(world.snapshot, "shop-rehearsal")[0].changes)
    with pytest.raises(AlreadyExists, match="has volumes already"):
        rehearse(world)


def test_no_service_of_a_copy_starts_before_its_data_is_there(world):
    world.copy_error = None
    world.submit("pr", service("pr", "db", volume("pr_data")), copy=copy_of_shop())
    world.lead_for(10)
    assert world.snapshot.services_of_stack("pr") == []
    assert world.snapshot.stack("pr").history[-1].note == "for a copy of the data of stack shop"
    with pytest.raises(FailedPrecondition, match="no copy of the data"):
        create_service(world.snapshot, service("pr", "db", on=["none"]), new_id=world.new_id)

    world.copy_error = ""
    world.up("pr", service("pr", "db", volume("pr_data"), image="db:2"), copy=copy_of_shop())
    assert (images(world, "pr"), world.snapshot.count("operation")) == (["db:2"], 1)


def test_a_copy_that_fails_never_runs_on_a_part_of_the_data(world):
    world.copy_error = "the disk is full"
    world.up("pr", service("pr", "db", volume("pr_data")), copy=copy_of_shop())
    assert "could not be copied: the disk is full" in world.snapshot.stack("pr").history[-1].failure.reason
    with pytest.raises(FailedPrecondition, match="no copy of the data"):
        world.submit("pr", service("pr", "db", volume("pr_data")))


def test_removing_a_copy_ends_the_copying(world):
    world.copy_error = None
    world.submit("pr", service("pr", "db", volume("pr_data")), copy=copy_of_shop())
    world.lead_for(2)
    world.apply(remove_stack(world.snapshot, "pr")[0].changes)
    world.lead_for(3)
    assert [each.is_finished for each in world.snapshot.all(VolumeOperation)] == [True]
    assert world.snapshot.find(StackCopy, "pr").state == "failed"


def start_rehearsal(world, seconds):
    """Return the id of the node that has the data."""
    world.runs_jobs = True
    (task,) = world.running("shop_db")
    world.submit("shop", *project(migrate=2, web=2), secrets=SECRETS, copy=REHEARSAL)
    world.lead_for(seconds)
    return task.node_id


def assert_nothing_is_left(world):
    assert_is_gone(world)
    assert unfinished_operations(world.snapshot) == ()
    assert [each.copies for each in world.snapshot.all(ManagedVolume) if each.copies] == []
    assert images(world, "shop") == ["db:1", "migrate:1", "web:1"]


@pytest.mark.parametrize("seconds", range(6))
def test_a_new_leader_finishes_a_rehearsal_and_removes_it(world, seconds):
    start_rehearsal(world, seconds)
    world.elect()
    world.finish()
    assert world.snapshot.stack("shop-rehearsal").history[-1].phase == "succeeded"

    world.elect()
    world.lead_for(int(REPORT_SECONDS) + 20)
    assert_nothing_is_left(world)


@pytest.mark.parametrize("seconds", range(6))
def test_a_rehearsal_whose_node_is_lost_leaves_nothing_once_that_is_back(world, seconds):
    node_id = start_rehearsal(world, seconds)
    world.kill(node_id)
    world.lead_for(150)
    assert world.snapshot.stack("shop-rehearsal") is None

    world.boot(node_id)
    world.lead_for(30)
    assert_nothing_is_left(world)
    assert rehearse(world).phase == "succeeded"


@pytest.mark.parametrize("seconds", [1, 5])
def test_a_rehearsal_whose_node_is_removed_frees_its_name(world, seconds):
    node_id = start_rehearsal(world, seconds)
    world.kill(node_id)
    world.lead_for(150)
    world.apply([Delete("node", node_id)])
    world.lead_for(30)
    assert_is_gone(world)


@pytest.mark.parametrize(("down_seconds", "phase"), [(10, "succeeded"), (60, "failed")])
def test_a_copy_waits_a_while_for_its_node_and_never_starts_without_its_data(world, down_seconds, phase):
    world.runs_jobs = True
    (task,) = world.running("shop_db")
    world.submit("pr", service("pr", "db", volume("pr_data")), copy=copy_of_shop())
    world.lead_for(2)
    world.kill(task.node_id)
    world.lead_for(down_seconds)
    assert world.snapshot.services_of_stack("pr") == []

    world.boot(task.node_id)
    world.lead_for(90)
    status = world.snapshot.stack("pr").history[-1]
    assert (status.phase, images(world, "pr")) == (phase, ["db:1"] * (phase == "succeeded"))
    assert phase == "succeeded" or "is down" in status.failure.reason
