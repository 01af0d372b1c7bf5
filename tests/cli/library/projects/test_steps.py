"""When `up` runs a one-time step again."""

import pytest
from lib.specs.builders import a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.cli.library.projects.steps import outdated_steps
from pyswarm.cli.records import TaskList
from pyswarm.proto.model.spec import ContainerSpec, Dependency, Mount
from pyswarm.proto.model.states import MountType, StartCondition, TaskState

MIGRATED_AT = 100.0


def database(volume="rows", *, image="registry.lab/postgres:16", subpath="", config="a"):
    mounts = (Mount(MountType.VOLUME, volume, "/data", subpath=subpath), Mount(MountType.IMAGE, config, "/etc/db"))
    return a_service_spec("db", container=ContainerSpec(image, mounts=mounts))


OTHERS = [
    a_service_spec("pool", depends_on=(Dependency("db", StartCondition.STARTED),)),
    a_service_spec("migrate", depends_on=(Dependency("pool", StartCondition.HEALTHY),)),
    a_service_spec("web", depends_on=(Dependency("migrate", StartCondition.COMPLETED),)),
    a_service_spec("proxy", depends_on=(Dependency("web", StartCondition.STARTED),)),
]
ALL = {"db", "pool", "migrate", "web", "proxy"}


def reason(planned, history, *, created_at=0.0, rejected=()):
    """`history` has the database's specs, by the times at which a task was created with each.

    The tasks that were created at the times in `rejected` never ran.
    """
    deployed = {spec.name: a_service(spec.name, spec=spec) for spec in OTHERS}
    tasks, revisions = [a_task("m", service="migrate", state=TaskState.COMPLETE, since=MIGRATED_AT)], {}
    for version, (at, spec) in enumerate(history.items(), start=1):
        deployed["db"] = replace(a_service("db", spec=spec, spec_version=version), created_at=created_at)
        state = TaskState.REJECTED if at in rejected else TaskState.RUNNING
        tasks.append(a_task(f"db{version}", service=deployed["db"], state=state, since=at, created_at=at))
        revisions[tasks[-1].revision_id] = a_revision(deployed["db"])
    task_list = TaskList(tuple(tasks), revisions, {}, {})
    return outdated_steps(["migrate"], [planned, *OTHERS], deployed, task_list).get("migrate")


@pytest.mark.parametrize(
    ("planned", "history", "expected"),
    [
        pytest.param(database(), {1: database()}, None, id="unchanged"),
        pytest.param(database(image="registry.lab/postgres:17", config="b"), {1: database()}, None, id="same data"),
        pytest.param(database("new"), {1: database()}, "db has other data", id="new volume"),
        pytest.param(database(subpath="17"), {1: database()}, "db has other data", id="other directory"),
        pytest.param(database(), {}, "db is new", id="created"),
        pytest.param(database("new"), {1: database(), 200: database("new")}, "db has other data", id="interrupted"),
        pytest.param(database("new"), {1: database(), 50: database("new")}, None, id="it ran on the new volume"),
        pytest.param(database(), {1: database(), 200: database("new")}, None, id="back to the migrated volume"),
        pytest.param(database(), {200: database()}, None, id="the task history is too short"),
    ],
)
def test_a_step_runs_again_when_a_dependency_is_new_or_has_other_data(planned, history, expected):
    assert reason(planned, history) == expected


def test_a_step_runs_again_after_an_earlier_command_has_created_its_dependency():
    assert reason(database(), {200: database()}, created_at=MIGRATED_AT + 1) == "db is new"


def test_a_failed_update_that_has_left_the_old_task_running_does_not_make_a_step_run_again():
    assert reason(database(), {1: database(), 50: database("new")}, rejected={50}) is None


@pytest.mark.parametrize(("updated_at", "expected"), [(200, {"migrate": "db has other data"}), (50, {})])
def test_a_change_of_volume_is_found_without_a_task_history(updated_at, expected):
    db = replace(a_service("db", spec=database("new"), spec_version=2), previous_spec=database())
    deployed = {"db": db, **{spec.name: a_service(spec.name, spec=spec) for spec in OTHERS}}
    migration = a_task("m", service="migrate", state=TaskState.COMPLETE, since=MIGRATED_AT)
    revision = replace(a_revision(db), created_at=updated_at)
    tasks = TaskList((migration, a_task(service=db, created_at=300)), {revision.id: revision}, {}, {})
    assert outdated_steps(["migrate"], [db.spec, *OTHERS], deployed, tasks) == expected
