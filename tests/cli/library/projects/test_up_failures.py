"""What a failed or overtaken `up` leaves behind: the real command and manager, with builds and folders in memory."""

import hashlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from lib.fakes.control import serving
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay
from msgspec.structs import replace

from pyswarm.cli.client.storage import stack_volumes
from pyswarm.cli.library.projects import images
from pyswarm.cli.library.up import attempt, conversion, submission
from pyswarm.common.rules.node_support.agent_features import TASK_FEATURES
from pyswarm.common.rules.storage.mount_claims import EXCLUSIVE_MOUNTS
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import layers_pb2, runtime_pb2, runtime_pb2_grpc
from pyswarm.proto.v1 import node_storage_pb2 as pb

pytestmark = pytest.mark.long

QUICK = "deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}"


class Storage:
    """The cluster's images, and the node's volume of ./src. `merged` has the image that it has merged, by subpath."""

    def __init__(self) -> None:
        self.images: list[layers_pb2.ClusterImageStatus] = []
        self.merged: dict[str, str] = {}
        self.volumes: list[str] = []

    async def build_images(self, _settings: Any, _client: Any, statuses: Any, **_options: Any) -> dict[str, str]:
        references = {}
        for name, status in statuses.items():
            digest = hashlib.sha256(status.inputs_digest.encode()).hexdigest()
            references[name] = status.reference or f"{name}:latest@sha256:{digest}"
            if not status.reference:
                image = layers_pb2.ClusterImageStatus(reference=references[name], inputs_digest=status.inputs_digest)
                self.images.append(image)
        return references

    async def ListStackVolumes(self, _request: Any, **_options: Any) -> pb.ListStackVolumesResponse:
        return pb.ListStackVolumesResponse(volumes=[{"name": name, "node_id": "n1"} for name in self.volumes])

    async def GetImageVolumes(self, _request: Any, **_options: Any) -> pb.GetImageVolumesResponse:
        return pb.GetImageVolumesResponse(volumes={})

    async def query_node(self, _node_id: str, query: bytes) -> bytes:
        request = pb.QueryFolderRequest(query=pb.NodeStorageQuery.FromString(query).folder)
        return pb.NodeStorageAnswer(folder=await self.QueryFolder(request)).SerializeToString()

    async def QueryFolder(self, request: pb.QueryFolderRequest, **_options: Any) -> runtime_pb2.FolderStatus:
        status = runtime_pb2.FolderStatus(is_mergeable=True, keeps_all=True, images=self.merged)
        if request.query.forgets_order:
            self.merged = {}
        return status


@pytest.fixture
def storage(monkeypatch: pytest.MonkeyPatch) -> Storage:
    storage = Storage()
    monkeypatch.setattr(stack_volumes, "_stub", lambda _client: storage)
    monkeypatch.setattr(images, "list_cluster_images", AsyncMock(return_value=storage.images))
    monkeypatch.setattr(submission, "build_images", storage.build_images)
    return storage


@pytest.fixture
def manager(pyswarm: Any, storage: Storage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LiveManager]:
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    node = with_overlay(a_node("n1"))
    description = replace(node.description, features=(*TASK_FEATURES, EXCLUSIVE_MOUNTS), allowance=Allowance())
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.query_node = storage.query_node
        live.add(replace(node, description=description))
        yield live


def write_project(*, db: int, web: int, web_volumes: str = "[]") -> None:
    Path("compose.yaml").write_text(f"""\
services:
  db: {{image: "localhost/db@sha256:{db:064}", {QUICK}}}
  web: {{image: "localhost/web@sha256:{web:064}", depends_on: [db], volumes: {web_volumes}, {QUICK}}}
""")


@pytest.mark.parametrize("db", [1, 2], ids=["after the only stage", "between two stages"])
def test_a_stack_that_is_removed_during_the_rollout_stays_removed(pyswarm, manager, monkeypatch, db):
    async def remove_and_watch(client: Any, *arguments: Any, **options: Any) -> submission.Outcome:
        await client.remove_stack("shop")
        return await submission.watch_release(client, *arguments, **options)

    write_project(db=1, web=1)
    pyswarm.ok("up", "--no-wait")
    write_project(db=db, web=2)
    monkeypatch.setattr(attempt, "watch_release", remove_and_watch)

    assert "another command has" in pyswarm.fails("up")
    assert not list(manager.snapshot.services())


def test_the_plan_names_the_restore_point_of_an_image_that_is_yet_to_be_built(pyswarm, manager):
    Path("compose.yaml").write_text("services: {db: {build: ., volumes: ['data:/data']}}\nvolumes: {data: {}}")
    Path("Dockerfile").write_text("FROM scratch\n")
    pyswarm.ok("up", "--no-wait")
    manager.until(lambda: bool(manager.running("shop_db")))
    assert "restore point" not in pyswarm.ok("up", "--dry-run")

    Path("Dockerfile").write_text("FROM scratch\nENV VERSION=2\n")
    assert "restore point of shop_data" in pyswarm.ok("up", "--dry-run").replace(" is taken", "")


def test_a_folder_with_other_files_is_still_repaired_after_a_failed_build(pyswarm, manager, storage, monkeypatch):
    Path("src").mkdir()
    Path("src/main.py").write_text("pass")
    write_project(db=1, web=1, web_volumes="[./src:/src]")
    pyswarm.ok("up", "--no-wait", "--yes")
    manager.until(lambda: bool(manager.running("shop_web")))
    storage.volumes = ["shop_dir.src"]
    storage.merged = {"": "the image of a service that was removed"}

    with monkeypatch.context() as patch:
        patch.setattr(submission, "build_images", AsyncMock(side_effect=FailedPrecondition("the build failed")))
        assert "the build failed" in pyswarm.fails("up", "--no-wait")

    plan = pyswarm.ok("up", "--no-wait")
    assert "shop_dir.src has other files" in plan
    manager.until(lambda: storage.merged == {})


def test_a_folder_with_other_files_is_still_repaired_after_a_failed_first_stage(pyswarm, manager, storage, monkeypatch):
    Path("src").mkdir()
    Path("src/main.py").write_text("pass")
    write_project(db=1, web=1, web_volumes="[./src:/src]")
    pyswarm.ok("up", "--no-wait", "--yes")
    manager.until(lambda: bool(manager.running("shop_web")))
    storage.volumes = ["shop_dir.src"]
    storage.merged = {"": "the image of a service that was removed"}

    write_project(db=2, web=1, web_volumes="[./src:/src]")  # web waits for db's new image
    manager.stuck.add(f"localhost/db@sha256:{2:064}")
    assert "shop_db failed" in pyswarm.fails("up", "--wait-timeout=1")
    assert storage.merged

    write_project(db=3, web=1, web_volumes="[./src:/src]")
    pyswarm.ok("up")
    assert storage.merged == {}, "the second stage restarts web, which may then merge its files"


def test_a_refusal_after_a_conversion_does_not_claim_that_nothing_was_changed(pyswarm, manager, monkeypatch):
    monkeypatch.setattr(conversion, "written_files", AsyncMock(return_value=[]))
    monkeypatch.setattr(conversion, "follow", AsyncMock())
    Path("src").mkdir()
    Path("src/main.py").write_text("pass")
    write_project(db=1, web=1, web_volumes="[{type: bind, source: ./src, target: /src, x-pyswarm: files}]")
    pyswarm.ok("up", "--no-wait")
    manager.until(lambda: bool(manager.running("shop_web")))

    Path("data").mkdir()
    Path("data/rows").write_text("1")
    data = "{type: bind, source: ./data, target: /data, x-pyswarm: data}"
    write_project(db=1, web=1, web_volumes=f"[./src:/src, {data}]")
    error = pyswarm.fails("up", "--no-wait")

    mounts = mounts_of(manager.snapshot.service_by_name("shop_web").spec.task_template)
    assert [mount.source for mount in mounts] == ["shop_dir.src"]
    assert "Nothing was deployed. Add --empty-data" in error


def test_no_recreate_lists_no_mounts_of_a_kept_service(pyswarm, manager):
    Path("src").mkdir()
    Path("src/main.py").write_text("pass")
    write_project(db=1, web=1)
    pyswarm.ok("up", "--no-wait")
    write_project(db=1, web=1, web_volumes="[./src:/src:ro]")
    scaled = ("up", "--dry-run", "--scale", "db=2")

    assert "./src" in pyswarm.ok(*scaled)
    assert "./src" not in pyswarm.ok(*scaled, "--no-recreate")


@pytest.mark.parametrize(("ports", "starts_again"), [("[]", False), ('["8080:80"]', True)], ids=["a step", "a server"])
def test_a_service_that_exited_with_0_starts_again_only_if_it_has_ports(pyswarm, manager, ports, starts_again):
    manager.add(a_node("node-1"))  # this machine, whose address `up` prints
    Path("compose.yaml").write_text(f'services: {{db: {{image: "localhost/db@sha256:{1:064}", ports: {ports}}}}}')
    pyswarm.ok("up", "--no-wait")
    manager.until(lambda: bool(manager.running("shop_db")))
    (task,) = manager.running("shop_db")
    manager.write(Update(replace(task, status=replace(task.status, state=TaskState.COMPLETE))))
    manager.until(lambda: not manager.snapshot.task(task.id).is_wanted)

    assert ("it has exited" in pyswarm.ok("up", "--no-wait")) == starts_again
    if starts_again:
        manager.until(lambda: bool(manager.running("shop_db")))


@pytest.mark.parametrize(
    ("tag", "pushed_at", "runs"),
    [("2", 1.0, "app:2"), ("latest", 3.0, "app:latest"), ("latest", 1.0, "shop_web:latest")],
)
def test_no_build_runs_the_named_image_if_the_cluster_has_it(pyswarm, manager, storage, tag, pushed_at, runs):
    Path("Dockerfile").write_text("FROM scratch\n")
    Path("compose.yaml").write_text("services: {web: {build: ., image: 'app:1'}}")
    pyswarm.ok("up", "--no-wait")
    storage.images[0].pushed_at = 2.0

    storage.images.append(layers_pb2.ClusterImageStatus(reference=f"app:{tag}@sha256:{2:064}", pushed_at=pushed_at))
    Path("compose.yaml").write_text(f"services: {{web: {{build: ., image: 'app:{tag}'}}}}")
    pyswarm.ok("up", "--no-wait", "--no-build")
    (web,) = manager.snapshot.services()
    assert web.spec.task_template.container_spec.image.partition("@")[0] == runs


class Registry(runtime_pb2_grpc.RuntimeServicer):
    """This node's runtime, whose registries have every image with the tag 2 or `latest`."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def ResolveImage(self, request: Any, _context: Any) -> runtime_pb2.ResolveImageResponse:
        self.asked.append(request.reference)
        if not request.reference.endswith((":2", ":latest")):
            raise NotFound(f"{request.reference} was not found")
        return runtime_pb2.ResolveImageResponse(digest=f"sha256:{2:064}")

    async def DescribeRemoteImage(self, _request: Any, _context: Any) -> runtime_pb2.RemoteImage:
        return runtime_pb2.RemoteImage(platforms=["linux/amd64"])


@pytest.mark.parametrize(
    ("image", "is_asked", "runs"),
    [
        ("r.test/app:2", True, "r.test/app:2"),
        ("r.test/app:3", True, "shop_web:latest"),
        ("r.test/app:latest", False, "shop_web:latest"),
        ("app:2", False, "shop_web:latest"),
    ],
)
def test_no_build_runs_the_named_image_if_its_registry_has_it(pyswarm, manager, image, is_asked, runs):
    Path("Dockerfile").write_text("FROM scratch\n")
    Path("compose.yaml").write_text("services: {web: {build: ., image: 'r.test/app:1'}}")
    pyswarm.ok("up", "--no-wait")

    Path("compose.yaml").write_text(f"services: {{web: {{build: ., image: '{image}'}}}}")
    registry = Registry()
    with serving(pyswarm.paths.runtime_socket, partial(runtime_pb2_grpc.add_RuntimeServicer_to_server, registry)):
        pyswarm.ok("up", "--no-wait", "--no-build")
    (web,) = manager.snapshot.services()
    name, _, digest = web.spec.task_template.container_spec.image.partition("@")
    assert (name, bool(digest), image in registry.asked) == (runs, True, is_asked)


def test_no_build_refuses_different_images_for_one_build(pyswarm, manager, storage):
    Path("Dockerfile").write_text("FROM scratch\n")
    Path("compose.yaml").write_text("services: {a: {build: ., image: 'app:1'}, b: {build: ., image: 'app:2'}}")
    storage.images += (layers_pb2.ClusterImageStatus(reference=f"app:{n}@sha256:{n:064}") for n in (1, 2))
    assert "app:1 and app:2 are different images" in pyswarm.fails("up", "--no-wait", "--no-build")


def test_the_plan_names_the_services_that_will_be_down_and_no_others(pyswarm, manager, storage):
    def up(version: int) -> str:
        services = {
            "db": "volumes: [data:/data]",
            "pair": "scale: 2",
        }
        lines = [
            f"  {key}: {{image: 'registry.test/{key}:{version}', {QUICK}, {more}}}" for key, more in services.items()
        ]
        Path("compose.yaml").write_text("\n".join(["name: shop", "volumes: {data: {}}", "services:", *lines]))
        return pyswarm.ok("up", "--no-wait")

    assert "Down" not in up(1)
    manager.until(lambda: [len(manager.running(f"shop_{key}")) for key in ("db", "pair")] == [1, 2])
    plan = up(2)
    assert "Down until the new tasks are ready: shop_db\n" in plan
    assert "lose their files" not in plan
