"""The leader carries a release out: its stages, its verdict and its undo, beside other deployers and operators."""

import pytest
from lib.managers.features import rollback_stack
from lib.worlds.release_world import ReleaseWorld, project, with_container
from msgspec.structs import replace

from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.operations.stacks import DeployOptions
from pyswarm.manager.core.releases.operator_requests import abort_release
from pyswarm.manager.core.tasks.deferred_defaults import BACKUPS, METADATA
from pyswarm.manager.features.releases.alerts import release_alerts
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import Mount, ReplicatedMode, ServiceMode
from pyswarm.proto.model.states import FailureAction, MountType, TaskState


@pytest.fixture
def world():
    world = ReleaseWorld()
    world.broken = {"web:bad", "migrate:bad", "db:bad", "cache:bad"}
    assert world.up(project(db=1, migrate=1, web=1)).phase == "succeeded"
    return world


def start_migration(world, version, **request):
    world.submit(project(db=1, migrate=version, web=version), **request)
    world.lead_for(3)
    (task,) = world.running("shop_migrate")
    return task


def abort(world, number=0):
    world.apply(abort_release(world.snapshot, "shop", number, user="alice")[0].changes)


def env_of(world):
    return world.service("shop_web").spec.task_template.container_spec.env


def phases(world):
    return [status.phase for status in world.stack.history[1:]]


def test_dependents_change_only_after_the_step_has_completed(world):
    start_migration(world, 2)
    assert world.images() == ["db:1", "migrate:2", "web:1"]
    assert (world.stack.history[-1].phase, world.stack.history[-1].stage_count) == ("applying", 2)
    assert world.finish().phase == "succeeded"
    assert world.images() == ["db:1", "migrate:2", "web:2"]


@pytest.mark.parametrize("action", [FailureAction.ROLLBACK, FailureAction.PAUSE])
def test_an_undo_keeps_the_replica_that_the_update_has_not_reached_and_ends_after_the_rollback(action):
    def replicas(version):
        (web,) = project(web=version)
        update_config = replace(web.update_config, failure_action=action, monitor_seconds=30.0)
        return [replace(web, mode=ServiceMode(replicated=ReplicatedMode(2)), update_config=update_config)]

    world = ReleaseWorld()
    world.broken = {"web:bad"}
    world.up(replicas(1))
    before = {task.id for task in world.running("shop_web")}

    assert world.up(replicas("bad")).phase == "undone"
    after = {task.id for task in world.running("shop_web")}
    assert (len(after), len(after & before)) == (2, 1)
    assert not world.service("shop_web").update_status.state.is_in_progress

    world.run_for(120)
    assert {task.id for task in world.running("shop_web")} == after


def test_a_second_release_waits_for_a_running_step(world):
    task = start_migration(world, 2)
    world.submit(project(db=1, migrate=3, web=3))
    world.lead_for(2)
    assert phases(world) == ["applying", "waiting"]

    world.finish()
    assert world.snapshot.task(task.id).state is TaskState.COMPLETE
    assert phases(world) == ["superseded", "succeeded"]
    assert world.images() == ["db:1", "migrate:3", "web:3"]


def test_a_repeated_request_joins_the_release_under_way(world):
    start_migration(world, 2)
    assert world.submit(project(db=1, migrate=2, web=2)) == 0


def test_only_the_newest_of_several_waiting_releases_runs(world):
    start_migration(world, 2)
    world.submit(project(db=1, migrate=3, web=3))
    world.up(project(db=1, migrate=4, web=4))
    assert phases(world) == ["superseded", "superseded", "succeeded"]


def test_a_failure_after_half_a_release_returns_to_the_last_whole_one(world):
    world.submit(project(db=2, migrate=2, web=2))
    world.lead_for(2)
    assert world.images() == ["db:2", "migrate:1", "web:1"]
    status = world.up(project(db=2, migrate=1, web="bad"))
    assert (status.phase, status.failure.service, world.stack.current) == ("undone", "shop_web", 1)
    assert world.images() == ["db:1", "migrate:1", "web:1"]


@pytest.mark.parametrize("way_back", ["undo", "rollback"])
def test_going_back_runs_no_step_again(world, way_back):
    world.up(project(db=1, migrate=2, web="bad" if way_back == "undo" else 2))
    if way_back == "rollback":
        assert world.roll_back().phase == "succeeded"
    assert world.images() == ["db:1", "migrate:2", "web:1"]
    assert world.service("shop_migrate").job_status.iteration == 2


def test_a_step_that_fails_again_leaves_no_half_of_a_release(world):
    assert world.up(project(db=1, migrate="bad", web=2)).phase == "undone"
    rerun = DeployOptions(restarted_services=frozenset({"shop_migrate"}))
    assert world.up(project(db=2, migrate="bad", web=2), options=rerun).phase == "undone"
    assert world.images() == ["db:1", "migrate:bad", "web:1"]


def test_an_undo_after_a_rollback_keeps_the_good_version(world):
    world.up(project(db=1, migrate=2, web=2))
    world.roll_back()
    assert world.up(project(db=1, migrate="bad", web=3)).phase == "undone"
    assert "web:1" in world.images()


def test_a_repair_by_hand_is_overwritten_only_if_asked_and_an_undo_restores_it(world):
    world.change_by_hand(with_container(world.service("shop_web").spec, env=("POOL=50",)))
    world.settle()
    with pytest.raises(FailedPrecondition, match="shop_web: alice changed env POOL at "):
        world.submit(project(db=1, migrate=1, web=2))

    assert world.up(project(db=1, migrate=1, web="bad"), reverts_hand_changes=True).phase == "undone"
    assert env_of(world) == ("POOL=50",)
    with pytest.raises(FailedPrecondition, match="alice"):
        world.submit(project(db=1, migrate=1, web=2))

    (reverted,) = world.up(project(db=1, migrate=1, web=2), reverts_hand_changes=True).reverted
    assert (reverted.name, reverted.changes[0].user, env_of(world)) == ("shop_web", "alice", ())


def test_a_repair_that_the_file_has_taken_over_is_no_longer_a_change_by_hand(world):
    *others, web = project(db=1, migrate=1, web=1)
    world.change_by_hand(with_container(web, env=("POOL=50",)))
    world.settle()
    version = world.service("shop_web").spec_version

    world.up([*others, with_container(web, env=("POOL=50",))])
    assert (world.service("shop_web").hand_changes, world.service("shop_web").spec_version) == ((), version)
    assert world.up([*others, with_container(web, env=("POOL=60",))]).phase == "succeeded"


def test_a_secret_that_was_rolled_back_by_hand_does_not_return_with_an_undo():
    world = ReleaseWorld()
    world.broken = {"web:bad"}
    world.up(project(web=1), key=b"good")
    world.up(project(web=1), key=b"wrong")
    world.change_by_hand(world.service("shop_web").spec, rollback=True)
    world.settle()

    assert world.up(project(web="bad"), key=b"wrong", reverts_hand_changes=True).phase == "undone"
    assert world.key_of("shop_web") == b"good"


def test_a_new_service_that_fails_is_removed_again(world):
    assert world.up(project(db=1, migrate=1, web=2, cache="bad")).phase == "undone"
    assert world.images() == ["db:1", "migrate:1", "web:1"]


def test_a_service_that_was_already_broken_does_not_block_a_fix_of_the_others():
    world = ReleaseWorld()
    world.broken = {"cache:bad", "cache:worse"}
    assert world.up(project(web=1, cache="bad")).phase == "failed", "a first release has nothing to return to"
    status = world.up(project(web=2, cache="worse"))
    assert (status.phase, status.failure.service) == ("failed", "shop_cache")
    assert "web:2" in world.images()


def test_a_restart_that_fails_is_not_undone(world):
    world.broken.add("web:1")
    restart = DeployOptions(restarted_services=frozenset({"shop_web"}))
    assert world.up(project(db=1, migrate=1, web=1), options=restart).phase == "failed"


def test_a_crash_after_the_monitor_period_is_undone(world):
    world.crash_after["cache:1"] = 7.0
    assert world.up(project(db=1, migrate=1, web=2, cache=1)).phase == "undone"
    assert "web:1" in world.images()


def test_a_timeout_undoes_the_release_and_leaves_a_running_step_alone(world):
    task = start_migration(world, 2, timeout_seconds=5.0)
    status = world.finish()
    assert (status.phase, status.failure.reason[:24]) == ("undone", "it was not up within 5 s")
    world.settle()
    assert world.snapshot.task(task.id).state is TaskState.COMPLETE


def test_an_abort_stops_the_step_and_lets_the_waiting_release_begin(world):
    task = start_migration(world, 2)
    world.submit(project(db=1, migrate=1, web=3))
    abort(world)
    world.finish()
    assert world.snapshot.task(task.id).state is TaskState.SHUTDOWN
    assert world.stack.history[1].failure.reason == "it was aborted by alice"
    assert (phases(world)[-1], world.images()) == ("succeeded", ["db:1", "migrate:1", "web:3"])


def test_an_aborted_waiting_release_takes_its_secret_back():
    world = ReleaseWorld()
    world.up(project(db=1, migrate=1, web=1), key=b"1")
    world.submit(project(db=1, migrate=2, web=2), key=b"1")
    world.lead_for(3)
    world.submit(project(db=1, migrate=3, web=3), key=b"3")
    abort(world, 3)
    world.finish()
    assert (phases(world), world.key_of("shop_web")) == (["succeeded", "failed"], b"1")


def test_a_release_whose_service_is_removed_ends_and_raises_an_alert(world):
    start_migration(world, 2)
    world.apply(remove_service(world.snapshot, world.service("shop_migrate").id).changes)
    assert world.finish().failure.reason == "service shop_migrate was removed"
    (alert,) = release_alerts(world.snapshot, 0)
    assert "Release 2 of stack shop" in alert.summary


def test_a_stage_that_the_managers_refuse_undoes_the_earlier_ones(world):
    db, migrate, web = project(db=2, migrate=2, web=2)
    (cache,) = project(cache=1)
    world.submit([db, migrate, web, replace(cache, depends_on=web.depends_on)])
    world.create(replace(cache, labels={}))
    status = world.finish()
    assert (status.phase, "already exists" in status.failure.reason) == ("undone", True)
    assert world.images() == ["cache:1", "db:1", "migrate:2", "web:1"]


def database(version, action=FailureAction.ROLLBACK):
    (spec,) = project(db=version)
    spec = with_container(spec, mounts=(Mount(MountType.VOLUME, "shop_data", "/data"),))
    return replace(spec, update_config=replace(spec.update_config, failure_action=action))


def test_a_new_version_that_is_still_at_work_on_its_data_is_not_replaced_by_the_older_one():
    world = ReleaseWorld()
    world.unwell = {"db:2"}
    world.up([database(1)])
    status = world.up([database(2)], timeout_seconds=60.0)
    assert (status.phase, "may have converted its data" in status.note) == ("failed", True)
    assert [task.state for task in world.tasks("shop_db") if task.is_live] == [TaskState.STARTING]


@pytest.mark.parametrize(("action", "images"), [("PAUSE", ["db:2", "web:1"]), ("ROLLBACK", ["db:1", "web:1"])])
def test_no_undo_starts_the_older_version_of_a_service_that_pauses_on_failure(action, images):
    world = ReleaseWorld()
    world.broken = {"web:bad"}
    world.up([database(1, FailureAction[action]), *project(web=1)])
    world.up([database(2, FailureAction[action]), *project(web="bad")])
    assert world.images() == images


def test_the_wait_for_a_task_that_stops_slowly_does_not_count_against_the_progress_deadline(monkeypatch):
    def worker(version):
        return [with_container(spec, stop_grace_period_seconds=1800.0) for spec in project(worker=version)]

    world = ReleaseWorld()
    world.up(worker(1))
    (busy,) = world.running("shop_worker")
    done_at, agent_step = world.clock.now() + 11 * 60, world._agent_step
    monkeypatch.setattr(
        world, "_agent_step", lambda t: (t.id != busy.id or world.clock.now() > done_at) and agent_step(t)
    )

    status = world.up(worker(2))
    assert (status.phase, status.finished_at > done_at) == ("succeeded", True)


def test_a_change_by_hand_that_has_failed_and_rolled_itself_back_does_not_count(world):
    world.change_by_hand(with_container(world.service("shop_web").spec, image="web:bad"))
    world.settle()
    assert world.up(project(db=1, migrate=1, web=2)).phase == "succeeded"


def test_a_waiting_release_keeps_its_secret_when_the_one_before_it_is_undone():
    world = ReleaseWorld()
    world.up(project(db=1, migrate=1, web=1), key=b"1")
    world.submit(project(migrate=2, web=2), key=b"2")
    world.lead_for(3)
    world.submit(project(migrate=3, web=3), key=b"3")
    abort(world, 2)
    assert (world.finish().phase, world.key_of("shop_web")) == ("succeeded", b"3")

    world.roll_back(1)
    assert world.key_of("shop_web") == b"1"


def test_an_aborted_waiting_release_also_takes_back_the_secret_of_one_that_it_has_superseded():
    world = ReleaseWorld()
    world.up(project(migrate=1, web=1), key=b"1")
    world.submit(project(migrate=2, web=2), key=b"2")
    world.lead_for(3)
    world.submit(project(migrate=3, web=3), key=b"3")
    world.submit(project(migrate=4, web=4), key=b"3")
    abort(world, 4)
    world.finish()
    assert (phases(world), world.key_of("shop_web")) == (["succeeded", "superseded", "failed"], b"2")


def test_the_abort_of_a_first_release_stops_its_step():
    world = ReleaseWorld()
    task = start_migration(world, 1)
    abort(world)
    assert world.finish().phase == "failed"
    world.settle()
    assert world.snapshot.task(task.id).state is TaskState.SHUTDOWN


def test_the_undo_of_a_release_that_supersedes_a_rollback_does_not_bring_back_what_was_rolled_back(world):
    world.up(project(db=1, migrate=1, web=2))
    world.apply(rollback_stack(world.snapshot, "shop", new_id=world.new_id, now=world.clock.now())[0].changes)
    world.lead_for(2)
    assert world.up(project(db=1, migrate=1, web="bad")).phase == "undone"
    assert (phases(world)[1], "web:1" in world.images()) == ("superseded", True)


def test_the_history_names_a_change_by_hand_that_an_undo_has_overwritten(world):
    world.submit(project(db=2, migrate=2, web=2))
    world.lead_for(1)
    world.change_by_hand(with_container(world.service("shop_db").spec, env=("POOL=50",)))
    abort(world)
    (reverted,) = world.finish().reverted
    assert (reverted.name, reverted.changes[0].field) == ("shop_db", "env POOL")


def test_a_refused_stage_does_not_start_the_older_version_of_a_service_that_pauses_on_failure():
    world = ReleaseWorld()
    world.up([database(1, FailureAction.PAUSE), *project(db=1, migrate=1)[1:]])
    _, migrate, cache = project(db=2, migrate=2, cache=1)
    world.submit([database(2, FailureAction.PAUSE), migrate, cache])
    world.create(replace(cache, labels={}))
    assert (world.finish().phase, "db:2" in world.images()) == ("failed", True)


def test_a_version_that_never_starts_does_not_hide_that_the_one_before_it_has_run_on_the_data():
    world = ReleaseWorld()
    world.missing = {"db:3"}
    world.up([database(1, FailureAction.PAUSE)])
    world.submit([database(2, FailureAction.PAUSE)])
    world.lead_for(2)
    assert (world.up([database(3, FailureAction.PAUSE)]).phase, world.images()) == ("failed", ["db:3"])


@pytest.mark.parametrize(("ends", "phase", "image"), [(True, "undone", "db:1"), (False, "failed", "db:2")])
def test_the_failure_of_another_service_does_not_interrupt_a_conversion(ends, phase, image):
    world = ReleaseWorld()
    world.broken, world.unwell = {"web:bad"}, {"db:2"}
    world.up([database(1), *project(web=1)])
    world.submit([database(2), *project(web="bad")], timeout_seconds=120.0)
    world.lead_for(60)
    assert "db:2" in world.images()

    if ends:
        world.unwell.clear()
    status = world.finish()
    assert (status.phase, status.failure.service, image in world.images()) == (phase, "shop_web", True)


def test_a_release_that_waits_for_a_hung_step_names_a_way_out_that_works(world, monkeypatch):
    monkeypatch.setattr("lib.worlds.world.WORK_SECONDS", 1e6)
    start_migration(world, 2, timeout_seconds=5.0)
    world.finish()
    way_out = "`pyswarm service rm shop_migrate`"
    assert way_out in world.up(project(db=1, migrate=3, web=3), timeout_seconds=5.0).failure.remedy

    world.submit(project(db=1, migrate=3, web=3))
    assert way_out in world.stack.history[-1].note
    world.apply(remove_service(world.snapshot, world.service("shop_migrate").id).changes)
    monkeypatch.undo()
    assert (world.finish().phase, world.images()) == ("succeeded", ["db:1", "migrate:3", "web:3"])


@pytest.mark.parametrize("version", [1, "bad"])
def test_an_undo_defers_the_defaults_again_that_may_have_caused_the_failure(world, version):
    world.apply([Update(replace(world.service("shop_web"), deferred_defaults=(BACKUPS, METADATA)))])
    world.submit(project(db=1, migrate=1, web=version))
    assert world.service("shop_web").deferred_defaults == ()
    world.broken.add("web:1")
    world.fail(world.running("shop_web")[0])
    while world.stack.is_releasing and world.stack.history[-1].phase != "undoing":
        world.lead_for(1)

    world.broken.remove("web:1")
    assert (world.finish().phase, world.service("shop_web").deferred_defaults) == ("undone", (METADATA,))


def test_a_failure_is_undone_after_the_nodes_have_named_the_volumes():
    world = ReleaseWorld()
    world.image_volumes["db:1"] = ("/data",)
    (db,) = project(db=1)
    world.up([db])
    (mount,) = world.service("shop_db").spec.task_template.container_spec.mounts

    world.submit([with_container(db, command=("false",))])
    world.run_for(1)
    world.fail(world.fresh("shop_db")[0])
    assert "run their previous version" in world.finish().note
    assert world.service("shop_db").spec.task_template.container_spec.mounts == (mount,)


def test_a_rollback_by_the_managers_that_ends_during_the_undo_is_no_second_failure():
    world = ReleaseWorld()
    world.up(project(web=1, cache=1))
    world.broken, world.crash_after["cache:bad"] = {"web:bad"}, 2.0
    assert world.up(project(web="bad", cache="bad")).phase == "undone"


def test_a_service_that_a_superseded_rollback_was_still_replacing_is_undone(world):
    world.up(project(db=1, migrate=1, web=2))
    world.unwell = {"web:1"}
    world.apply(rollback_stack(world.snapshot, "shop", new_id=world.new_id, now=world.clock.now())[0].changes)
    world.lead_for(2)
    assert not world.running("shop_web")

    world.submit(project(db=2, migrate=1, web="bad"))
    world.unwell = set()
    assert world.finish().phase == "undone"
    assert world.images() == ["db:1", "migrate:1", "web:1"]


def test_a_change_by_hand_does_not_make_a_superseded_release_the_one_to_return_to(world):
    world.submit(project(db=1, migrate=1, web=2))
    world.lead_for(2)
    world.change_by_hand(with_container(world.service("shop_web").spec, env=("POOL=50",)))
    status = world.up(project(db=1, migrate=1, web="bad"), reverts_hand_changes=True)
    assert (status.phase, status.reverted[0].name) == ("undone", "shop_web")
    assert world.images() == ["db:1", "migrate:1", "web:1"]


@pytest.mark.parametrize("seconds", [1, 4, 8])
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_superseded_rollback_to_a_version_that_no_longer_works_counts_as_failed(world, is_changed, seconds):
    world.up(project(db=1, migrate=1, web=2, worker=2))
    world.up(project(db=1, migrate=1, web=2, worker=3))
    world.crash_after["worker:2"] = 3.0
    world.apply(rollback_stack(world.snapshot, "shop", new_id=world.new_id, now=world.clock.now())[0].changes)
    world.lead_for(seconds)
    assert world.stack.is_releasing

    world.up(project(db=1, migrate=1, web="bad", worker=4) if is_changed else project(db="bad"))
    world.settle()
    rollback = world.stack.status_of(world.stack.current)
    assert (rollback.action, rollback.phase, rollback.failure.service) == ("rollback to 2", "failed", "shop_worker")


def test_a_rollback_does_not_choose_a_release_of_which_only_some_stages_were_applied(world):
    world.submit(project(db=2, migrate=2, web=2))
    world.lead_for(1)
    assert world.roll_back().action == "rollback to 1"
    with pytest.raises(FailedPrecondition, match="nothing to roll back to"):
        world.roll_back()


def test_a_later_stage_warns_of_the_change_by_hand_that_it_overwrites(world):
    start_migration(world, 2)
    world.change_by_hand(with_container(world.service("shop_web").spec, env=("POOL=50",)))
    assert "a change by hand was overwritten: shop_web: alice changed env POOL" in world.finish().warnings[0]


def test_the_history_keeps_a_change_by_hand_that_a_failure_action_has_taken_back(world):
    world.submit(project(db=1, migrate=1, web="bad"))
    world.change_by_hand(with_container(world.service("shop_web").spec, env=("POOL=50",)))
    (changed,) = world.finish().changed_by_hand
    assert (env_of(world), changed.name, changed.changes[0].field) == ((), "shop_web", "env POOL")


@pytest.mark.parametrize(("timeout_seconds", "phase"), [(0.0, "succeeded"), (30.0, "undone")])
def test_a_later_stage_waits_for_a_step_that_has_begun_only_after_it_was_superseded(
    world, monkeypatch, timeout_seconds, phase
):
    monkeypatch.setattr("lib.worlds.world.WORK_SECONDS", 60.0)
    world.submit(project(db=1, migrate=2, web=2))
    world.submit(project(db=3, migrate=3, web=3), timeout_seconds=timeout_seconds)
    world.lead_for(20)
    (task,) = world.running("shop_migrate")
    assert (phases(world), "migrate:2" in world.images()) == (["superseded", "waiting"], True)

    assert world.finish().phase == phase
    world.run_for(60)
    assert world.snapshot.task(task.id).state is TaskState.COMPLETE


def test_a_change_by_hand_does_not_hide_that_the_managers_have_rolled_a_service_back(world):
    world.crash_after["web:2"] = 2.0
    world.submit(project(db=1, migrate=1, web=2))
    while "web:2" in world.images():
        world.run_for(1)
    world.change_by_hand(with_container(world.service("shop_web").spec, env=("POOL=50",)))
    status = world.finish()
    assert (status.phase, status.failure.service) == ("undone", "shop_web")
