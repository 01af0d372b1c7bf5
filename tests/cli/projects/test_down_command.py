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

from pyswarm.cli.client import stack_volumes
from pyswarm.cli.commands.projects import down, written_files
from pyswarm.cli.commands.projects.written_files import Writes
from pyswarm.cli.projects.loading import ProjectOptions, load_project
from pyswarm.cli.projects.mounts import DeployedMounts
from pyswarm.cli.projects.pipeline import translate_project
from pyswarm.cli.projects.takeover import with_project_label
from pyswarm.common.rules.agent_features import TASK_FEATURES
from pyswarm.manager.features.volumes import stack_volumes as stack_volume_rules
from pyswarm.manager.features.volumes.api.stack_volumes import StackVolumesServicer
from pyswarm.manager.store.changes import Create, Delete
from pyswarm.proto.model.objects import STACK_LABEL, VolumeHome
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2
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


class Shop:
    """The deployed project. It stands for the runtime of the only node, which has `volumes`."""

    def __init__(self, live: LiveManager) -> None:
        self.live = live
        self.volumes = {name: runtime_pb2.Volume(name=name, labels={STACK_LABEL: "shop"}) for name in ALL}
        self.volumes["shop_archive"].ClearField("labels")
        access: Any = {"store": live.store, "writer": live.writer, "consensus": live.consensus}
        self._servicer = StackVolumesServicer(recorder=AsyncMock(), query_node=self._query_node, **access)

    @property
    def services(self) -> set[str]:
        return {service.spec.name for service in self.live.snapshot.services()}

    @property
    def expected_volumes(self) -> set[str]:
        """Those for whose data a new task would wait."""
        return {name for home in self.live.snapshot.all(VolumeHome) for name in home.volumes}

    def deploy(self, file: Path, *, project_label: str = "shop") -> None:
        project = load_project(ProjectOptions(files=(str(file),), profiles=("tools",)))
        for translated in translate_project(project, DeployedMounts()).stack.services:
            spec = replace(translated, task_template=replace(translated.task_template, networks=()))
            service = a_service(spec.name, spec=with_project_label(spec, project_label), version=0)
            self.live.write(Create(service), Create(a_revision(service, version=0)))
        self.live.until(lambda: self.expected_volumes == ALL and all(map(self.live.running, self.services)))

    def stub(self, _client: Any) -> Any:
        def method(name: str) -> AsyncMock:
            return AsyncMock(
                side_effect=lambda request, **_: self.live.do(getattr(self._servicer, name)(request, None))
            )

        return SimpleNamespace(**{name: method(name) for name in ("ListStackVolumes", "RemoveStackVolume")})

    async def _query_node(self, _node_id: str, query: bytes) -> bytes:
        runtime: Any = self
        return (await _remove_volume(runtime, pb.NodeStorageQuery.FromString(query))).SerializeToString()

    async def ListVolumes(self, _request: Any) -> runtime_pb2.ListVolumesResponse:
        return runtime_pb2.ListVolumesResponse(volumes=self.volumes.values())

    async def RemoveVolume(self, request: runtime_pb2.RemoveVolumeRequest) -> None:
        del self.volumes[request.name]


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (folder := tmp_path / "shop").mkdir()
    monkeypatch.chdir(folder)
    (folder / "compose.yaml").write_text(PROJECT)
    return folder / "compose.yaml"


@pytest.fixture
def cluster(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.upgrade()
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
    assert [call.kwargs["only"] is not None for call in down.remove_stack_images.call_args_list] == are_limited
    assert ("kept files stay" in output, "shop_data" in shop.volumes) == (flag == "--volumes", flag != "--volumes")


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
    monkeypatch.setattr(written_files, "confirm", lambda *_, **__: agrees)
    assert ("db.1 wrote /a" in pyswarm.run("down", "--dry-run", *flags.split()).err) == (not flags)
    pyswarm.run("down", *flags.split())
    assert ("shop_db" not in shop.services) == is_removed


def test_the_volumes_of_a_removed_node_are_forgotten_with_a_warning(pyswarm: Any, shop: Shop, monkeypatch) -> None:
    pyswarm.ok("down", "--name", "shop")
    monkeypatch.setattr(stack_volume_rules, "has_stopping_tasks", Mock(side_effect=AssertionError("they never stop")))
    shop.live.write(Delete("node", "n1", shop.live.snapshot.node("n1").version))
    assert "has left the cluster" in pyswarm.run("down", "--volumes").err
    assert (set(shop.volumes), shop.expected_volumes) == (ALL, {"shop_archive"})


def test_an_agent_that_ignores_the_removal_is_reported(pyswarm: Any, shop: Shop, monkeypatch) -> None:
    monkeypatch.setattr(shop._servicer, "_query_node", AsyncMock(return_value=b""))
    assert "too old to remove volumes" in pyswarm.fails("down", "--name", "shop", "--volumes")
    assert shop.expected_volumes == ALL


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
    assert ("volume media is not deleted" in result.err, "kept files stay" in result.out) == (True, True)
