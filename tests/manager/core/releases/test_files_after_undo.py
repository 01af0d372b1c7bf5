"""A replica that goes back after a failed update continues with the files of its old container."""

import pytest
from lib.worlds.release_world import ReleaseWorld, project
from msgspec.structs import replace

from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.manager.core.leader.dirty import DirtySet
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.store import Commit, Event
from pyswarm.proto.model.objects import PROJECT_LABEL
from pyswarm.proto.model.states import FilesFate, UpdateState


def persistent(**versions):
    return [replace(spec, labels={**spec.labels, PROJECT_LABEL: "shop"}) for spec in project(**versions)]


@pytest.fixture(params=[0, 5], ids=["no task history", "task history"])
def world(request):
    world = ReleaseWorld()
    cluster = world.snapshot.cluster
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, task_history_retention_limit=request.param)))])
    world.broken = {"web:bad"}
    world.up(persistent(db=1, migrate=1, web=1))
    return world


def source_of_files(world):
    (task,) = world.running("shop_db")
    return earlier_of(task).files_task_id


def test_after_the_failure_of_its_own_update(world):
    (old,) = world.running("shop_db")
    world.crash_after["db:2"] = 2.0
    assert world.up(persistent(db=2, migrate=1, web=1)).phase == "undone"
    assert source_of_files(world) == old.id


def test_after_its_update_has_completed_and_another_service_has_failed(world):
    (old,) = world.running("shop_db")
    world.submit(persistent(db=2, migrate=2, web="bad"))
    while world.service("shop_db").update_status.state is not UpdateState.COMPLETED:
        world.lead_for(1)
    world.lead_for(1)
    assert not world.snapshot.task(old.id).files_fate

    assert world.finish().phase == "undone"
    assert source_of_files(world) == old.id


def test_after_two_releases_of_which_the_second_has_superseded_the_first(world):
    (old,) = world.running("shop_db")
    world.submit(persistent(db=2, migrate=1, web=1))
    world.lead_for(3)
    assert world.running("shop_db")[0].id != old.id
    assert world.up(persistent(db=3, migrate=2, web="bad")).phase == "undone"
    assert source_of_files(world) == old.id


def test_the_old_files_are_discarded_once_the_release_has_succeeded(world):
    (old,) = world.running("shop_db")
    world.submit(persistent(db=2, migrate=2, web=2))
    under_way = world.stack
    world.finish()

    dirty = DirtySet()
    dirty.mark_commit(Commit(1, (Event("update", "stack", world.stack, under_way),), world.snapshot))
    assert old.service_id in dirty.services
    world.settle()
    task = world.snapshot.task(old.id)
    assert task is None or task.files_fate is FilesFate.DISCARD
