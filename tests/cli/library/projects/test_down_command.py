"""What `down` deletes: the real command, manager and agent's removal, with the node's volumes in memory."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, a_revision, a_service
from msgspec.structs import replace

from pyswarm.cli.client.storage import stack_volumes
from pyswarm.cli.commands import confirmation
from pyswarm.cli.commands.compose import down as down_command
from pyswarm.cli.commands.compose import questions
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.library.projects.volumes.takeover import with_project_label
from pyswarm.cli.library.up import down
from pyswarm.cli.library.up.written_files import Writes
from pyswarm.common.rules.node_support.agent_features import TASK_FEATURES
from pyswarm.manager.features.volumes.api.stack_volumes import StackVolumesServicer
from pyswarm.manager.features.volumes.local import stack_volumes as stack_volume_rules
from pyswarm.manager.store.changes import Create, Delete
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.volumes import ManagedVolume
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob, VolumeJobResult
from pyswarm.worker.agent.node_storage import _remove_volume

pytestmark = pytest.mark.long

PROJECT = """\
name: shop
services:
  db: {image: registry.test/db, volumes: [data:/data, shared:/shared, archive:/archive]}
  report: {image: registry.test/report, profiles: [tools], volumes: [shared:/shared]}
volumes:
  data: {}
  shared: {}
  archive: {external: true, name: shop_archive}
"""
ALL = {"shop_data", "shop_shared", "shop_archive"}
UPLOADS = "shop_dir.uploads"


class Shop:
    """The deployed project. It stands for the runtime of the only node, which has `volumes`."""

    def __init__(self, live: LiveManager) -> None:
        self.live = live
        self.volumes = {name: runtime_pb2.Volume(name=name, labels={STACK_LABEL: "shop"}) for name in ALL}
        self.volumes["shop_archive"].ClearField("labels")
        self.copies: dict[str, str] = {}
        access: Any = {"store": live.store, "writer": live.writer, "consensus": live.consensus}
        self._servicer = StackVolumesServicer(recorder=AsyncMock(), query_node=self._query_node, **access)

    @property
    def services(self) -> set[str]:
        return {service.spec.name for service in self.live.snapshot.services()}

    @property
    def expected_volumes(self) -> set[str]:
        """Those for whose data a new task would wait."""
        return {location.storage.name for location in self.live.snapshot.all(DataLocation) if location.slots}

    @property
    def recorded_copies(self) -> dict[str, int]:
        return {copy.id: copy.size_bytes for volume in self.live.snapshot.all(ManagedVolume) for copy in volume.copies}

    def deploy(self, file: Path, *, project_label: str = "shop") -> None:
        project = load_project(ProjectOptions(files=(str(file),), profiles=("tools",)))
        for translated in translate_project(project, DeployedMounts()).stack.services:
            spec = replace(translated, task_template=replace(translated.task_template, networks=()))
            service = a_service(spec.name, spec=with_project_label(spec, project_label), version=0)
            self.live.write(Create(service), Create(a_revision(service, version=0)))
        self.live.until(
            lambda: self.expected_volumes == set(self.volumes) and all(map(self.live.running, self.services))
        )

    def stub(self, _client: Any) -> Any:
        def method(name: str) -> AsyncMock:
            return AsyncMock(
                side_effect=lambda request, **_: self.live.do(getattr(self._servicer, name)(request, None))
            )

        return SimpleNamespace(
            **{name: method(name) for name in ("ListStackVolumes", "RemoveStackVolume", "RemoveNodeVolume")}
        )

    async def _query_node(self, _node_id: str, query: bytes) -> bytes:
        runtime: Any = self
        if not any(
            field.name in ("remove_volume", "retire_volume")
            for field, _ in pb.NodeStorageQuery.FromString(query).ListFields()
        ):
            volumes = [pb.NodeVolume(volume=volume) for volume in self.volumes.values()]
            return pb.NodeStorageReport(volumes=volumes).SerializeToString()
        return (await _remove_volume(runtime, runtime, pb.NodeStorageQuery.FromString(query))).SerializeToString()

    async def ListVolumes(self, _request: Any) -> runtime_pb2.ListVolumesResponse:
        return runtime_pb2.ListVolumesResponse(volumes=self.volumes.values())

    async def RemoveVolume(self, request: runtime_pb2.RemoveVolumeRequest) -> None:
        self.volumes.pop(request.name, None)

    async def RunVolumeJob(self, job: VolumeJob) -> VolumeJobResult:
        (volume,) = job.volumes
        assert (job.action, volume.copy_id in self.recorded_copies) == (VolumeJob.RETIRE, True)
        self.copies[volume.copy_id] = self.volumes.pop(volume.name).name
        return VolumeJobResult(volumes=[{"size_bytes": 7}])


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (folder := tmp_path / "shop").mkdir()
    monkeypatch.chdir(folder)
    (folder / "compose.yaml").write_text(PROJECT)
    return folder / "compose.yaml"


@pytest.fixture
def cluster(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        node = a_node("n1")
        live.add(replace(node, description=replace(node.description, features=TASK_FEATURES)))
        shop = Shop(live)
        monkeypatch.setattr(stack_volumes, "_stub", shop.stub)
        monkeypatch.setattr(stack_volumes, "_POLL_SECONDS", 0.01)
        monkeypatch.setattr(down, "remove_stack_images", AsyncMock(return_value=[]))
        yield shop


@pytest.fixture
def shop(cluster: Shop, file: Path) -> Shop:
    cluster.deploy(file)
    return cluster


@pytest.fixture
def gallery(cluster: Shop, file: Path) -> Shop:
    """The project with a service that writes ./uploads."""
    web = "  web: {image: registry.test/web, depends_on: [db], volumes: [./uploads:/uploads]}\n"
    file.write_text(PROJECT.replace("services:\n", f"services:\n{web}"))
    cluster.volumes[UPLOADS] = runtime_pb2.Volume(name=UPLOADS, created_at=5.0, labels={STACK_LABEL: "shop"})
    cluster.deploy(file)
    return cluster


def test_data_is_deleted_only_with_the_volumes_flag(pyswarm: Any, shop: Shop) -> None:
    assert "delete  volume shop_data on n1" in pyswarm.ok("down", "--volumes", "--dry-run")
    assert (len(shop.services), set(shop.volumes)) == (2, ALL)
    assert "Data is kept" in pyswarm.ok("down", "--profile", "tools", "--yes")
    assert (shop.services, set(shop.volumes), shop.expected_volumes) == (set(), ALL, ALL)
    pyswarm.ok("down", "--volumes")
    assert set(shop.volumes) == shop.expected_volumes == {"shop_archive"}


def test_a_service_of_an_inactive_profile_stays_with_its_volumes(pyswarm: Any, shop: Shop) -> None:
    pyswarm.ok("down", "--volumes")
    assert (shop.services, set(shop.volumes)) == ({"shop_report"}, {"shop_shared", "shop_archive"})


def test_without_files_and_services_the_node_recognizes_an_external_volume(pyswarm: Any, shop: Shop) -> None:
    pyswarm.ok("stack", "rm", "shop")
    assert "Kept volume shop_archive on n1" in pyswarm.ok("down", "--name", "shop", "--volumes")
    assert set(shop.volumes) == shop.expected_volumes == {"shop_archive"}


def test_a_stack_of_the_same_name_from_another_project_is_refused(pyswarm: Any, cluster: Shop, file: Path) -> None:
    cluster.deploy(file, project_label="other")
    assert "was not deployed from this project" in pyswarm.fails("down", "--volumes")
    assert (len(cluster.services), set(cluster.volumes)) == (2, ALL)


def test_a_volume_on_other_storage_fails_the_command_but_not_the_other_removals(pyswarm: Any, shop: Shop) -> None:
    shop.volumes["shop_data"].driver = "sshfs"
    assert "failed to delete volume shop_data on n1" in pyswarm.fails("down", "--name", "shop", "--volumes")
    assert set(shop.volumes) == shop.expected_volumes == {"shop_data", "shop_archive"}


def test_the_volumes_of_a_node_that_is_down_are_neither_deleted_nor_forgotten(pyswarm: Any, shop: Shop) -> None:
    pyswarm.ok("down", "--name", "shop")
    shop.live.node_is("n1", NodeState.DOWN)
    assert "its node n1 is down" in pyswarm.fails("down", "--volumes")
    assert set(shop.volumes) == shop.expected_volumes == ALL


def test_a_name_with_a_file_still_spares_what_the_file_leaves_out(pyswarm: Any, shop: Shop, file: Path) -> None:
    pyswarm.ok("down", "--name", "shop", "-f", str(file), "--volumes")
    assert (shop.services, set(shop.volumes)) == ({"shop_report"}, {"shop_shared", "shop_archive"})


def test_a_name_selects_the_stack_of_another_project_too(pyswarm: Any, cluster: Shop, file: Path) -> None:
    cluster.deploy(file, project_label="other")
    pyswarm.ok("down", "--name", "shop", "-f", str(file))
    assert cluster.services == {"shop_report"}


def test_a_name_alone_ignores_the_file_in_the_current_folder(pyswarm: Any, shop: Shop) -> None:
    pyswarm.ok("down", "--name", "shop")
    assert shop.services == set()


@pytest.mark.parametrize(("flag", "are_limited"), [("--rmi", [False]), ("--volumes", [True]), ("--yes", [])])
def test_images_go_only_with_rmi_and_seeds_also_with_the_volumes(pyswarm: Any, shop: Shop, flag, are_limited) -> None:
    output = pyswarm.ok("down", flag)
    assert [not call.kwargs["only"]("shop_db") for call in down.remove_stack_images.call_args_list] == are_limited
    assert ("saved files stay" in output, "shop_data" in shop.volumes) == (flag == "--volumes", flag != "--volumes")


def test_a_project_without_data_gets_no_note_about_it(pyswarm: Any, cluster: Shop) -> None:
    for flag in ("--yes", "--volumes"):
        result = pyswarm.run("down", "--name", "shop", flag)
        assert (result.status, result.out, result.err) == (0, "", "Stack shop has no services.\n")


@pytest.mark.parametrize(
    ("flags", "agrees", "is_removed"),
    [("", False, False), ("", True, True), ("--discard-writes", False, True), ("--yes", False, True)],
)
def test_written_files_are_lost_only_with_the_users_consent(
    pyswarm, shop: Shop, monkeypatch, flags, agrees, is_removed
):
    monkeypatch.setattr(down, "describe_writes", AsyncMock(return_value=Writes(["db.1 wrote /a"], [])))
    monkeypatch.setattr(questions, "accepts", lambda *_, **__: agrees)
    assert ("db.1 wrote /a" in pyswarm.run("down", "--dry-run", *flags.split()).err) == (not flags)
    pyswarm.run("down", *flags.split())
    assert ("shop_db" not in shop.services) == is_removed


def test_the_volumes_of_a_removed_node_are_forgotten_with_a_warning(pyswarm: Any, shop: Shop, monkeypatch) -> None:
    pyswarm.ok("down", "--name", "shop")
    monkeypatch.setattr(stack_volume_rules, "has_stopping_tasks", Mock(side_effect=AssertionError("they never stop")))
    shop.live.write(Delete("node", "n1", shop.live.snapshot.node("n1").version))
    assert "has left the cluster" in pyswarm.run("down", "--volumes").err
    assert (set(shop.volumes), shop.expected_volumes) == (ALL, {"shop_archive"})


def test_a_volume_goes_once_its_last_task_container_has_gone(pyswarm: Any, shop: Shop, monkeypatch) -> None:
    answers = [pb.NodeStorageAnswer(has_task_containers=True), pb.NodeStorageAnswer(is_removed=True)]
    query_node = AsyncMock(side_effect=[answer.SerializeToString() for answer in answers])
    monkeypatch.setattr(shop._servicer, "_query_node", query_node)
    assert "Deleted volume shop_data" in pyswarm.ok("down", "--volumes")
    assert query_node.await_count == 2


def test_a_declared_volume_goes_without_its_label_but_not_before_its_tasks(
    pyswarm: Any, shop: Shop, monkeypatch
) -> None:
    shop.volumes["shop_data"].ClearField("labels")
    monkeypatch.setattr(stack_volume_rules, "has_stopping_tasks", is_stopping := Mock(side_effect=[True, False]))
    assert "warning" not in pyswarm.run("down", "--volumes").err.lower()
    assert ("shop_data" in shop.volumes, is_stopping.call_count) == (False, 2)


def test_what_stays_despite_the_volumes_flag_is_named(pyswarm: Any, shop: Shop, monkeypatch) -> None:
    for name, value in (("unlisted_volumes", ["media"]), ("deletable_volumes", []), ("has_writable_folder", True)):
        monkeypatch.setattr(down, name, Mock(return_value=value))
    assert pyswarm.run("down", "--dry-run").err == ""
    result = pyswarm.run("down", "--volumes")
    assert ("volume media is not deleted" in result.err, "saved files stay" in result.out) == (True, True)


@pytest.mark.parametrize("commands", [["down -v"], ["down --name shop -v"], ["down", "down -v"]])
def test_a_script_gets_a_fresh_start_and_a_copy_of_each_folder(pyswarm: Any, gallery: Shop, commands) -> None:
    assert pyswarm.ok("down", "--name", "shop", "-v", "--dry-run").count("on n1, and retain a copy") == 1
    output = "".join(pyswarm.ok(*command.split()) for command in commands)
    ((id, name),) = gallery.copies.items()
    assert (name, gallery.recorded_copies) == (UPLOADS, {id: 7})
    assert {UPLOADS, "shop_data"}.isdisjoint({*gallery.volumes, *gallery.expected_volumes})
    assert output.count("data restore") == output.count(f"pyswarm data restore -y {id[:12]}\n") == 1


@pytest.mark.parametrize(
    ("flags", "answers", "stays"), [("-v", [""], True), ("-v", ["y"], False), ("-v -y", [], False), ("", [], True)]
)
def test_a_terminal_is_asked_and_the_default_keeps_folders(pyswarm, gallery: Shop, monkeypatch, flags, answers, stays):
    monkeypatch.setattr(down_command, "has_terminal", lambda: True)
    monkeypatch.setattr(confirmation, "has_terminal", lambda: True)
    result = pyswarm.run("down", *flags.split(), input="".join(f"{answer}\n" for answer in answers))
    assert (result.status, "./uploads: volume" in result.err) == (0, bool(answers))
    assert (UPLOADS in gallery.volumes, not gallery.copies, "Data is kept" in result.out) == (stays,) * 3
    assert ("shop_data" in gallery.volumes) == (not flags)
    assert "shop_report is kept" in result.out


@pytest.mark.parametrize("has_run", [False, True])
def test_repeating_an_interrupted_removal_names_its_one_copy(pyswarm, gallery: Shop, monkeypatch, has_run) -> None:
    async def interrupted(job: VolumeJob) -> None:
        if has_run:
            await Shop.RunVolumeJob(gallery, job)
        raise FailedPrecondition("the runtime has stopped")

    with monkeypatch.context() as patch:
        patch.setattr(gallery, "RunVolumeJob", interrupted)
        pyswarm.fails("down", "-v")
    result = pyswarm.run("down", "-v")
    (id,) = gallery.copies
    assert (id[:12] in result.out, result.err, list(gallery.recorded_copies)) == (True, "", [id])


def test_a_declared_volume_is_deleted_even_if_named_like_a_folder(pyswarm, gallery: Shop, file, monkeypatch) -> None:
    monkeypatch.setattr(down_command, "has_terminal", lambda: True)
    file.write_text(PROJECT + "  dir.uploads: {}\n")
    pyswarm.ok("down", "-v")
    assert (UPLOADS in gallery.volumes, gallery.copies) == (False, {})


@pytest.mark.parametrize(
    ("arguments", "services", "deleted"),
    [
        ("web", {"shop_db", "shop_report"}, set()),
        ("-v web", {"shop_db", "shop_report"}, {UPLOADS}),
        ("-v db", {"shop_report"}, {UPLOADS, "shop_data"}),
        ("-v report", {"shop_db", "shop_web"}, set()),
        ("-v --name shop web", {"shop_db", "shop_report"}, {UPLOADS}),
    ],
)
def test_a_service_goes_with_its_dependents_and_unshared_volumes(pyswarm, gallery: Shop, arguments, services, deleted):
    result = pyswarm.run("down", *arguments.split())
    assert (result.status, result.err, "profile" in result.out) == (0, "", False)
    assert (gallery.services, {*ALL, UPLOADS} - set(gallery.volumes)) == (services, deleted)


def test_a_removed_services_volumes_go_only_if_that_service_is_named(pyswarm: Any, gallery: Shop) -> None:
    pyswarm.ok("down", "db")
    assert "Did you mean" in pyswarm.fails("down", "-v", "reprot")
    assert "has no service reprot" in pyswarm.run("down", "-v", "--name", "shop", "reprot").err
    pyswarm.ok("down", "-v", "--rmi", "local", "report")
    assert not down.remove_stack_images.call_args.kwargs["only"]("shop_db")
    assert set(gallery.volumes) == {UPLOADS, "shop_data", "shop_archive"}
    assert pyswarm.run("down", "-v", "db").err == "Stack shop has no services.\n"
    assert set(gallery.volumes) == {UPLOADS, "shop_archive"}


def test_volume_rm_reaches_another_node_but_spares_what_a_service_needs(pyswarm: Any, shop: Shop) -> None:
    remove = ("volume", "rm", "--node", "n1", "shop_data")
    assert "in use by service shop_db" in pyswarm.fails(*remove, "--yes")
    pyswarm.ok("down")
    assert "--yes" in pyswarm.fails(*remove)
    assert set(shop.volumes) == ALL

    pyswarm.ok(*remove, "--yes")
    assert set(shop.volumes) == ALL - {"shop_data"}
    assert "shop_data" not in shop.expected_volumes
    assert "no volume shop_data" in pyswarm.fails(*remove, "--yes")
