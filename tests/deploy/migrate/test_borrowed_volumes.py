"""Which data `switch`, `back` and `finish` use and release. Files and commands are real; both daemons are fakes."""

import json
import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from lib.fakes.live_manager import live_manager
from lib.specs.builders import a_node, a_revision, a_service, a_service_spec
from lib.specs.elevated import volume as with_volume

from pyswarm.cli.client.control import connect
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate import finish
from pyswarm.deploy.migrate.machines import Fleet, Machine
from pyswarm.deploy.migrate.plan.records import HOLDER_LABEL, Group, Volume
from pyswarm.deploy.migrate.target import volumes
from pyswarm.deploy.migrate.target.volumes import COPIED_MARK
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition
from pyswarm.proto.model.spec import VolumeSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb


class Host:
    """A machine with pyswarm's volumes `ours`, Docker's `containers`, and holders for Docker's volumes `held`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.ours: dict[str, pb.Volume] = {}
        self.containers: list[dict[str, Any]] = []
        self.held: set[str] = set()
        NodePaths(root).run.mkdir(parents=True)
        unused: Any = dict.fromkeys(("docker_api_version", "docker_socket", "settings", "cluster_id", "is_manager"))
        fakes: Any = {"engine": self, "clients": SimpleNamespace(runtime=AsyncMock(return_value=self))}
        info = JsonObject({"DockerRootDir": str(root / "docker")})
        self.machine = Machine(
            name="m1", node_id="n1", docker_info=info, paths=NodePaths(root), shell=None, **fakes, **unused
        )
        self.fleet = Fleet((self.machine,), None)

    def source(self, docker_name: str) -> Path:
        return self.root / "docker/volumes" / docker_name / "_data"

    def group(self, member: str, docker_name: str = "") -> Group:
        """Return a group with the volume MEMBER_data, which Docker has with some rows."""
        docker_name = docker_name or f"{member}_data"
        self.source(docker_name).mkdir(parents=True)
        (self.source(docker_name) / "rows").write_text("acknowledged")
        docker = JsonObject({"Name": docker_name, "Mountpoint": str(self.source(docker_name))})
        return Group(members=(member,), volumes=(Volume(machine="m1", name=f"{member}_data", docker=docker),))

    async def borrowed(self, member: str, docker_name: str = "") -> Group:
        await volumes.borrow(self.fleet, group := self.group(member, docker_name))
        return group

    def copy(self, name: str) -> None:
        """Leave what `copy-volume` leaves."""
        Path(self.ours[name].options["device"]).with_name(COPIED_MARK).touch()
        self.ours[name].ClearField("options")

    async def hold(self, _machine: Machine, name: str) -> None:
        self.held.add(name)

    # -- `RuntimeClient`

    async def volume_details(self) -> list[pb.Volume]:
        return list(self.ours.values())

    async def create_volume(self, name: str, spec: VolumeSpec) -> None:
        self.ours.setdefault(name, pb.Volume(name=name, options=spec.options, labels=spec.labels))

    async def remove_volume(self, name: str) -> None:
        if self.ours[name].containers:
            raise FailedPrecondition(f"volume {name} is in use")
        del self.ours[name]

    # -- `EngineClient`

    async def call(self, method: str, path: str, **_options: Any) -> None:
        assert method == "DELETE"
        self.held.discard(path.removeprefix("/containers/pyswarm-holds-"))

    async def get_list(self, _path: str, *, action: str, query: dict[str, str]) -> list[JsonObject]:
        holders = [container(f"pyswarm-holds-{name}", name, {HOLDER_LABEL: ""}) for name in self.held]
        filters = json.loads(query["filters"])
        if "label" in filters:
            return list(map(JsonObject, holders))
        return [JsonObject(c) for c in (*holders, *self.containers) if c["Mounts"][0]["Name"] in filters["volume"]]


def container(name: str, volume: str, labels: dict[str, str] | None = None) -> dict[str, Any]:
    return {"Names": [f"/{name}"], "Mounts": [{"Name": volume}], "Labels": labels or {}}


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host(tmp_path)
    monkeypatch.setattr(volumes, "hold", host.hold)
    return host


@pytest.mark.long
@pytest.mark.parametrize("is_copy_removed", [False, True])
async def test_neither_back_nor_switch_uses_dockers_data_after_it_was_copied(host: Host, is_copy_removed: bool) -> None:
    group = await host.borrowed("shop")
    await volumes.check_borrowed(host.fleet, group)
    host.copy("shop_data")
    if is_copy_removed:
        host.ours.clear()
    for step in (volumes.check_borrowed, volumes.borrow):
        with pytest.raises(FailedPrecondition, match="out of date"):
            await step(host.fleet, group)
    await volumes.borrow_again(host.fleet, group)
    assert await volumes.borrowed_volumes(host.fleet) == []


async def test_a_volume_that_pyswarm_has_filled_itself_is_neither_replaced_nor_left_behind(host: Host) -> None:
    group = host.group("shop")
    host.ours["shop_data"] = own = pb.Volume(name="shop_data")
    for step in (volumes.borrow, volumes.borrow_again, volumes.check_borrowed):
        with pytest.raises(AlreadyExists, match="of its own"):
            await step(host.fleet, group)
    await volumes.release(host.fleet, group)
    assert host.ours == {"shop_data": own}


async def test_back_is_refused_if_dockers_data_was_deleted(host: Host) -> None:
    group = await host.borrowed("shop")
    shutil.rmtree(host.source("shop_data"))
    with pytest.raises(FailedPrecondition, match="was deleted in Docker"):
        await volumes.check_borrowed(host.fleet, group)


async def test_back_releases_only_its_group_and_undoes_a_killed_copy(host: Host) -> None:
    group = await host.borrowed("shop")
    await host.borrowed("blog")
    (partial := host.machine.paths.volumes / volumes.STAGING / "shop_data").mkdir(parents=True)
    host.source("shop_data").with_name(COPIED_MARK).touch()
    await volumes.release(host.fleet, group)
    assert set(host.ours) == host.held == {"blog_data"}
    assert not partial.exists()
    assert (host.source("shop_data") / "rows").read_text() == "acknowledged"
    await volumes.check_can_borrow(host.fleet, group)


async def test_back_waits_until_the_node_has_removed_a_volumes_last_container(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def with_one_container_less() -> list[pb.Volume]:
        del volume.containers[:1]
        return list(host.ours.values())

    group = await host.borrowed("shop")
    volume = host.ours["shop_data"]
    volume.containers.extend(["task1", "task2", "task3"])
    monkeypatch.setattr(host, "volume_details", with_one_container_less)
    await volumes.release(host.fleet, group)
    assert not host.ours


async def test_the_data_of_an_anonymous_volume_that_docker_has_replaced_stays_in_use_and_held(
    host: Host, capsys: pytest.CaptureFixture[str]
) -> None:
    await host.borrowed("shop", "0ld")
    host.ours["shop_data"].containers.append("task")
    group = await host.borrowed("shop", "new")
    assert host.ours["shop_data"].options["device"] == str(host.source("0ld"))
    host.ours["shop_data"].ClearField("containers")
    await volumes.release(host.fleet, group)
    assert host.held == {"0ld"}
    assert f"its data stays in {host.source('0ld')}" in capsys.readouterr().err


async def test_finish_does_not_copy_what_a_docker_container_still_writes(host: Host) -> None:
    await host.borrowed("shop", "0ld")
    host.containers.append(container("writer", "0ld"))
    with pytest.raises(FailedPrecondition, match="container writer on m1 uses the data of volume shop_data"):
        await finish._copy(host.machine, "shop_data", str(host.source("0ld")))


@pytest.mark.long
async def test_finish_copies_a_volume_only_while_its_service_is_stopped_and_resumes_it_after_a_failure(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    running_during: dict[str, set[str]] = {}

    async def copy(_machine: Machine, name: str, _directory: str) -> None:
        running_during[name] = {task.service_id for task in live.snapshot.tasks() if task.state is TaskState.RUNNING}
        if len(running_during) == 2:
            raise FailedPrecondition("disk error")

    monkeypatch.setattr(finish, "_copy", copy)
    monkeypatch.setattr(finish, "standalone", AsyncMock())
    monkeypatch.setattr(volumes, "SPARE_BYTES", 0)
    (paths := host.machine.paths).volumes.mkdir(parents=True)
    with live_manager(paths.manager_socket) as live:
        live.add(a_node("n1"))
        for name in ("blog", "shop"):
            await host.borrowed(name)
            service = a_service(name, spec=with_volume(f"{name}_data")(a_service_spec(name)), version=0)
            live.write(Create(service), Create(a_revision(service, version=0)))
        live.until(lambda: all(map(live.running, ("blog", "shop"))))
        async with connect(Settings(paths)) as control:
            with pytest.raises(FailedPrecondition, match="disk error"):
                await finish._copy_volumes(Fleet((host.machine,), control))
        assert running_during["blog_data"] == {"shop"}
        assert "shop" not in running_during["shop_data"]
        assert [service.spec.mode for service in live.snapshot.services()] == [service.spec.mode] * 2


async def test_finish_offers_to_delete_only_copied_volumes_that_no_other_container_mounts(
    host: Host, capsys: pytest.CaptureFixture[str]
) -> None:
    for member in ("shop", "blog", "wiki"):
        await host.borrowed(member)
    host.copy("shop_data")
    host.copy("blog_data")
    (host.source("wiki_data") / COPIED_MARK).touch()  # the application's file, and no mark
    host.containers += [container("db.pyswarm-running-no-0", "shop_data"), container("cron", "blog_data")]
    await finish._release_old_copies(host.machine)
    output = capsys.readouterr()
    assert "on m1: docker rm --force db.pyswarm-running-no-0 && docker volume rm shop_data\n" in output.out
    assert "container cron on m1 mounts the old copy of blog_data" in output.err
    assert host.held == {"wiki_data"}
