"""No service leaves the content of its host folders behind, and a project gets its missing ones on one node."""

from typing import Any

import pytest
from lib.worlds.volume_world import BIND, FAILS_OVER, LOCAL, VolumeWorld, mounting, read_only
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS, TASK_FEATURES
from pyswarm.common.rules.storage.host_folders import FOLDER_LABEL, TO_CREATE, awaited_folder, shortcoming
from pyswarm.manager.api.control.folder_search import paths_to_search, with_found_folders
from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.api.explain.host_folders import found_folders
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.core.dispatcher.assignments import assignments_of
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.leader.dirty import DirtySet
from pyswarm.manager.core.operations.services import create_service
from pyswarm.manager.core.orchestrator.reaper import reap
from pyswarm.manager.core.tasks.task_data import new_location
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, StorageKind
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, HostFolder, Task, VolumeHome
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import Mount, ServiceSpec
from pyswarm.proto.model.states import Availability, FolderState, TaskState, VolumePolicy
from pyswarm.proto.v1 import needs_pb2

PATH = BIND.source
MISSING, EMPTY, FILLED = FolderState.MISSING, FolderState.EMPTY, FolderState.FILLED


class FolderWorld(VolumeWorld):
    """Its agents check `disks`, which has the state of `PATH` by node. A task of the image `db:1` fills it."""

    def __init__(self, nodes: int = 3, **disks: FolderState) -> None:
        super().__init__(nodes)
        self.disks = disks
        self.disk_ids: dict[str, str] = {}
        """By node. A folder without one is on a file server."""
        self.starts: list[tuple[str, FolderState]] = []
        for node in list(self.snapshot.nodes()):
            self.set_features(node.id, HOST_FOLDERS, *TASK_FEATURES)

    def set_features(self, node_id: str, *features: str) -> None:
        node = self.snapshot.node(node_id)
        assert node is not None
        self.apply([Update(replace(node, description=replace(node.description, features=features)))])

    def set_availability(self, node_id: str, availability: Availability) -> None:
        node = self.snapshot.node(node_id)
        assert node is not None
        self.apply([Update(replace(node, spec=replace(node.spec, availability=availability)))])
        self.settle()

    def remedies(self, name: str = "db") -> tuple[str, ...]:
        return explain_service(self.snapshot, self.service(name), []).remedies

    def _agent_step(self, task: Task) -> bool:
        required = assignments_of(self.snapshot, task.node_id).tasks[task.id].task.required_folders
        if not required or task.state < TaskState.READY or task.desired_state is TaskState.READY:
            return super()._agent_step(task)
        state, disk_id = self.disks.get(task.node_id, MISSING), self.disk_ids.get(task.node_id, "")
        if task.state is TaskState.READY and task.is_wanted:
            if shortcoming(required[0], HostFolder(PATH, state, disk_id=disk_id)):
                reason = ReasonCode.HOST_FOLDER.of(
                    path=required[0].path, state=state.name, node=task.node_id, service="db"
                )
                return self._send(task, err=str(reason), reason=reason)
            self.starts.append((task.node_id, state))
            self.disks[task.node_id] = FILLED if self._image(task) == "db:1" else max(state, EMPTY)
            folders = (replace(required[0], state=self.disks[task.node_id], disk_id=disk_id),)
            return self._send(task, state=TaskState.RUNNING, err="", reason=None, folders=folders)
        return super()._agent_step(task)

    def _report(self, task: Task, state: TaskState, err: str = "") -> bool:
        return self._send(task, state=state, err=err, reason=None)

    def _send(self, task: Task, **status: Any) -> bool:
        report = Report(task.node_id, task.id, replace(task.status, **status))
        changes, dirty = fold(self.snapshot, [report], now=self.clock.now()).changes, DirtySet()
        if changes and (status["reason"] or "folders" in status):
            snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
            dirty.mark_commit(Commit(snapshot.version, events, snapshot))
            assert dirty.services, "the leader would not look at this report"
        return self.apply(changes)


def project(*mounts: Mount, found: str = "", **options: Any) -> ServiceSpec:
    labels = {STACK_LABEL: "shop", PROJECT_LABEL: "shop"} | ({FOLDER_LABEL + PATH: found} if found else {})
    return mounting(*mounts or (BIND,), labels=labels, **options)


def created_on_n1() -> FolderWorld:
    world = FolderWorld()
    world.run(project(found=TO_CREATE))
    assert (world.nodes_of("db"), world.disks) == (["n1"], {"n1": FILLED})
    return world


def test_services_and_replicas_that_share_a_new_folder_get_it_on_one_node():
    world = FolderWorld()
    world.run(project(found=TO_CREATE, replicas=2), project(read_only(BIND), found=TO_CREATE, name="backup"))
    world.run(project(name="later"))
    assert world.nodes_of("db") + world.nodes_of("backup") + world.nodes_of("later") == ["n1"] * 4
    assert list(world.disks) == ["n1"]


def test_the_first_node_suits_the_constraints_of_all_that_share_the_folder():
    world = FolderWorld()
    world.run(project(found=TO_CREATE), project(found=TO_CREATE, name="web", on="n3"))
    assert world.nodes_of("db") + world.nodes_of("web") == ["n3", "n3"]


def test_a_volume_that_is_shared_with_a_user_of_the_folder_is_created_on_its_node():
    world, shared = created_on_n1(), replace(LOCAL, target="/shared", single_node=True)
    world.run(project(shared, name="a"), project(BIND, shared, name="b"))
    assert world.nodes_of("a") + world.nodes_of("b") == ["n1", "n1"]


def test_services_that_constraints_keep_apart_get_a_folder_each():
    world = FolderWorld()
    world.run(project(found=TO_CREATE, on="n1"))
    world.run(project(found=TO_CREATE, name="db2", on="n2"))
    assert world.disks == {"n1": FILLED, "n2": FILLED}


@pytest.mark.parametrize("is_redeployed", [False, True])
def test_a_service_waits_for_the_node_of_a_created_folder_although_another_has_content(is_redeployed: bool):
    world = created_on_n1()
    world.disks["n2"] = FILLED
    if is_redeployed:
        world.remove("db")
        world.settle()
    world.set_availability("n1", Availability.DRAIN)
    world.run(project(found="filled:n2" if is_redeployed else TO_CREATE))
    assert f"which has host folder {PATH} and is drained" in world.wait_reason("db")
    assert "--availability active" in world.remedies()[0]
    assert "--failover always" in world.remedies()[-1]
    world.set_availability("n1", Availability.ACTIVE)
    assert world.nodes_of("db") == ["n1"]


@pytest.mark.parametrize("state", [MISSING, EMPTY])
def test_a_task_waits_for_a_folder_that_has_vanished_also_after_down(state: FolderState):
    world = created_on_n1()
    world.remove("db")
    world.settle()
    world.disks["n1"] = state
    spec = project(found=TO_CREATE)
    answers = {id: needs_pb2.PathQueryResult(missing=[PATH]) for id in ("n1", "n2", "n3")}
    assert "will wait" in found_folders(world.snapshot, [spec], answers)[0].warning
    world.run(spec)
    assert [(task.node_id, awaited_folder(task)) for task in world.tasks("db")] == [("n1", PATH)]
    assert "mount that on node" in world.remedies()[0]
    world.disks["n1"] = FILLED
    world.settle()
    assert world.starts == [("n1", MISSING), ("n1", FILLED)]


def test_the_remedies_work():
    world = created_on_n1()
    world.set_availability("n1", Availability.DRAIN)
    world.disks["n2"] = FILLED
    world.run(project(found=TO_CREATE, on="n2"))
    world.run(project(found=TO_CREATE, image="db:2"))
    assert world.nodes_of("db") == ["n2"]
    world.set_availability("n2", Availability.DRAIN)
    assert not world.nodes_of("db")
    world.run(replace(project(found=TO_CREATE, image="db:2"), volume_policy=VolumePolicy.EMPTY))
    assert world.starts[-1] == ("n3", MISSING)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [2, 3, 8])
@pytest.mark.parametrize("mount", [BIND, read_only(BIND)])
def test_a_drain_does_not_start_a_service_where_its_folder_is_empty(nodes: int, mount: Mount):
    world = FolderWorld(nodes, n1=FILLED, n2=EMPTY)
    world.run(project(mount, found="filled:n1"))
    world.set_availability("n1", Availability.DRAIN)
    world.run_for(3600)
    assert world.starts == [("n1", FILLED)]
    assert "is drained" in world.wait_reason("db")
    assert not any(task.state.is_failure for task in world.tasks("db"))


def test_a_service_moves_to_the_node_that_shares_its_storage_and_its_reader_follows():
    world = FolderWorld(4, n1=FILLED, n2=EMPTY, n4=FILLED)
    world.run(project(found="filled:n1"), project(read_only(BIND), found="filled:n1", name="web"))
    world.set_availability("n1", Availability.DRAIN)
    assert world.nodes_of("db") + world.nodes_of("web") == ["n4", "n4"]


def test_a_service_whose_folder_has_no_content_moves():
    world = FolderWorld(n1=EMPTY, n2=EMPTY, n3=EMPTY)
    world.run(project(image="idle:1"))
    world.set_availability("n1", Availability.DRAIN)
    assert world.nodes_of("db") == ["n2"]


def test_replicas_spread_over_shared_storage():
    world = FolderWorld(n1=FILLED, n2=FILLED, n3=FILLED)
    world.run(project())
    world.run(project(replicas=3))
    assert world.nodes_of("db") == ["n1", "n2", "n3"]


def test_the_first_task_goes_to_the_node_on_which_up_has_found_the_content():
    world = FolderWorld(n1=EMPTY, n3=FILLED)
    world.run(project(found="filled:n3"))
    assert world.starts == [("n3", FILLED)]


def test_an_agent_that_cannot_check_the_folder_is_not_tried():
    world = FolderWorld(2, n1=FILLED, n2=EMPTY)
    world.set_features("n2")
    world.run(project(found="filled:n1"))
    world.set_availability("n1", Availability.DRAIN)
    assert "is drained" in world.wait_reason("db")


@pytest.mark.parametrize("was_removed", [False, True])
def test_a_project_of_an_earlier_release_is_protected_without_a_new_deploy(was_removed: bool):
    world = FolderWorld(2, n1=FILLED, n2=EMPTY)
    if was_removed:
        world.apply([Create(VolumeHome("shop_db.1", node_id="n1", host_paths=(PATH,)))])
    else:
        world.set_features("n1")
        world.set_features("n2")
        world.run(project(name="shop_db"))
        world.set_features("n2", HOST_FOLDERS)
    world.apply([Delete("location", location.id) for location in world.snapshot.all(DataLocation)])
    world.apply([Update(replace(world.snapshot.cluster, has_data_locations=False))])
    world.migrate()
    world.kill("n1")
    world.run(project(name="shop_db"))
    assert not world.starts
    assert "is down" in world.wait_reason("shop_db")


def test_a_global_service_is_not_checked():
    world = FolderWorld(2, n1=FILLED, n2=EMPTY)
    world.run(project(is_global=True))
    world.kill("n1")
    world.settle()
    assert "n2" in world.nodes_of("db")


def test_a_drain_warns_that_the_service_will_wait():
    world = created_on_n1()
    node = world.snapshot.node("n1")
    assert node is not None
    drained = replace(node.spec, availability=Availability.DRAIN)
    (impact,) = predict_loss(world.snapshot, (), specs={"n1": drained}, now=world.clock.now()).services
    assert (impact.outcome, PATH in impact.cause) == ("stays down", True)
    assert impact.cause.startswith("waits for")


@pytest.mark.long
@pytest.mark.parametrize("limit", [0, 1, 2])
def test_a_short_task_history_does_not_make_a_task_try_nodes_for_ever(limit: int):
    world = FolderWorld(8, n1=FILLED)
    cluster = world.snapshot.cluster
    assert cluster is not None
    world.apply([Update(replace(cluster, spec=replace(cluster.spec, task_history_retention_limit=limit)))])
    world.run(project(found="filled:n1"))
    # Real nodes are slow enough for the reaper to run between two tries.
    world.after_round.append(lambda _: world.apply(reap(world.snapshot, world.service("db").id, now=0.0).changes))
    world.set_availability("n1", Availability.DRAIN)
    assert "is drained" in world.wait_reason("db")
    world.set_availability("n1", Availability.ACTIVE)
    assert (world.nodes_of("db"), len(world.tasks("db"))) == (["n1"], limit + 1)


@pytest.mark.parametrize("mount", [LOCAL, replace(BIND, source="/srv/other")], ids=["a volume", "another folder"])
def test_the_last_working_version_needs_a_folder_that_a_failed_update_has_replaced(mount: Mount):
    world = created_on_n1()
    world.missing.add("db:typo")
    world.run(project(mount, image="db:typo"))

    world.set_availability("n1", Availability.DRAIN)
    assert not world.nodes_of("db")
    assert f"which has host folder {PATH} and is drained" in world.wait_reason("db")
    assert "--availability active" in world.remedies()[0]

    world.disks["n1"] = EMPTY
    world.set_availability("n1", Availability.ACTIVE)
    assert not world.nodes_of("db")


# -- services that `up` has not deployed

STACK = {STACK_LABEL: "shop"}
outside_projects = pytest.mark.parametrize("labels", [{}, STACK], ids=["service create", "stack deploy"])


@outside_projects
@pytest.mark.parametrize("source", [PATH, "/srv/{{.Service.Name}}-{{.Task.Slot}}", "/srv/{{.Node.Hostname}}"])
def test_any_service_moves_only_to_a_node_that_has_the_content(labels: dict[str, str], source: str):
    world = FolderWorld(n1=EMPTY, n2=EMPTY, n3=EMPTY)
    world.run(mounting(replace(BIND, source=source), labels=labels))
    world.set_availability("n1", Availability.DRAIN)
    assert world.starts == [("n1", EMPTY)]
    assert "is drained" in world.wait_reason("db")
    assert "--failover always db" in world.remedies()[-1]

    world.disks["n3"] = FILLED
    world.run(mounting(replace(BIND, source=source), labels=labels, image="db:2"))
    assert world.starts[1:] == [("n3", FILLED)]


@outside_projects
@pytest.mark.parametrize("state", [MISSING, EMPTY])
def test_an_unmounted_disk_does_not_become_an_empty_database(labels: dict[str, str], state: FolderState):
    world = FolderWorld(1, n1=EMPTY)
    spec = mounting(replace(BIND, create_source=True), labels=labels)
    world.run(spec)
    world.remove("db")
    world.settle()

    world.disks["n1"] = state
    world.run(spec)
    assert (world.starts, world.disks) == ([("n1", EMPTY)], {"n1": state})


@pytest.mark.parametrize(("creates", "required"), [(False, FolderState.UNKNOWN), (True, MISSING)])
def test_a_missing_folder_is_created_only_if_the_mount_asks_for_that(creates: bool, required: FolderState):
    world = FolderWorld(1)
    world.create(mounting(replace(BIND, create_source=creates)))
    world.dead.add("n1")  # its agent starts nothing
    world.round()
    (assigned,) = assignments_of(world.snapshot, "n1").tasks.values()
    assert [(folder.state, folder.is_created) for folder in assigned.task.required_folders] == [(required, False)]


def test_a_service_that_always_fails_over_starts_on_an_empty_folder():
    world = FolderWorld(2, n1=EMPTY, n2=EMPTY)
    world.run(mounting(BIND, labels=FAILS_OVER))
    world.kill("n1")
    world.settle()
    assert world.starts == [("n1", EMPTY), ("n2", EMPTY)]


@outside_projects
def test_new_replicas_may_have_a_folder_on_each_node_and_then_keep_it(labels: dict[str, str]):
    world = FolderWorld(n1=EMPTY, n2=EMPTY, n3=EMPTY)
    world.run(mounting(BIND, labels=labels, max_replicas=1))
    world.run(mounting(BIND, labels=labels, max_replicas=1, replicas=2))
    assert world.nodes_of("db") == ["n1", "n2"]
    world.set_availability("n2", Availability.DRAIN)
    assert world.nodes_of("db") == ["n1"]


@pytest.mark.parametrize(("labels", "node_id"), [({}, "n2"), (STACK, "n1")], ids=["service create", "stack deploy"])
def test_only_the_services_of_one_stack_follow_each_other_to_a_folder(labels: dict[str, str], node_id: str):
    world = FolderWorld(n1=EMPTY, n2=EMPTY, n3=EMPTY)
    world.run(mounting(BIND, labels=labels))
    world.run(mounting(read_only(BIND), labels=labels, name="backup"))
    assert world.nodes_of("backup") == [node_id]


@pytest.mark.parametrize(("before", "after"), [({}, STACK), (STACK, {})])
def test_a_service_keeps_its_folder_when_it_is_created_again_in_another_way(
    before: dict[str, str], after: dict[str, str]
):
    world = FolderWorld(2, n1=EMPTY, n2=EMPTY)
    world.run(mounting(BIND, labels=before))
    world.remove("db")
    world.set_availability("n1", Availability.DRAIN)
    world.run(mounting(BIND, labels=after))
    assert world.starts == [("n1", EMPTY)]


@pytest.mark.parametrize("source", [PATH, "/srv/{{.Task.Slot}}"])
def test_the_host_path_that_an_earlier_release_has_recorded_counts(source: str):
    world = FolderWorld(2, n1=FILLED, n2=EMPTY)
    location = new_location(world.snapshot, Storage(source, StorageKind.HOST_PATH), "n1")
    world.apply([Create(replace(location, slots=(DataUse("db", 1, has_run=True),)))])
    world.set_availability("n1", Availability.DRAIN)
    world.run(mounting(replace(BIND, source=source)))
    assert not world.starts
    world.set_availability("n1", Availability.ACTIVE)
    assert world.starts == [("n1", FILLED)]


def test_a_task_that_runs_at_the_upgrade_is_protected_and_not_restarted():
    world = FolderWorld(2, n1=FILLED, n2=EMPTY)
    world.set_features("n1")  # so the task starts without a check, and reports nothing
    world.run(mounting(BIND))
    (task,) = world.running("db")
    world.apply([Delete("location", record.id, record.version) for record in world.snapshot.all(DataLocation)])

    world.set_features("n1", HOST_FOLDERS, *TASK_FEATURES)
    world.settle()
    assert [each.id for each in world.tasks("db")] == [task.id]
    world.set_availability("n1", Availability.DRAIN)
    assert not world.starts


def drained_with_copies(spec: ServiceSpec, **disk_ids: str) -> FolderWorld:
    world = FolderWorld(n1=FILLED, n2=FILLED, n3=FILLED)
    world.disk_ids = disk_ids
    world.run(spec)
    assert world.nodes_of("db") == ["n1"]
    world.set_availability("n1", Availability.DRAIN)
    return world


@pytest.mark.parametrize("way_on", ["constraint", "removal", "failover"])
def test_a_writer_does_not_continue_in_the_separate_folder_of_another_node(way_on: str):
    world = drained_with_copies(mounting(BIND), n1="a", n2="b", n3="c")
    assert (world.running("db"), world.starts) == ([], [("n1", FILLED)])
    assert "--constraint-add" in " ".join(world.remedies())

    if way_on == "removal":
        world.remove_node("n1")
        world.update(mounting(BIND, image="db:2"))
    else:
        world.update(mounting(BIND, on="n2") if way_on == "constraint" else mounting(BIND, labels=FAILS_OVER))
    world.settle()
    assert world.running("db")


@pytest.mark.parametrize(
    ("mount", "disk_ids"),
    [(read_only(BIND), {"n1": "a", "n2": "b", "n3": "c"}), (BIND, {}), (BIND, {"n1": "the file server's disk"})],
)
def test_a_reader_and_a_writer_of_shared_storage_move(mount: Mount, disk_ids: dict[str, str]):
    assert drained_with_copies(mounting(mount), **disk_ids).running("db")


@pytest.mark.parametrize("other", [MISSING, EMPTY])
def test_a_first_task_goes_to_the_node_that_has_the_content(other: FolderState):
    world, spec = FolderWorld(n1=other, n2=other, n3=FILLED), mounting(BIND)
    assert paths_to_search(world.snapshot, [spec]) == {id: {PATH} for id in world.disks}

    lacking = needs_pb2.PathQueryResult(**{other.name.lower(): [PATH]})
    answers = {"n1": lacking, "n2": lacking, "n3": needs_pb2.PathQueryResult()}
    plan = create_service(world.snapshot, spec, new_id=world.new_id, hooks=())
    world.apply(with_found_folders(world.snapshot, plan, answers).changes)
    world.settle()
    assert world.starts == [("n3", FILLED)]
    assert not paths_to_search(world.snapshot, [spec])


def test_a_folder_in_tmp_keeps_its_node_and_may_be_cleared_there():
    mount = replace(BIND, source="/tmp/pgdata")
    world = FolderWorld(n1=EMPTY, n2=EMPTY, n3=EMPTY)
    world.run(mounting(mount))
    world.set_availability("n1", Availability.DRAIN)
    assert not world.running("db")

    world.disks["n1"] = EMPTY  # as after a reboot
    world.set_availability("n1", Availability.ACTIVE)
    assert world.nodes_of("db") == ["n1"]
