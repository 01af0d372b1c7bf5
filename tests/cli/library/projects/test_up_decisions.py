"""What `up` decides without I/O: which services, in which order, whose data, when to undo, and what it shows."""

from unittest.mock import AsyncMock, Mock

import click
import pytest
from lib.specs.builders import a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.cli.client.storage.stack_volumes import StackVolume
from pyswarm.cli.commands.compose import questions
from pyswarm.cli.library.projects.mounts import MountKind, MountRow
from pyswarm.cli.library.projects.selection import named_services
from pyswarm.cli.library.projects.summary import ServiceSummary, Summary, summarize_mounts, summarize_services
from pyswarm.cli.library.projects.summary_output import summary_text
from pyswarm.cli.library.projects.volumes.takeover import MACHINE_LABEL, check_takeover, with_machine_constraint
from pyswarm.cli.library.up import conflicts
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.project_addresses import endpoints_of
from pyswarm.common.rules.convergence.model import Observation
from pyswarm.common.rules.convergence.service_state import repair_round, state_of
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import PROJECT_LABEL, UpdateStatus
from pyswarm.proto.model.spec import (
    ContainerSpec,
    Dependency,
    Mount,
    PortConfig,
    RestartPolicy,
    VolumeSpec,
    map_mounts,
)
from pyswarm.proto.model.states import MountType, RestartCondition, StartCondition, TaskState, UpdateState
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import FolderConflict

SPECS = [
    a_service_spec("shop_db"),
    a_service_spec("shop_migrate", depends_on=(Dependency("shop_db", StartCondition.HEALTHY),)),
    a_service_spec("shop_web", depends_on=(Dependency("shop_migrate", StartCondition.COMPLETED),)),
    a_service_spec("shop_proxy", depends_on=(Dependency("shop_web", StartCondition.STARTED),)),
]


def test_a_named_service_brings_its_dependencies():
    named = named_services("shop", SPECS, ["web"], owners={})
    assert with_dependencies(SPECS, named) == {"shop_db", "shop_migrate", "shop_web"}
    with pytest.raises(NotFound, match="no such service: wbe"):
        named_services("shop", SPECS, ["wbe"], owners={})


def database(volume, *, project=None, image="registry.lab/postgres:16", seed=""):
    container = ContainerSpec(image, mounts=(Mount(MountType.VOLUME, volume, "/data", seed_image=seed),))
    return a_service_spec("shop_db", labels={PROJECT_LABEL: project} if project else {}, container=container)


@pytest.mark.parametrize(
    ("deployed", "problem"),
    [
        (database("shop_data"), ""),
        (database("shop_old", project="shop"), ""),
        (database("shop_data", project="checkout", image="registry.lab/postgres:15"), ""),
        (database("shop_old"), "would no longer have the volume shop_old at /data"),
        (database("shop_data", project="blog", image="registry.lab/mysql:8"), "which has the data of mysql"),
    ],
)
def test_a_foreign_stack_is_taken_over_only_if_its_data_stays_in_use(deployed, problem):
    def check():
        check_takeover("shop", "shop", [database("shop_data", project="shop")], [deployed], removed=())

    if problem:
        with pytest.raises(FailedPrecondition, match=problem):
            check()
    else:
        check()


def test_a_migrated_project_stays_on_its_machine_until_the_constraint_is_removed():
    labels = {MACHINE_LABEL: "node.id==n1"}
    db, web, new = a_service_spec("shop_db"), a_service_spec("shop_web"), a_service_spec("shop_new")
    placement = replace(db.task_template.placement, constraints=("node.id==n1",))
    migrated = replace(db, labels=labels, task_template=replace(db.task_template, placement=placement))
    specs = with_machine_constraint([db, web, new], [migrated, replace(web, labels=labels)])
    assert specs == [migrated, web, replace(migrated, name="shop_new")]
    assert with_machine_constraint([db, new], [db]) == [db, new]


def test_the_remedy_for_a_migrated_project_keeps_its_directories():
    migrated = replace(database("shop_old"), labels={MACHINE_LABEL: "node.id==n1"})
    with pytest.raises(FailedPrecondition, match="was migrated from Compose") as raised:
        check_takeover("shop", "shop", [database("shop_data", project="shop")], [migrated], removed=())
    assert "x-pyswarm: {./PATH: host}" in raised.value.remedy


def state(task_state, update=UpdateState.UNSET, *, previous_image="registry.lab/web:0", **of_spec):
    service = a_service("web", **of_spec)
    previous = a_service_spec("web", image=previous_image) if previous_image else service.spec
    service = replace(service, update_status=UpdateStatus(update), previous_spec=previous)
    task = a_task(state=task_state, desired=TaskState.SHUTDOWN if task_state.is_terminal else TaskState.RUNNING)
    return state_of(Observation(service, 1, (task,), assessed_at=1e9))


def test_a_failed_step_has_stopped_and_a_completed_one_is_settled():
    once = RestartPolicy(condition=RestartCondition.NONE)
    failed, completed = state(TaskState.FAILED, restart=once), state(TaskState.COMPLETE, restart=once)
    assert (failed.has_given_up, failed.is_settled) == (True, False)
    assert (completed.has_given_up, completed.is_settled, completed.has_completed) == (False, True, True)


def test_a_service_that_serves_after_a_failed_recreation_needs_no_wait():
    spec = a_service_spec("web")
    recreated = replace(spec, task_template=replace(spec.task_template, force_update=1))
    paused = UpdateStatus(UpdateState.PAUSED)
    service = replace(a_service("web"), spec=recreated, previous_spec=spec, spec_version=2, update_status=paused)
    assert state_of(Observation(service, 1, (a_task(state=TaskState.RUNNING),), assessed_at=1e9)).is_settled


def test_the_plan_names_builds_that_the_managers_cannot_see_and_hides_values():
    files = Mount(MountType.IMAGE, "shop_files:latest@sha256:00", "/www")
    web = a_service_spec("shop_web", container=ContainerSpec("shop_web:latest@sha256:00", mounts=(files,)))
    specs = [web, SPECS[0], SPECS[1]]
    changed = pb.PlannedService(
        change=pb.StackChange(name="shop_db", action="updated"),
        differences=["task_template.container_spec.env: KEY changed", "task_template.container_spec.args: a -> secret"],
    )
    services = summarize_services(
        specs,
        pb.StackPlan(services=[changed]),
        {spec.name: spec for spec in specs},
        unbuilt={"shop_web", "shop_files"},
        restarted={},
    )
    assert summary_text(Summary("shop", tuple(services))).splitlines() == [
        "Plan for stack shop:",
        "  update     service shop_web      image, shipped files",
        "  update     service shop_db       environment (KEY changed), command",
        "  unchanged  service shop_migrate",
    ]


def test_the_plan_finds_the_existing_volumes_of_each_replica():
    row = MountRow("db", "", "/data", MountKind.DATA, "", "shop_db-{{.Task.Slot}}")
    (mount,) = summarize_mounts(
        [row], [], {"shop_db-1": ["w1"], "shop_db-2": ["w2"], "shop_files": ["m1"]}, stack="shop"
    )
    assert (mount.nodes, mount.is_new) == (("w1", "w2"), False)


def test_the_plan_states_the_node_of_an_existing_volume_but_only_estimates_a_new_one():
    row = MountRow("db", "./data", "/data", MountKind.DATA, "", "shop_data")
    services = (ServiceSummary("shop_db", "create", nodes=("w1",), spec=database("shop_data")),)

    def text(volume_nodes):
        mounts = summarize_mounts([row], services, volume_nodes, stack="shop")
        return summary_text(Summary("shop", services, mounts=tuple(mounts)))

    assert "service shop_db  probably on w1" in text({})
    assert text({}).endswith("data in new volume shop_data, probably on w1")
    assert text({"shop_data": ["w2"]}).endswith("data in volume shop_data on w2")


def test_the_plan_calls_a_cluster_volume_new_only_if_the_deploy_creates_it():
    row = MountRow("db", "data", "/data", MountKind.VOLUME, "", "shop_data")
    spec = map_mounts(database("shop_data"), lambda mount: replace(mount, volume=VolumeSpec("cluster")))
    services = (ServiceSummary("shop_db", "update", nodes=("w1",), spec=spec),)
    for action in ("created", "updated"):
        change = pb.StackChange(kind="volume", name="shop_data", action=action)
        (mount,) = summarize_mounts([row], services, {}, stack="shop", others=[change])
        assert mount.is_new == (action == "created")


def test_addresses_use_the_users_host_and_never_promise_a_loopback_port():
    ports = (
        PortConfig(target_port=80, published_port=8080),
        PortConfig(target_port=5432, published_port=15432, host_ip="127.0.0.1"),
    )
    web, database = endpoints_of([a_service("web", ports=ports)], TaskList((), {}, {}, {}), "cluster.example.com")
    assert str(web) == "http://cluster.example.com:8080 -> web:80"
    assert (database.url, database.command) == ("tcp://127.0.0.1:15432", "pyswarm service port-forward web 15432:5432")


@pytest.mark.parametrize(("host", "url"), [("10.0.0.1", "tcp://10.0.0.1:15432"), ("8.8.8.8", "tcp://127.0.0.1:15432")])
def test_a_private_port_is_not_promised_at_a_public_address(host: str, url: str):
    service = a_service("db", ports=(PortConfig(target_port=5432, published_port=15432, is_private=True),))
    assert [endpoint.url for endpoint in endpoints_of([service], TaskList((), {}, {}, {}), host)] == [url]


def conflict(name, winner=FolderConflict.UNDECIDED, volume="shop_site"):
    return conflicts.Conflict(StackVolume(volume, "n1", "n1"), name.encode(), name, winner)


def test_a_preference_decides_all_conflicts_but_those_of_databases():
    found = conflicts.Conflicts(
        [conflict("new"), conflict("old", FolderConflict.LOCAL), conflict("db", FolderConflict.DATABASE)]
    )
    assert found.undecided == [conflict("new")]
    assert found.choices({"new": True}, prefers_local=None) == {"new": True}
    assert found.choices({}, prefers_local=False) == {"new": False, "old": False}


@pytest.mark.parametrize(("count", "local_wins"), [(2, [True, False]), (11, [True] * 11)])
def test_the_user_is_asked_about_each_of_a_few_conflicts_and_once_about_many(monkeypatch, count, local_wins):
    files = [conflict(f"file{number}") for number in range(count)]
    monkeypatch.setattr(click, "prompt", Mock(side_effect=["local", "cluster"]))
    monkeypatch.setattr(questions, "has_terminal", lambda: False)
    with pytest.raises(FailedPrecondition, match="both you and a program"):
        questions.ask_about(files)
    monkeypatch.setattr(questions, "has_terminal", lambda: True)
    assert list(questions.ask_about(files).values()) == local_wins


async def test_each_volume_records_only_the_choices_for_its_own_files(monkeypatch):
    monkeypatch.setattr(conflicts, "query_folder", query := AsyncMock())
    files = [conflict("mine"), conflict("theirs"), conflict("open"), conflict("other", volume="shop_other")]
    await conflicts.record_choices(None, "shop", files, {"mine": True, "theirs": False, "other": True})
    assert {call.args[2].name: call.kwargs for call in query.call_args_list} == {
        "shop_site": {"prefer_local": [b"mine"], "prefer_cluster": [b"theirs"]},
        "shop_other": {"prefer_local": [b"other"], "prefer_cluster": []},
    }


@pytest.mark.parametrize(
    ("broken", "expected"),
    [("shop_two", {"shop_one", "shop_two", "shop_app"}), ("shop_alone", set())],
    ids=["member", "no member"],
)
def test_members_and_their_dependents_are_followed_together_with_a_member_under_repair(broken, expected):
    members = [replace(a_service_spec(name, replicas=1), member_group="db") for name in ("shop_one", "shop_two")]
    app = a_service_spec("shop_app", depends_on=(Dependency("shop_one"),))
    specs = [*members, app, a_service_spec("shop_alone"), a_service_spec("shop_web")]
    names = {spec.name for spec in specs}
    assert repair_round(specs, awaited=names, undoable=names - {broken}) == expected
