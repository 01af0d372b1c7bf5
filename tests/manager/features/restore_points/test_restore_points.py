"""A release takes a restore point, a rollback returns to it, and a failed conversion is undone by itself."""

import math

import pytest
from lib.managers.features import FEATURES
from lib.worlds.point_world import PointWorld
from lib.worlds.release_world import project, with_container
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import RESTORE_POINTS, TASK_FEATURES, VOLUME_JOBS
from pyswarm.common.rules.releases import data_advice
from pyswarm.common.specs.storage.restore_points import POINT_LABEL
from pyswarm.manager.api.access.checks import authorize, check_may_manage_copies
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.explain.stacks import explain_stack
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.core.ownership.volume_owners import record_owners
from pyswarm.manager.core.releases.hand_changes import with_hand_changes
from pyswarm.manager.core.releases.operator_requests import abort_release
from pyswarm.manager.core.releases.promotion import draft_promotion
from pyswarm.manager.core.releases.restore_points import predict_point
from pyswarm.manager.core.releases.submission import Author, submit
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.restore_points.new_volumes import start_copies
from pyswarm.manager.features.volumes.api.volumes import plan_restore, visible_operation
from pyswarm.manager.features.volumes.local.stack_volumes import forget_volume, remaining_data
from pyswarm.manager.features.volumes.operations import new_operation, operation_on, start_changes
from pyswarm.manager.features.volumes.requests import discard, move
from pyswarm.manager.features.volumes.sets import nodes_with_volume
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.formats import PREVIOUS_FORMAT
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, PermissionDenied
from pyswarm.proto.model.conditions import DISK_LOW, NodeCondition
from pyswarm.proto.model.releases import Release, ReleasePolicy, Rollout, Stack
from pyswarm.proto.model.spec import Mount, RestartPolicy
from pyswarm.proto.model.states import FailureAction, MountType, RestartCondition
from pyswarm.proto.model.users import Quota, User, UserRole, UserSpec
from pyswarm.proto.model.volumes import BackupPolicy, BackupTarget, ManagedVolume, OperationKind
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob
from pyswarm.proto.v1.volumes_pb2 import RestoreVolumeRequest

pytestmark = pytest.mark.long

DATA = "shop_data"
MOUNTS = (Mount(MountType.VOLUME, DATA, "/data"),)
OPERATOR = Rights(UserRole.OPERATOR, Scope(("shop",)))


def shop(*, labels=None, action=FailureAction.ROLLBACK, **versions):
    database, *others = project(**versions)
    database = with_container(database, mounts=MOUNTS)
    update_config = replace(database.update_config, failure_action=action)
    return [replace(database, labels={**database.labels, **(labels or {})}, update_config=update_config), *others]


@pytest.fixture
def world():
    world = PointWorld()
    world.broken = {"db:bad", "web:bad", "migrate:bad"}
    assert world.up(shop(db=1, migrate=1, web=1)).point is None
    world.write(DATA, "row")
    return world


def home(world):
    return next(iter(nodes_with_volume(world.snapshot, DATA)))


def migrate(world, version=2, web=None):
    status = world.up(shop(db=1, migrate=version, web=web or version))
    world.write(DATA, f"migrated to {version}")
    return status


def roll_back(world, to=0):
    world.submit_data_rollback(to)
    return world.finish()


def running_images(world):
    return sorted(world._image(task) for s in world.snapshot.services() for task in world.running(s.spec.name))


@pytest.mark.parametrize(("versions", "has_point"), [((2, 1, 1), True), ((1, 2, 1), True), ((1, 1, 2), False)])
def test_only_a_new_image_on_data_or_a_changed_step_takes_a_point(world, versions, has_point):
    status = world.up(shop(**dict(zip(("db", "migrate", "web"), versions, strict=True))))
    world.lead_for(3)
    assert (status.phase, status.point is not None) == ("succeeded", has_point)
    assert list(world.copies.values()) == [("db:1", "row")] * has_point


@pytest.mark.parametrize("has_failed_rollback", [False, True])
def test_a_migration_gets_a_point_although_a_release_that_never_began_had_it_too(world, has_failed_rollback):
    migrate(world)
    db, step, web = shop(db=1, migrate=2, web=2)
    step = with_container(step, env=("DROP=1",))
    world.submit([db, step, web])
    if has_failed_rollback:
        world.failing.add(VolumeJob.FETCH)
        roll_back(world)
    point = world.up([db, step, with_container(web, image="web:3")]).point
    assert point is not None
    assert (point.release, len(point.covered)) == (2, 1)


def test_an_older_migration_that_runs_again_after_a_rollback_gets_a_point(world):
    migrate(world)
    world.roll_back()
    assert world.up(shop(db=1, migrate=1, web=1)).point is not None


def test_a_plan_promises_no_point_while_an_older_manager_remains(world):
    specs = tuple(shop(db=2, migrate=1, web=1))
    deploy = Release("", stack="shop", services=specs), Rollout(services=tuple(spec.name for spec in specs))
    assert predict_point(world.snapshot, *deploy) is not None
    world.apply([Update(replace(world.snapshot.cluster, format=PREVIOUS_FORMAT))])
    assert predict_point(world.snapshot, *deploy) is None


def start_default_backup(world):
    """It never ends, and begins again whenever the volume is idle."""
    world.hung.add(VolumeJob.BACKUP)
    world.apply([Create(BackupTarget("offsite"))])

    def start_when_idle():
        if operation_on(world.snapshot, DATA, home(world)) is None:
            policy = BackupPolicy(target="offsite", is_default=True)
            record = replace(record_for(world.snapshot, DATA, home(world)), policy=policy)
            backup = new_operation(OperationKind.BACKUP, world.new_id(), [record], now=world.clock.now())
            world.apply(start_changes(world.snapshot, replace(backup, target="offsite"), [record]))

    world.before_decisions = start_when_idle
    world.lead_for(2)
    assert [operation.kind for operation in unfinished_operations(world.snapshot)] == [OperationKind.BACKUP]


def test_a_default_backup_gives_way_to_a_point_and_to_a_rollback(world):
    start_default_backup(world)
    assert migrate(world).point.covered
    assert (roll_back(world).phase, world.data[DATA]) == ("succeeded", ("db:1", "row", "db:1"))


def test_a_default_backup_gives_way_to_the_undo_of_a_conversion(world):
    start_default_backup(world)
    world.up(shop(db="bad", migrate=1, web=1))
    assert world.data[DATA] == ("db:1", "row", "db:1")


def test_a_service_that_was_created_by_hand_runs_again_after_a_rollback_with_data(world):
    world.create(*project(admin=1))
    migrate(world)
    roll_back(world)
    assert running_images(world) == ["admin:1", "db:1", "web:1"]


def test_a_job_that_is_still_retrying_does_not_run_on_the_restored_data(world):
    world.describe(home(world), features=(*TASK_FEATURES, VOLUME_JOBS, RESTORE_POINTS))
    (job,) = project(migrate="bad")
    template = replace(job.task_template, restart_policy=RestartPolicy(RestartCondition.ON_FAILURE))
    job = with_container(replace(job, name="shop_fix", task_template=template), mounts=MOUNTS)
    assert world.up([*shop(db=1, migrate=1, web=1), job], policy="", timeout_seconds=9.0).point.covered
    assert "migrate:bad" in world.data[DATA]

    world.submit_data_rollback()
    for _ in range(60):  # the rollback's stage is late, as it is while another node restores
        world.run_for(1)
    world.finish()
    assert world.data[DATA] == ("db:1", "row", "db:1")


def test_a_rollback_with_data_goes_back_past_a_superseded_release(world):
    world.workers, world.crash_after["db:2"] = {"db:2"}, 45
    world.submit(shop(db=2, migrate=1, web=1))
    world.lead_for(15)
    assert world.up(shop(db="bad", migrate=1, web=1)).phase == "failed"
    assert roll_back(world).action == "rollback to 1 with data"
    assert (world.data[DATA], running_images(world)) == (("db:1", "row", "db:1"), ["db:1", "web:1"])


def test_a_rollback_with_data_sets_the_later_writes_aside(world):
    migrate(world)
    status = roll_back(world)
    assert (status.phase, status.action) == ("succeeded", "rollback to 1 with data")
    assert world.data[DATA] == ("db:1", "row", "db:1")
    assert running_images(world) == ["db:1", "web:1"]

    world.clock.advance(365 * 86400)
    world.lead_for(3)
    ((copy_id, writes),) = world.copies.items()
    assert (writes, copy_id in status.data_notes[0]) == (("db:1", "row", "migrated to 2"), True)


def test_a_migration_that_was_taken_back_runs_again_with_the_next_deploy(world):
    migrate(world)
    roll_back(world)
    assert world.snapshot.service_by_name("shop_migrate") is None
    assert "shop_migrate" in migrate(world).completed_services


def test_a_migration_that_was_taken_back_runs_again_with_the_next_promotion(world):
    migrate(world)
    roll_back(world)

    specs = tuple(replace(spec, name=spec.name.replace("shop", "staging")) for spec in shop(db=1, migrate=3, web=3))
    source = Release("staging/1", stack="staging", number=1, services=specs)
    world.apply([Create(Stack("staging", history=world.stack.history[:1], current=1)), Create(source)])
    context = Context(world.snapshot, now=world.clock.now(), new_id=world.new_id, hooks=FEATURES)
    draft = draft_promotion(context, "shop", source, reverts_hand_changes=False)
    world.apply(submit(context, draft, Author("root")).plan.changes)

    status = world.finish()
    assert (status.phase, status.completed_services) == ("succeeded", ("shop_migrate",))
    assert world.service("shop_migrate").spec.task_template.container_spec.image == "migrate:3"


def test_a_migration_that_breaks_both_versions_is_answered_with_the_rollback_that_works(world):
    world.broken |= {"web:1"}
    assert migrate(world, web="bad").phase == "failed"

    remedies = " ".join(explain_stack(world.snapshot, world.stack, now=world.clock.now()).remedies)
    assert ("rollback --with-data shop" in remedies, "rollback shop" in remedies) == (True, False)
    with pytest.raises(FailedPrecondition, match="nothing to roll back to") as refusal:
        world.roll_back()
    assert "rollback --with-data shop" in refusal.value.remedy


def test_the_data_of_a_failed_migration_comes_back_although_its_release_was_undone(world):
    status = migrate(world, "bad", web=2)
    assert (status.phase, "rollback --with-data shop" in data_advice("shop", status)) == ("undone", True)
    assert roll_back(world).phase == "succeeded"
    assert (world.data[DATA], running_images(world)) == (("db:1", "row", "db:1"), ["db:1", "web:1"])


@pytest.mark.parametrize(("last_version", "to"), [("bad", 0), ("bad", 1), (2, 0)])
def test_a_rollback_with_data_goes_back_past_all_failed_attempts(world, last_version, to):
    migrate(world, "bad", web=2)
    assert migrate(world, last_version, web=2).point.covered
    assert (roll_back(world, to).phase, world.data[DATA]) == ("succeeded", ("db:1", "row", "db:1"))


def test_retries_do_not_displace_the_point_before_the_first_failed_attempt(world):
    migrate(world)
    for _ in range(5):
        migrate(world, "bad", web=3)
    roll_back(world)
    assert world.data[DATA] == ("db:1", "row", "migrated to 2", "db:1")


def test_a_failed_conversion_that_was_restored_costs_a_later_rollback_no_writes(world):
    world.up(shop(db="bad", migrate=1, web=1))
    world.write(DATA, "later row")
    migrate(world)
    roll_back(world)
    assert "later row" in world.data[DATA]


def test_a_plain_rollback_does_not_return_to_a_release_that_was_taken_back_with_its_data(world):
    world.up(shop(db=1, migrate=1, web=0))
    migrate(world)
    roll_back(world)
    assert world.roll_back().action == "rollback to 1"


def test_up_with_the_old_file_during_a_conversion_restores_the_data_first(world):
    world.workers = {"db:2"}
    world.submit(shop(db=2, migrate=1, web=1))
    world.lead_for(15)
    assert "db:2" in world.data[DATA]
    assert (world.up(shop(db=1, migrate=1, web=1)).phase, world.data[DATA]) == ("succeeded", ("db:1", "row", "db:1"))
    assert unfinished_operations(world.snapshot) == ()


@pytest.mark.parametrize("is_after_switch", [False, True])
def test_a_rollback_with_data_whose_user_loses_the_right_leaves_no_service_stopped(world, is_after_switch):
    def refuse(*_):
        if world.stack.is_switching_data or not is_after_switch:
            raise PermissionDenied("the user who submitted the release was removed")

    migrate(world)
    world.authorize = refuse
    outcome = roll_back(world).phase, running_images(world), "migrated to 2" in world.data[DATA]
    world.lead_for(3)
    assert outcome == (
        ("succeeded", ["db:1", "web:1"], False) if is_after_switch else ("undone", ["db:1", "web:2"], True)
    )
    assert unfinished_operations(world.snapshot) == ()


def down(world):
    world.apply(record_owners(world.snapshot, world.snapshot.services()).changes)
    plan, _ = remove_stack(world.snapshot, "shop")
    authorize(OPERATOR, world.snapshot, plan.changes)
    world.apply(plan.changes)
    world.run_for(30)


def remove_one_by_one(world):
    world.apply(record_owners(world.snapshot, world.snapshot.services()).changes)
    for service in sorted(world.snapshot.services(), key=lambda service: service.spec.name):
        plan = with_hand_changes(world.snapshot, remove_service(world.snapshot, service.id), user="alice", now=0.0)
        authorize(OPERATOR, world.snapshot, plan.changes)
        world.apply(plan.changes)
    world.run_for(30)


@pytest.mark.parametrize(("versions", "has_point"), [((2, 1, 1), True), ((1, 2, 1), True), ((1, 1, 2), False)])
@pytest.mark.parametrize("remove", [down, remove_one_by_one])
def test_a_new_image_after_down_takes_a_point_of_the_volumes_that_stayed(world, remove, versions, has_point):
    remove(world)
    status = world.up(shop(**dict(zip(("db", "migrate", "web"), versions, strict=True))))
    assert (status.phase, list(world.copies.values())) == ("succeeded", [("db:1", "row")] * has_point)


def test_a_point_from_after_down_has_no_release_and_is_restored_by_volume(world):
    down(world)
    point = world.up(shop(db=2, migrate=1, web=1)).point
    with pytest.raises(FailedPrecondition, match="no release ran") as caught:
        world.submit_data_rollback()
    assert f"pyswarm volume restore {DATA} {point.covered[0].copy_id}" in caught.value.remedy
    restore_as(world, OPERATOR, point.covered[0].copy_id)
    assert world.data[DATA][:2] == ("db:1", "row")


def restore_as(world, rights, copy_id):
    request = RestoreVolumeRequest(volume={"name": DATA}, id=copy_id[:12])
    _, plan = plan_restore(world.snapshot, rights, request, now=world.clock.now(), new_id=world.new_id)
    world.apply(plan.changes)
    (operation,) = unfinished_operations(world.snapshot)
    visible_operation(world.snapshot, rights, operation.id)
    world.lead_for(15)


def discard_as(world, rights, copy_id):
    check_may_manage_copies(rights, world.snapshot, DATA, copy_id)
    plan = discard(world.snapshot, record_for(world.snapshot, DATA, home(world)), copy_id)
    authorize(rights, world.snapshot, plan.changes)
    world.apply(plan.changes)
    world.lead_for(3)


def set_aside(world):
    world.apply(record_owners(world.snapshot, world.snapshot.services()).changes)
    migrate(world)
    roll_back(world)
    return next(id for id, writes in world.copies.items() if "migrated to 2" in writes)


def test_an_operator_restores_and_deletes_what_a_rollback_has_set_aside(world):
    copy_id = set_aside(world)
    restore_as(world, OPERATOR, copy_id)
    assert "migrated to 2" in world.data[DATA]
    discard_as(world, OPERATOR, copy_id)
    assert copy_id not in world.copies


@pytest.mark.parametrize("act", [restore_as, discard_as])
@pytest.mark.parametrize(
    "cause", ["viewer", "viewer after down", "stranger", "elevated service", "shared volume", "other copy"]
)
def test_nobody_else_handles_that_data_and_an_operator_no_other(world, act, cause):
    copy_id, rights = set_aside(world), OPERATOR
    if cause == "viewer after down":
        down(world)
    if cause.startswith("viewer"):
        rights = replace(OPERATOR, role=UserRole.VIEWER)
    if cause == "stranger":
        rights = replace(OPERATOR, scope=Scope(("bank",)))
    if cause == "elevated service":
        world.create(with_container(*project(admin=1), mounts=(Mount(MountType.BIND, "/", "/host"),)))
    if cause == "shared volume":
        world.create(with_container(replace(*project(admin=1), name="other", labels={}), mounts=MOUNTS))
        world.run_for(10)
    if cause == "other copy":
        record = record_for(world.snapshot, DATA, home(world))
        world.apply([Update(replace(record, copies=tuple(replace(c, origin=None) for c in record.copies)))])

    with pytest.raises(PermissionDenied):
        act(world, rights, copy_id)
    plan = discard(world.snapshot, record_for(world.snapshot, DATA, home(world)), copy_id)
    with pytest.raises(PermissionDenied):
        authorize(rights, world.snapshot, plan.changes)


def test_an_earlier_release_gets_its_own_data_or_none(world):
    migrate(world, 2)
    migrate(world, 3)
    roll_back(world, to=1)
    assert world.data[DATA] == ("db:1", "row", "db:1")

    world.clock.advance(8 * 86400)
    world.lead_for(3)
    with pytest.raises(FailedPrecondition, match="has expired"):
        world.submit_data_rollback(2)


def test_the_old_version_never_starts_on_what_a_failed_conversion_has_left(world):
    status = world.up(shop(db="bad", migrate=1, web=1))
    assert (status.phase, "was restored" in data_advice("shop", status)) == ("undone", True)
    assert world.data[DATA] == ("db:1", "row", "db:1")
    assert all(writes[-1] == "db:bad" for writes in world.copies.values() if "db:bad" in writes)

    world.clock.advance(8 * 86400)
    world.lead_for(3)
    assert (world.copies, [v for v in world.snapshot.all(ManagedVolume) if v.copies]) == ({}, [])


def test_a_version_without_a_health_check_that_converts_for_long_and_then_crashes_is_undone(world):
    world.workers, world.crash_after["db:2"] = {"db:2"}, 45
    assert (world.up(shop(db=2, migrate=1, web=1)).phase, world.data[DATA]) == ("undone", ("db:1", "row", "db:1"))


def test_a_conversion_is_also_undone_if_the_service_rolls_back_by_itself(world):
    world.up(shop(db="bad", migrate=1, web=1), policy="")
    world.run_for(60)
    assert (world.data[DATA], "db:1" in running_images(world)) == (("db:1", "row", "db:1"), True)


@pytest.mark.parametrize("policy", [ReleasePolicy.UNDO.value, ReleasePolicy.PAUSE.value])
@pytest.mark.parametrize("ending", ["at once", "after a while", "by an abort", "by an abort before any report"])
def test_a_conversion_is_undone_although_it_ends_before_its_node_reports_the_copy(world, ending, policy):
    world.sync_seconds, world.workers = 40, {"db:2"}
    if ending == "at once":
        world.broken.add("db:2")
    elif ending == "after a while":
        world.crash_after["db:2"] = 2
    else:
        (world.unwell if ending == "by an abort" else world.unreported).add("db:2")

    world.submit(shop(db=2, migrate=1, web=1), policy=policy)
    world.lead_for(10)
    if "abort" in ending:
        world.apply(abort_release(world.snapshot, "shop", 0, user="root")[0].changes)
    world.lead_for(5)
    world.unreported.clear()
    world.lead_for(90)
    assert (world.data[DATA], running_images(world)) == (("db:1", "row", "db:1"), ["db:1", "web:1"])


def test_the_old_version_returns_if_the_copy_is_never_reported(world):
    world.sync_seconds = math.inf
    status = world.up(shop(db="bad", migrate=1, web=1))
    assert (status.phase, unfinished_operations(world.snapshot)) == ("undone", ())
    assert "rollback --with-data shop" in data_advice("shop", status)


def test_the_old_version_awaits_no_copy_if_the_new_one_has_never_run(world):
    world.unstartable = {"db:2"}
    world.submit(shop(db=2, migrate=1, web=1))
    world.lead_for(20)
    assert (world.data[DATA], running_images(world)) == (("db:1", "row", "db:1"), ["db:1", "web:1"])


def test_the_old_version_awaits_no_copy_if_the_new_one_has_served(world):
    world.sync_seconds, world.crash_after["db:2"] = 40, 2
    world.submit(shop(db=2, migrate=1, web=1))
    world.lead_for(20)
    assert (world.data[DATA], running_images(world)) == (("db:1", "row", "db:2", "db:1"), ["db:1", "web:1"])


def test_a_write_between_the_point_and_the_stop_of_the_old_version_survives_the_undo(world):
    world.pull_seconds["db:bad"] = 20
    world.submit(shop(db="bad", migrate=1, web=1))
    world.lead_for(10)
    world.write(DATA, "late row")
    world.finish()
    assert world.data[DATA] == ("db:1", "row", "late row", "db:1")


@pytest.mark.parametrize("cause", ["it has served", "it never listened", "it was reached unseen"])
def test_data_that_a_client_may_have_written_is_not_restored_unasked(world, cause):
    if cause == "it never listened":
        world.workers = {"db:0", "db:2"}
        world.up(shop(db=0, migrate=1, web=1))
    if cause == "it was reached unseen":
        world.workers = world.reached_unseen = {"db:2"}
    world.crash_after["db:2"] = 2
    status = world.up(shop(db=2, migrate=1, web=1))
    assert (status.phase, "db:2" in world.data[DATA]) == ("undone", True)
    assert "rollback --with-data shop" in data_advice("shop", status)


def fail_to_restore(world, **request):
    world.failing.add(VolumeJob.FETCH)
    status = world.up(shop(db="bad", migrate=1, web=1), **request)
    world.lead_for(60)
    world.failing.clear()
    return status


@pytest.mark.parametrize("policy", [ReleasePolicy.UNDO.value, ReleasePolicy.PAUSE.value])
def test_the_old_version_stays_stopped_if_its_data_cannot_be_restored(world, policy):
    status = fail_to_restore(world, policy=policy)
    assert (status.phase, world.data[DATA][-1], running_images(world)) == ("failed", "db:bad", ["web:1"])
    explanation = explain_stack(world.snapshot, world.stack, now=world.clock.now())
    for text in (status.note, " ".join(explanation.remedies)):
        assert all(part in text for part in ("shop_db stays stopped", "no space left", "rollback --with-data shop"))

    assert roll_back(world).phase == "succeeded"
    assert (world.data[DATA], running_images(world)) == (("db:1", "row", "db:1"), ["db:1", "web:1"])


def test_a_second_failed_version_does_not_bring_the_old_one_onto_data_that_was_not_restored(world):
    fail_to_restore(world)
    world.broken.add("db:3")
    assert world.up(shop(db=3, migrate=1, web=1)).phase == "failed"
    world.lead_for(60)
    assert world.data[DATA].count("db:1") == 1


def test_a_corrected_version_starts_on_data_that_was_not_restored(world):
    fail_to_restore(world)
    assert (world.up(shop(db=3, migrate=1, web=1)).phase, running_images(world)) == ("succeeded", ["db:3", "web:1"])


def test_a_missing_image_leaves_the_old_version_running_and_no_operation_behind(world):
    world.missing = {"db:2"}
    (task,) = world.running("shop_db")
    assert world.up(shop(db=2, migrate=1, web=1)).phase == "undone"
    world.lead_for(1)
    assert ([each.id for each in world.running("shop_db")], unfinished_operations(world.snapshot)) == ([task.id], ())


@pytest.mark.parametrize(
    ("obstacle", "omission"),
    [
        (lambda world: world.describe(home(world), features=(VOLUME_JOBS,)), "has yet to be upgraded"),
        (lambda world: world.describe(home(world), runtime="docker"), "uses Docker Engine"),
        (lambda world: world.failing.add(VolumeJob.POINT), "no space left"),
        (lambda world: world.hung.add(VolumeJob.POINT), "had not copied it after 20 s"),
    ],
)
def test_a_node_that_cannot_take_a_point_does_not_fail_the_release(world, obstacle, omission):
    obstacle(world)
    status = world.up(shop(db=1, migrate=2, web=2), timeout_seconds=60.0)
    world.lead_for(3)
    assert (status.phase, omission in status.point.volumes[0].omission) == ("succeeded", True)
    assert (world.copies, unfinished_operations(world.snapshot)) == ({}, ())
    with pytest.raises(FailedPrecondition, match="covers no volume"):
        world.submit_data_rollback()


@pytest.mark.parametrize(("value", "limit_bytes", "copies"), [("off", 0, 0), ("50g", 50 << 30, 1)])
def test_a_label_counts_for_the_release_that_brings_it(world, value, limit_bytes, copies):
    (volume,) = world.up(shop(db=1, migrate=2, web=2, labels={POINT_LABEL: value})).point.volumes
    assert (volume.limit_bytes, len(world.copies)) == (limit_bytes, copies)


def test_a_restore_that_fails_to_fetch_stops_and_changes_nothing(world):
    migrate(world)
    tasks = world.running("shop_db"), world.running("shop_web")
    world.failing.add(VolumeJob.FETCH)
    status = roll_back(world)
    assert (status.phase, status.failure.remedy, world.stack.current) == ("undone", "No volume was changed.", 2)
    assert (world.running("shop_db"), world.running("shop_web")) == tasks


def test_nothing_interrupts_a_rollback_while_its_services_are_stopped(world):
    migrate(world)
    world.hung.add(VolumeJob.ACTIVATE)
    world.submit_data_rollback()
    world.lead_for(5)
    with pytest.raises(FailedPrecondition, match="restoring its data"):
        world.submit(shop(db=1, migrate=3, web=3))
    with pytest.raises(FailedPrecondition, match="has begun to restore"):
        abort_release(world.snapshot, "shop", 0, user="alice")
    assert running_images(world) == []

    world.hung.clear()
    world.finish()
    assert running_images(world) == ["db:1", "web:1"]


def test_a_rollback_that_waits_for_a_lost_node_names_it_and_ends_when_it_is_removed(world):
    migrate(world)
    node = world.snapshot.node(home(world))
    world.hung.add(VolumeJob.ACTIVATE)
    world.submit_data_rollback()
    world.lead_for(5)
    world.kill(node.id)
    world.lead_for(120)

    explanation = explain_stack(world.snapshot, world.stack, now=world.clock.now())
    texts = [" ".join((*explanation.facts, *explanation.remedies))]
    for request in (lambda: world.submit(shop(db=3)), lambda: abort_release(world.snapshot, "shop", 0, user="alice")):
        with pytest.raises(FailedPrecondition) as refusal:
            request()
        texts.append(refusal.value.remedy)
    for text in texts:
        assert f"node {node.description.hostname}, which is down" in text
        assert (f"pyswarm node rm {node.description.hostname}" in text, "stack abort" in text) == (True, False)

    world.apply([Delete("node", node.id)])
    assert world.finish().phase in ("undone", "failed")
    assert "migrated to 2" in world.data[DATA]
    world.submit(shop(db=1, migrate=2, web=3))


def test_services_stay_stopped_if_only_one_of_two_nodes_restores_until_the_rollback_is_repeated():
    def with_uploads(version):
        *others, web = shop(db=1, migrate=version, web=version)
        return [*others, with_container(web, mounts=(Mount(MountType.VOLUME, "shop_uploads", "/uploads"),))]

    world = PointWorld()
    world.up(with_uploads(1))
    world.up(with_uploads(2))
    (node_id,) = nodes_with_volume(world.snapshot, "shop_uploads")
    assert node_id != home(world)

    world.before_work = lambda: world.stack.is_switching_data and node_id not in world.dead and world.kill(node_id)
    assert "only some volumes were restored" in roll_back(world).failure.remedy
    world.before_work = lambda: None
    world.boot(node_id)
    world.lead_for(10)
    assert running_images(world) == []

    assert (roll_back(world).phase, running_images(world)) == ("succeeded", ["db:1", "web:1"])
    assert world.data["shop_uploads"] == ("web:1", "web:1")


def test_points_are_limited_in_number_and_give_way_to_a_filling_disk(world):
    for version in range(2, 8):
        migrate(world, version)
    world.lead_for(3)
    assert [writes[-1] for writes in world.copies.values()] == ["row", *(f"migrated to {n}" for n in (4, 5, 6))]

    node = world.snapshot.node(home(world))
    world.apply([Update(replace(node, status=replace(node.status, conditions=(NodeCondition(DISK_LOW),))))])
    world.lead_for(3)
    assert world.copies == {}


def set_disk_quota(world, *, used_bytes):
    spec = UserSpec("team", UserRole.OPERATOR, ("shop",), quota=Quota(disk_bytes=1000))
    user = replace(world.snapshot.find(User, "team") or User("team", spec=spec), measured_disk_bytes=used_bytes)
    world.apply([Update(user) if user.version else Create(user)])


def test_a_point_takes_at_most_half_of_a_quota_and_none_is_taken_above_it(world):
    set_disk_quota(world, used_bytes=100)
    assert [volume.limit_bytes for volume in migrate(world).point.covered] == [500]

    set_disk_quota(world, used_bytes=2000)
    status = migrate(world, 3)
    assert (status.phase, status.point.volumes[0].omission) == ("succeeded", "the stack is over its disk quota")


def test_points_give_way_to_a_quota_and_data_that_was_set_aside_does_not(world):
    copy_id = set_aside(world)
    assert len(world.copies) == 2
    set_disk_quota(world, used_bytes=2000)
    world.lead_for(3)
    assert list(world.copies) == [copy_id]


def test_a_quota_does_not_take_the_point_from_a_rollback_that_is_under_way(world):
    migrate(world)
    world.submit_data_rollback()
    set_disk_quota(world, used_bytes=2000)
    assert (world.finish().phase, world.data[DATA]) == ("succeeded", ("db:1", "row", "db:1"))


@pytest.mark.parametrize("is_former_node_down", [False, True])
def test_a_rollback_with_data_fetches_its_point_from_the_node_that_the_volume_has_left(world, is_former_node_down):
    migrate(world)
    former_id = home(world)
    record = record_for(world.snapshot, DATA, former_id)
    world.apply(move(world.snapshot, record, to_node="", now=world.clock.now(), new_id=world.new_id).changes)
    world.lead_for(20)
    node_id = home(world)
    assert node_id != former_id

    if is_former_node_down:
        world.kill(former_id)
        world.lead_for(20)
        with pytest.raises(FailedPrecondition, match="on a node that is down"):
            world.submit_data_rollback()
        world.boot(former_id)
    assert (roll_back(world).phase, world.data[DATA]) == ("succeeded", ("db:1", "row", "db:1"))
    assert [task.node_id for task in world.running("shop_db")] == [node_id]


def test_the_points_of_a_removed_volume_go_with_it(world):
    migrate(world)
    node_id = home(world)
    assert remaining_data(world.snapshot, DATA, node_id) == ""
    world.apply(forget_volume(world.snapshot, DATA, node_id).changes)
    world.lead_for(3)
    assert (world.copies, world.snapshot.count("volume")) == ({}, 0)


def test_a_new_volume_is_on_record_from_the_start_of_its_copy(world):
    request = {"now": world.clock.now(), "new_id": world.new_id}
    changes, _ = start_copies(world.snapshot, {DATA: "try_data", "unused": "try_unused"}, {}, **request)
    world.apply(changes)
    assert list(nodes_with_volume(world.snapshot, "try_data")) == [home(world)]
    with pytest.raises(AlreadyExists):
        start_copies(world.snapshot, {DATA: "try_data"}, {}, **request)


def interrupt(world, at_round, victim, down_seconds):
    """Kill the leader, or cut the power of the volume's node for a while, after so many rounds."""
    node_id, rounds, boot_at = home(world), iter(range(1_000_000)), []

    def strike():
        if next(rounds) == at_round:
            world.elect()
            if victim == "node":
                world.kill(node_id)
                boot_at.append(world.clock.now() + down_seconds)
        if boot_at and world.clock.now() >= boot_at[0]:
            boot_at.clear()
            world.boot(node_id)

    world.before_work = strike


FAULTS = [("node", 5), *(pytest.param(*fault, marks=pytest.mark.thorough) for fault in (("leader", 0), ("node", 45)))]


@pytest.mark.parametrize(("victim", "down_seconds"), FAULTS)
@pytest.mark.parametrize("at_round", range(10))
def test_a_rollback_with_data_is_whole_or_absent_whatever_dies(world, at_round, victim, down_seconds):
    migrate(world)
    before = world.data[DATA]
    interrupt(world, at_round, victim, down_seconds)
    status = roll_back(world)
    world.lead_for(down_seconds + 15)

    rows = [write for write in world.data[DATA] if write != "db:1"]
    if status.stage:
        assert (rows, running_images(world)) == (["row"], ["db:1", "web:1"])
        assert any(writes[: len(before)] == before for writes in world.copies.values())
    else:
        assert (rows, running_images(world)) == (["row", "migrated to 2"], ["db:1", "web:2"])
    assert unfinished_operations(world.snapshot) == ()


@pytest.mark.parametrize(("victim", "down_seconds"), FAULTS)
@pytest.mark.parametrize("at_round", range(17))
def test_a_failed_conversion_loses_no_row_whatever_dies(world, at_round, victim, down_seconds):
    interrupt(world, at_round, victim, down_seconds)
    status = world.up(shop(db="bad", migrate=1, web=1))
    world.lead_for(down_seconds + 15)

    assert ("row" in world.data[DATA], unfinished_operations(world.snapshot)) == (True, ())
    assert running_images(world) == ["db:1", "web:1"]
    was_guarded = victim == "leader" or any("db:bad" in writes for writes in world.copies.values())
    assert not was_guarded or "db:bad" not in world.data[DATA], status
