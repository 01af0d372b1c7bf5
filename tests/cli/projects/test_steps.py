"""When `up` runs a one-time step again, and in which order it deploys the services around one."""

import pytest
from lib.specs.builders import a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.cli.projects.steps import outdated_steps, stages_of
from pyswarm.cli.records import StackDeploy, TaskList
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


def stages(changed, *, unfinished=(), existing=ALL, recreated=(), pulling=()):
    deploy = StackDeploy("shop", [database(), *OTHERS], recreated_services=frozenset(recreated))
    return stages_of(
        deploy, steps={"migrate"}, changed=changed, unfinished=unfinished, existing=existing, pulling=pulling
    )


@pytest.mark.parametrize(
    ("changed", "others", "held_back"),
    [
        pytest.param(ALL, {"existing": ()}, [], id="the managers order a first deploy"),
        pytest.param({"db", "web"}, {}, [], id="no step runs"),
        pytest.param(
            {"db", "web"}, {"pulling": {"db"}}, [{"pool", "migrate", "web", "proxy"}], id="a dependency downloads"
        ),
        pytest.param({"db", "web"}, {"pulling": {"web"}}, [], id="a dependent downloads"),
        pytest.param(ALL, {"existing": (), "pulling": ALL}, [], id="a first deploy downloads all at once"),
        pytest.param({"migrate"}, {}, [], id="nothing that waits is changed"),
        pytest.param({"migrate", "proxy"}, {}, [{"web", "proxy"}], id="dependents"),
        pytest.param({"web"}, {"unfinished": {"migrate"}}, [{"web", "proxy"}], id="the step still runs"),
        pytest.param({"migrate", "web"}, {"existing": ALL - {"web"}}, [{"web", "proxy"}], id="a new dependent"),
        pytest.param({"db", "migrate"}, {}, [{"migrate", "web", "proxy"}], id="dependencies"),
        pytest.param({"db", "migrate", "web"}, {}, [{"migrate", "web", "proxy"}, {"web", "proxy"}], id="both"),
    ],
)
def test_a_step_runs_between_its_dependencies_and_its_dependents(changed, others, held_back):
    result = stages(changed, **others)
    assert [stage.retained_services for stage in result] == [*held_back, set()]
    assert [ALL - {spec.name for spec in stage.services} for stage in result] == [*held_back, set()]


def test_each_service_is_restarted_in_one_stage_only():
    names = ["db", "migrate", "web"]
    assert [stage.recreated_services for stage in stages(names, recreated=names)] == [{name} for name in names]


@pytest.mark.parametrize(("updated_at", "expected"), [(200, {"migrate": "db has other data"}), (50, {})])
def test_a_change_of_volume_is_found_without_a_task_history(updated_at, expected):
    db = replace(a_service("db", spec=database("new"), spec_version=2), previous_spec=database())
    deployed = {"db": db, **{spec.name: a_service(spec.name, spec=spec) for spec in OTHERS}}
    migration = a_task("m", service="migrate", state=TaskState.COMPLETE, since=MIGRATED_AT)
    revision = replace(a_revision(db), created_at=updated_at)
    tasks = TaskList((migration, a_task(service=db, created_at=300)), {revision.id: revision}, {}, {})
    assert outdated_steps(["migrate"], [db.spec, *OTHERS], deployed, tasks) == expected
