"""`pyswarm volume …` against a runtime on a real socket, and volume mounts of services."""

import json
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
from lib.fakes.control import serving
from lib.specs.builders import a_node

from pyswarm.cli.client.storage.volume_lookup import VolumeLookup
from pyswarm.cli.commands import confirmation, prune
from pyswarm.cli.commands.images import prune as image_prune
from pyswarm.cli.commands.volumes import history, remove
from pyswarm.cli.flags.values import parse_mount
from pyswarm.cli.library.images import pruning as image_pruning
from pyswarm.common.node.kept_volumes import read_kept_volumes, write_kept_volumes
from pyswarm.common.procfs import ProcessStat
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.spec import Mount, VolumeSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume, VolumeCopy
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc
from pyswarm.worker.node_file import remove_cluster_state


class FakeRuntime(runtime_pb2_grpc.RuntimeServicer):
    def __init__(self) -> None:
        self.kept = {
            "app_data": pb.Volume(name="app_data", created_at=900.0, directory="/v/app_data/_data", containers=["t1"]),
            "left": pb.Volume(name="left", created_at=900.0, directory="/v/left/_data", labels={"of": "db"}),
        }

    async def TellEvent(self, request: pb.ContainerEvent, context: Any) -> pb.TellEventResponse:
        return pb.TellEventResponse()

    async def GetDiskUsage(self, request: Any, context: Any) -> pb.DiskUsage:
        return pb.DiskUsage()

    async def ListVolumes(self, request: Any, context: Any) -> pb.ListVolumesResponse:
        return pb.ListVolumesResponse(volumes=self.kept.values())

    async def CreateVolume(self, request: pb.CreateVolumeRequest, context: Any) -> pb.Volume:
        self.kept[request.name] = pb.Volume(name=request.name, labels=request.labels, options=request.options)
        return self.kept[request.name]

    async def RemoveVolume(self, request: pb.RemoveVolumeRequest, context: Any) -> pb.RemoveVolumeResponse:
        if request.name not in self.kept:
            raise NotFound(f"no such volume: {request.name}")
        if self.kept[request.name].containers:
            raise FailedPrecondition(f"volume {request.name} is in use by t1")
        del self.kept[request.name]
        return pb.RemoveVolumeResponse()


@pytest.fixture
def runtime(pyswarm: Any) -> Iterator[FakeRuntime]:
    fake = FakeRuntime()
    with serving(
        pyswarm.paths.runtime_socket, lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(fake, server)
    ):
        yield fake


def test_ls_is_dockers_table(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("volume", "ls") == "DRIVER    VOLUME NAME\nlocal     app_data\nlocal     left\n"
    assert pyswarm.ok("volume", "ls", "-q", "--filter", "dangling=true") == "left\n"
    assert pyswarm.ok("volume", "ls", "-q", "--filter", "dangling=false") == "app_data\n"
    assert pyswarm.ok("volume", "ls", "-q", "--filter", "label=of=db") == "left\n"
    assert pyswarm.ok("volume", "ls", "-q", "--filter", "name=app") == "app_data\n"


def test_inspect_has_dockers_fields_and_reports_missing_volumes(pyswarm: Any, runtime: FakeRuntime) -> None:
    (found,) = json.loads(pyswarm.ok("volume", "inspect", "left"))
    assert (found["Name"], found["Mountpoint"], found["Labels"]) == ("left", "/v/left/_data", {"of": "db"})
    assert pyswarm.ok("volume", "inspect", "-f", "{{.Mountpoint}}", "left") == "/v/left/_data\n"
    (plain,) = json.loads(pyswarm.ok("volume", "inspect", "app_data"))
    assert (plain["CreatedAt"], plain["Labels"], plain["Options"]) == ("1970-01-01T00:15:00.000000Z", {}, {})
    assert "no such volume: nope" in pyswarm.fails("volume", "inspect", "nope")


def test_a_volume_is_created_with_labels_or_a_generated_name(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("volume", "create", "--label", "a=b", "fresh") == "fresh\n"
    assert runtime.kept["fresh"].labels == {"a": "b"}
    assert pyswarm.ok("volume", "create").strip() in runtime.kept
    assert 'invalid volume driver "../nfs"' in pyswarm.fails("volume", "create", "-d", "../nfs", "x")


def test_a_volume_is_created_with_file_system_options_that_inspect_shows(pyswarm: Any, runtime: FakeRuntime) -> None:
    options = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,uid=7"}
    pyswarm.ok("volume", "create", *(word for pair in options.items() for word in ("--opt", "=".join(pair))), "memory")
    (found,) = json.loads(pyswarm.ok("volume", "inspect", "memory"))
    assert (found["Driver"], found["Options"]) == ("local", options)
    assert "option device is missing" in pyswarm.fails("volume", "create", "-o", "type=tmpfs", "x")
    assert "x" not in runtime.kept


def test_rm_removes_what_it_can_and_reports_the_rest(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert "volume app_data is in use by t1" in pyswarm.fails("volume", "rm", "app_data", "left")
    assert list(runtime.kept) == ["app_data"]
    assert "no such volume: left" in pyswarm.fails("volume", "rm", "left")
    assert "volume ls --nodes" in pyswarm.fails("volume", "rm", "left")
    assert pyswarm.ok("volume", "rm", "-f", "left") == "left\n"


def test_prune_removes_named_volumes_only_with_all_and_never_used_ones(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert "removed only with -a" in pyswarm.ok("volume", "prune", "-f")
    assert list(runtime.kept) == ["app_data", "left"]
    assert pyswarm.ok("volume", "prune", "-a", "-f", "--filter", "label=of=web") == "Nothing to remove.\n"
    assert pyswarm.ok("volume", "prune", "-a", "-f") == "Deleted Volumes:\nleft\n"
    assert list(runtime.kept) == ["app_data"]


def test_prune_removes_a_leftover_anonymous_volume(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.kept["0a1b"] = pb.Volume(name="0a1b", anonymous=True)
    runtime.kept["2c3d"] = pb.Volume(name="2c3d", anonymous=True, containers=["t1"])
    assert pyswarm.ok("volume", "prune", "-f") == "Deleted Volumes:\n0a1b\n"
    assert list(runtime.kept) == ["app_data", "left", "2c3d"]


def test_prune_keeps_what_other_nodes_may_have(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.kept["left"].driver = "sshfs"
    result = pyswarm.run("volume", "prune", "-a", "-f")
    assert result.err == "left is kept: other nodes may share it through sshfs.\n"
    assert "sshfs     left" in pyswarm.ok("volume", "ls")


def test_prune_keeps_service_data_and_names_the_service(pyswarm: Any, runtime: FakeRuntime) -> None:
    """No container has the volume while its service waits for something else on this node."""
    file = pyswarm.paths.kept_volumes_file
    file.parent.mkdir(parents=True)
    write_kept_volumes(file, {"left": "db"})
    result = pyswarm.run("volume", "prune", "-a", "-f")
    assert (result.out, result.err) == ("Nothing to remove.\n", "left is kept: service db has its data in it.\n")
    assert "left" in runtime.kept
    assert pyswarm.ok("volume", "rm", "left") == "left\n"


def test_prune_keeps_service_data_after_the_node_has_left(pyswarm: Any, runtime: FakeRuntime) -> None:
    paths = pyswarm.paths
    (paths.volumes / "left").mkdir(parents=True)
    for services in ({"left": "db", "removed": "web"}, {"of-next-cluster": "cache"}):
        paths.kept_volumes_file.parent.mkdir(parents=True)
        write_kept_volumes(paths.kept_volumes_file, services)
        remove_cluster_state(paths)

    result = pyswarm.run("volume", "prune", "-a", "-f")
    assert (result.out, result.err) == ("Nothing to remove.\n", "left is kept: service db has its data in it.\n")
    assert "removed" not in read_kept_volumes(paths.former_volumes_file)


@pytest.mark.parametrize("content", [b'{"left": ', b"[]", b"\xff"])
def test_prune_removes_nothing_while_the_list_of_service_data_is_damaged(
    pyswarm: Any, runtime: FakeRuntime, content: bytes
) -> None:
    file = pyswarm.paths.kept_volumes_file
    file.parent.mkdir(parents=True)
    file.write_bytes(content)
    result = pyswarm.run("volume", "prune", "-a", "-f")
    assert (result.status, list(runtime.kept)) == (1, ["app_data", "left"])
    assert f"{file} is damaged" in result.err


def test_prune_removes_nothing_if_the_user_declines(pyswarm: Any, runtime: FakeRuntime) -> None:
    result = pyswarm.run("volume", "prune", "-a", input="n\n")
    assert (result.status, list(runtime.kept)) == (130, ["app_data", "left"])
    assert "permanently remove: left." in result.err


@pytest.mark.parametrize(
    ("options", "answer", "removed"),
    [("--all", "y", set()), ("--volumes", "n", set()), ("--all --volumes", "y", {"0a1b"})],
)
def test_system_prune_removes_only_anonymous_volumes_without_service_data_and_only_on_request(
    pyswarm: Any, runtime: FakeRuntime, prune_steps: object, options: str, answer: str, removed: set[str]
) -> None:
    runtime.kept |= {name: pb.Volume(name=name, anonymous=True) for name in ("0a1b", "restored")}
    pyswarm.paths.kept_volumes_file.parent.mkdir(parents=True)
    write_kept_volumes(pyswarm.paths.kept_volumes_file, {"restored": ""})
    before = set(runtime.kept)
    result = pyswarm.run("system", "prune", *options.split(), input=f"{answer}\n")
    assert (result.status, before - set(runtime.kept)) == (130 if answer == "n" else 0, removed)


@pytest.mark.parametrize(
    ("text", "mount"),
    [
        ("source=data,target=/d", Mount(MountType.VOLUME, "data", "/d")),
        ("type=bind,src=/,dst=/host,bind-propagation=rslave", Mount(source="/", target="/host", rslave=True)),
        ("type=volume,src=data,dst=/d,volume-nocopy,ro", Mount(MountType.VOLUME, "data", "/d", True, no_copy=True)),
        ("type=volume,target=/d,volume-driver=local", Mount(MountType.VOLUME, "", "/d")),
        (
            "type=volume,src=d,dst=/d,volume-driver=local,volume-opt=type=nfs,volume-opt=device=:/data,"
            '"volume-opt=o=addr=10.0.0.1,rw",volume-label=team=web',
            Mount(
                MountType.VOLUME,
                "d",
                "/d",
                volume=VolumeSpec(
                    "local", {"type": "nfs", "device": ":/data", "o": "addr=10.0.0.1,rw"}, {"team": "web"}
                ),
            ),
        ),
    ],
)
def test_a_mount_without_a_type_is_a_volume(text: str, mount: Mount) -> None:
    assert parse_mount(text) == mount


def test_prune_keeps_a_volume_that_mounts_another_file_system(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.kept["left"].options["type"] = "nfs"
    assert "left is kept: it mounts another file system" in pyswarm.run("volume", "prune", "-a", "-f").err


@pytest.fixture
def prune_steps(monkeypatch: pytest.MonkeyPatch) -> dict[str, AsyncMock]:
    """What `system prune` does besides removing volumes."""
    names = ("remove_containers", "remove_unused_networks", "remove_images", "_prune_safely")
    steps = {name: AsyncMock(return_value=([], 0, [])) for name in names} | {"prune_cache": AsyncMock(return_value=0)}
    for name, step in steps.items():
        monkeypatch.setattr(prune, name, step)
    return steps


def test_system_prune_asks_nothing_with_force_and_a_safe_one_removes_no_container(pyswarm, runtime, prune_steps):
    pyswarm.ok("system", "prune", "--safe")
    assert [name for name, step in prune_steps.items() if step.called] == ["_prune_safely"]
    assert pyswarm.ok("system", "prune", "--force", "--volumes") == "Total reclaimed space: 0B\n"
    assert prune_steps["remove_containers"].called


@pytest.mark.parametrize(
    ("command", "is_manager", "question"),
    [
        ("system prune", False, "all stopped containers, unused networks, build cache, and all dangling images."),
        (
            "system prune -a --volumes",
            True,
            "node's unused networks, unused anonymous volumes, build cache, and all unused",
        ),
        ("container prune", False, "all stopped containers and their logs."),
        ("image prune", False, "all dangling images."),
        ("image prune -a", False, "all unused images."),
    ],
)
def test_a_prune_says_what_it_would_remove_and_stops_at_no(
    pyswarm, prune_steps, monkeypatch, command, is_manager, question
):
    monkeypatch.setattr(prune, "is_served", lambda _: is_manager)
    result = pyswarm.run(*command.split(), input="n\n")
    assert (result.status, question in result.err) == (130, True)
    assert not any(step.called for step in prune_steps.values())


def test_a_prune_of_selected_nodes_goes_on_after_one_has_failed(pyswarm: Any, control: Any, monkeypatch) -> None:
    monkeypatch.setattr(prune, "select_nodes", AsyncMock(return_value={id: a_node(id) for id in ("n1", "n2")}))
    results = {"n2": pb.CollectGarbageResponse()}, {"n1": FailedPrecondition("it is down")}
    monkeypatch.setattr(prune, "prune_nodes", AsyncMock(return_value=results))
    result = pyswarm.run("system", "prune", "--nodes", "--filter", "node=n")
    assert (result.status, result.out.startswith("n2: "), "cannot prune n1" in result.err) == (1, True, True)


@pytest.mark.parametrize(
    ("flags", "is_interactive", "answer", "is_removed"),
    [
        ("", True, "n", False),
        ("", True, "y", True),
        ("--force", True, "n", True),
        ("-y", True, "n", True),
        ("", False, "n", True),
    ],
)
def test_rm_of_a_cluster_volume_with_data_asks_only_at_a_shell(
    pyswarm, monkeypatch, flags, is_interactive, answer, is_removed
):
    monkeypatch.setattr(VolumeLookup, "remove", lookup := AsyncMock(side_effect=["the volume has data.", ""]))
    monkeypatch.setattr(confirmation, "is_typed_at_shell", lambda: is_interactive)
    result = pyswarm.run("volume", "rm", *flags.split(), "orders", input=f"{answer}\n")
    assert "volume has data" in result.err
    assert [call.kwargs["has_warned"] for call in lookup.call_args_list] == [False, *[True] * is_removed]


@pytest.mark.parametrize(
    ("platform", "terminals", "is_leader", "expected"),
    [
        ("linux", (True, True), True, True),
        ("linux", (True, True), False, False),
        ("linux", (False, True), True, False),
        ("linux", (True, False), True, False),
        ("win32", (True, True), True, False),
    ],
)
def test_only_a_command_that_was_typed_at_a_shell_is_interactive(monkeypatch, platform, terminals, is_leader, expected):
    stdin, stderr = (SimpleNamespace(isatty=lambda each=each: each, fileno=int) for each in terminals)
    monkeypatch.setattr(confirmation, "sys", SimpleNamespace(platform=platform, stdin=stdin, stderr=stderr))
    processes = SimpleNamespace(tcgetpgrp=lambda _: 7 if is_leader else 6, getpid=lambda: 7, getsid=lambda _: 5)
    monkeypatch.setattr(confirmation, "os", processes)
    monkeypatch.setattr(confirmation, "_outermost_sudo", lambda: None)
    assert confirmation.is_typed_at_shell() == expected


@pytest.mark.parametrize(("foreground_group", "expected"), [(20, True), (15, False)], ids=["typed", "in a script"])
def test_under_sudo_the_users_own_terminal_decides(monkeypatch, foreground_group, expected):
    stat_files = {
        21: "21 (sudo) S 20 21 21 2 22",  # the monitor, on a new terminal whose foreground is the command
        20: f"20 (sudo) S 15 {foreground_group} 10 1 {foreground_group}",
        15: "15 (bash) S 10 15 10 1 15",
    }
    monkeypatch.setattr(confirmation, "has_terminal", lambda: True)
    monkeypatch.setattr(confirmation, "os", SimpleNamespace(getppid=lambda: 21))
    monkeypatch.setattr(confirmation, "read_stat", lambda pid: ProcessStat(stat_files[pid].encode()))
    assert confirmation.is_typed_at_shell() == expected


@pytest.mark.parametrize(
    ("is_remote", "only_cluster", "warning"), [(False, False, "lost"), (False, True, ""), (True, False, "missing")]
)
def test_a_forced_rm_warns_of_what_it_could_not_reach_or_has_lost(
    monkeypatch, is_remote, only_cluster, warning
) -> None:
    warnings: list[str] = []
    monkeypatch.setattr(VolumeLookup, "remove", AsyncMock(side_effect=NotFound("missing")))
    monkeypatch.setattr(remove, "lost_volume_warnings", lambda *_: ["lost"])
    monkeypatch.setattr(remove, "echo_warnings", warnings.extend)
    remove._remove_one(Mock(is_remote=is_remote), "data", only_cluster=only_cluster, force=True, yes=True)
    assert "".join(warnings) == warning


@pytest.mark.parametrize("may_be_needed", [False, True])
def test_discard_warns_if_the_copy_may_be_the_last_data(pyswarm: Any, monkeypatch, may_be_needed: bool) -> None:
    volume = ManagedVolume("v1", copies=(VolumeCopy("c1"),), cluster=ClusterVolume())
    monkeypatch.setattr(history, "find_volume", lambda *_, **__: Mock(volume=volume))
    monkeypatch.setattr(history, "may_need_copies", lambda _: may_be_needed)
    monkeypatch.setattr(history, "call", Mock())
    assert "has no snapshot or saved copy" in pyswarm.fails("volume", "discard", "data", "other")
    assert (history.KEEP_REMEDY in pyswarm.run("volume", "discard", "--yes", "data", "c1").err) == may_be_needed


@pytest.mark.parametrize("cached_bytes", [0, 5])
def test_image_prune_lists_what_it_deleted_and_what_the_cache_still_holds(
    pyswarm: Any, monkeypatch, cached_bytes
) -> None:
    connection = MagicMock()
    connection.__aenter__.return_value.send_removal.return_value = Mock(untagged=[], deleted=["i1"], freed_bytes=1)
    results = {"connect_containers": connection, "connect_runtime": connection, "select_images": [pb.Image(id="i1")]}
    for name, result in results.items():
        monkeypatch.setattr(image_pruning, name, Mock(return_value=result))
    monkeypatch.setattr(image_pruning, "report_event", AsyncMock())
    monkeypatch.setattr(image_prune, "cache_records", AsyncMock())
    monkeypatch.setattr(image_prune, "cache_totals", lambda _: Mock(reclaimable_bytes=cached_bytes))
    result = pyswarm.run("image", "prune", "--force")
    assert ("deleted: i1" in result.out, "builder prune" in result.err) == (True, bool(cached_bytes))
