"""`pyswarm container …`, against a runtime on a real socket."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import serving
from lib.specs.builders import a_node, a_service
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.clock import SystemClock
from pyswarm.common.docker_api.events import event_json, matches_filters
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.values.detach_keys import DetachKeys, parse_keys
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc, types_pb2

CONFIG = pb.ContainerConfig(image="web:1", args=["sh", "-c", "while :; do serve; done"], labels={"tier": "front"})


class FakeRuntime(runtime_pb2_grpc.RuntimeServicer):
    def __init__(self) -> None:
        self.containers = [
            pb.Container(id="abcdefghijklmnopqrstuvwxy", config=CONFIG, command=CONFIG.args, state=pb.CONTAINER_RUNNING,
                         created_at=800, started_at=900),
            pb.Container(id="abcold", config=pb.ContainerConfig(image="job:2"), state=pb.STOPPED, created_at=100,
                         started_at=200, finished_at=400, exit_code=3),
        ]  # fmt: skip
        self.calls: list[Any] = []
        self.readings = 0
        self.stopping = asyncio.Barrier(1)
        """How many stop calls must be in progress before any of them returns."""
        self.to_be_removed: list[str] = []

    async def ListContainers(self, request: Any, context: Any) -> pb.ListContainersResponse:
        return pb.ListContainersResponse(containers=self.containers)

    async def GetContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return next(one for one in self.containers if one.id == request.id)

    async def StopContainer(self, request: Any, context: Any) -> pb.Container:
        self.calls.append(request)
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await self.stopping.wait()
        return pb.Container()

    async def KillContainer(self, request: pb.KillContainerRequest, context: Any) -> pb.Container:
        self.calls.append(request)
        if request.id == "abcold":
            raise FailedPrecondition("container abcold is not running", remedy="Start it first.")
        return pb.Container()

    async def PauseContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        self.calls.append(("pause", request.id))
        return pb.Container()

    async def UnpauseContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        self.calls.append(("unpause", request.id))
        return pb.Container()

    async def UpdateContainer(self, request: pb.UpdateContainerRequest, context: Any) -> pb.Container:
        self.calls.append(request)
        return pb.Container()

    async def WatchEvents(self, request: pb.WatchEventsRequest, context: Any) -> AsyncIterator[pb.ContainerEvent]:
        self.calls.append(request)
        about = {"image": "web:1", "name": "shop_web.1.x", "tier": "front"}
        yield pb.ContainerEvent(action="oom", id="abcd", at=1.5, attributes=about)
        yield pb.ContainerEvent(action="die", id="abcd", at=2.0, attributes={**about, "exitCode": "137"})
        yield pb.ContainerEvent(action="create", id="efgh", at=3.0, attributes={"image": "db:1", "name": "efgh"})

    async def GetStats(self, request: pb.GetStatsRequest, context: Any) -> pb.GetStatsResponse:
        if any(id in self.to_be_removed for id in request.ids):
            self.containers = [one for one in self.containers if one.id not in self.to_be_removed]
            raise NotFound(f"no such container: {self.to_be_removed[0]}")
        self.readings += 1
        stats = pb.ContainerStats(
            id="abcdefghijklmnopqrstuvwxy", read_at=100.0 + 2 * self.readings, cpu_ns=3 * 10**9 * self.readings,
            memory_bytes=48 << 20, memory_limit_bytes=64 << 20, pids=3, net_received_bytes=1500, net_sent_bytes=70,
            block_written_bytes=8_400_000, cpu_pressure=pb.Pressure(some_avg10=12.5, full_avg10=1.25),
        )  # fmt: skip
        return pb.GetStatsResponse(stats=[stats] if not request.ids or stats.id in request.ids else [])

    async def TellEvent(self, request: pb.ContainerEvent, context: Any) -> pb.TellEventResponse:
        return pb.TellEventResponse()

    async def ListImages(self, request: Any, context: Any) -> pb.ListImagesResponse:
        return pb.ListImagesResponse()

    async def ListVolumes(self, request: Any, context: Any) -> pb.ListVolumesResponse:
        return pb.ListVolumesResponse(volumes=[pb.Volume(name="data", directory="/volumes/data/_data")])

    async def GetImageConfig(self, request: pb.GetImageConfigRequest, context: Any) -> pb.ImageConfig:
        if request.reference != "sha256:web":
            raise NotFound(f"no such image: {request.reference}")
        return pb.ImageConfig(json=b'{"config": {"Env": ["PATH=/bin", "A=1"], "WorkingDir": "/srv", "User": "web"}}')

    async def GetDiskUsage(self, request: pb.GetDiskUsageRequest, context: Any) -> pb.DiskUsage:
        return pb.DiskUsage(containers={"abcold": 3000})

    async def TopContainer(self, request: pb.ContainerId, context: Any) -> pb.TopContainerResponse:
        row = pb.ProcessRow(pid=70, parent_pid=7, uid=0, started_at=900, cpu_seconds=65, terminal="pts/3", command="sh")
        return pb.TopContainerResponse(processes=[row])

    async def RemoveContainer(self, request: Any, context: Any) -> pb.RemoveContainerResponse:
        self.calls.append(request)
        return pb.RemoveContainerResponse()

    async def WaitContainer(self, request: pb.ContainerId, context: Any) -> pb.Container:
        return pb.Container(exit_code=3)

    async def ReadLogs(self, request: pb.ReadLogsRequest, context: Any) -> AsyncIterator[pb.LogRecord]:
        self.calls.append(request)
        yield pb.LogRecord(pieces=[types_pb2.LogLines(timestamp=0, stream="stdout", data=b"out")])
        yield pb.LogRecord(pieces=[types_pb2.LogLines(timestamp=1, stream="stderr", data=b"err")])

    async def ExecContainer(self, inputs: AsyncIterator[pb.ExecInput], context: Any) -> AsyncIterator[pb.ExecOutput]:
        start = (await anext(aiter(inputs))).start
        self.calls.append(start)
        if start.args[0] == "missing":
            yield pb.ExecOutput(end=pb.ExecEnd(exit_code=127, error='executable "missing" not found in $PATH'))
            return
        yield pb.ExecOutput(pid=7)
        if start.detach:
            return
        while start.stdin:
            message = await anext(aiter(inputs))
            if message.close:
                break
            yield pb.ExecOutput(stdout=message.data)
        yield pb.ExecOutput(stderr=b"done\n")
        yield pb.ExecOutput(end=pb.ExecEnd(exit_code=9))


@pytest.fixture
def runtime(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeRuntime]:
    monkeypatch.setattr(SystemClock, "now", lambda self: 1000.0)
    fake = FakeRuntime()
    with serving(
        pyswarm.paths.runtime_socket, lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(fake, server)
    ):
        yield fake


def test_ls_prints_dockers_table_of_running_containers(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("container", "ls") == (
        "CONTAINER ID   IMAGE     COMMAND                  CREATED         STATUS              PORTS     NAMES\n"
        'abcdefghijkl   web:1     "sh -c \'while :; do …"   3 minutes ago   Up About a minute             '
        "abcdefghijklmnopqrstuvwxy\n"
    )


@pytest.mark.parametrize(
    ("status", "shown"), [("starting", "health: starting"), ("healthy", "healthy"), ("unhealthy", "unhealthy")]
)
def test_ls_shows_health_as_docker_does(pyswarm: Any, runtime: FakeRuntime, status: str, shown: str) -> None:
    runtime.containers[0].health.status = status
    assert pyswarm.ok("container", "ls", "--format", "{{.Status}}") == f"Up About a minute ({shown})\n"
    assert pyswarm.ok("container", "ls", "-q", "--filter", f"health={status}") == "abcdefghijkl\n"
    assert pyswarm.ok("container", "ls", "-aq", "--filter", "health=none") == "abcold\n"
    (output,) = json.loads(pyswarm.ok("container", "inspect", "abcdef"))
    assert output["State"]["Health"]["Status"] == status
    runtime.containers[0].state = pb.CONTAINER_PAUSED
    assert pyswarm.ok("container", "ls", "--format", "{{.Status}}") == "Up About a minute (Paused)\n"


def test_ls_of_all_shows_how_the_stopped_ones_ended(pyswarm: Any, runtime: FakeRuntime) -> None:
    statuses = pyswarm.ok("container", "ps", "-a", "--format", "{{.Names}}: {{.Status}}").splitlines()
    assert statuses == ["abcdefghijklmnopqrstuvwxy: Up About a minute", "abcold: Exited (3) 10 minutes ago"]


@pytest.mark.parametrize(
    ("wanted", "found"),
    [("status=exited", ["abcold"]), ("label=tier=front", ["abcdefghijkl"]), ("label=tier=back", []),
     ("name=old", []), ("ancestor=web:1", ["abcdefghijkl"]), ("name=^abc", ["abcdefghijkl"]),
     ("name=^/abcdefghijklmnopqrstuvwxy$", ["abcdefghijkl"]), ("name=^bcd", []), ("name=(", []),
     ("id=^abcd", ["abcdefghijkl"]), ("Status = running", ["abcdefghijkl"])],
)  # fmt: skip
def test_ls_applies_filters(pyswarm: Any, runtime: FakeRuntime, wanted: str, found: list[str]) -> None:
    assert pyswarm.ok("container", "ls", "-q", "-f", wanted).split() == found


def test_ls_last_includes_stopped_containers(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.containers[1].created_at = 950
    assert pyswarm.ok("ps", "-lq") == "abcold\n"
    assert pyswarm.ok("ps", "-q", "-n", "2") == "abcold\nabcdefghijkl\n"


def test_an_invalid_filter_is_rejected(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("container", "ls", "-aq", "-f", "exited=3") == "abcold\n"
    assert "Invalid filter 'status=runing'" in pyswarm.fails("container", "ls", "-f", "status=runing")


def test_a_template_can_select_one_label(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("ps", "--format", '{{.ID}} {{.Label "tier"}} {{.Label "none"}}|') == "abcdefghijkl front |\n"


def test_a_command_of_several_lines_stays_in_its_row(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.containers[0].command[:] = ["sh", "-c", "echo a\nsleep 10"]
    assert pyswarm.ok("container", "ls", "--format", "{{.Command}}") == '"sh -c \'echo a\\nsleep…"\n'


def test_a_task_container_is_addressed_by_the_task_name(pyswarm: Any, runtime: FakeRuntime) -> None:
    name = "shop_web.1.abcdefghijklmnopqrstuvwxy"
    runtime.containers[0].config.labels["pyswarm.task.name"] = name
    assert pyswarm.ok("container", "ls", "--format", "{{.Names}}") == f"{name}\n"
    assert pyswarm.ok("container", "ls", "-q", "-f", "name=shop_web") == "abcdefghijkl\n"
    assert json.loads(pyswarm.ok("container", "inspect", name))[0]["Id"] == "abcdefghijklmnopqrstuvwxy"


@pytest.mark.parametrize(
    ("template", "shown"),
    [
        ("{{.State.Status}} {{.State.Running}} {{.State.Pid}}", "running true 77"),
        ("{{.NetworkSettings.IPAddress}} {{.Name}}", "172.30.0.9 /abcdefghijklmnopqrstuvwxy"),
        ("{{range .Mounts}}{{.Name}} {{.Source}} {{.Driver}}{{end}}", "data /volumes/data/_data local"),
        ("{{.HostConfig.Memory}} {{.HostConfig.LogConfig.Type}}", "1024 json-file"),
    ],
)
def test_inspect_supports_common_docker_templates(
    pyswarm: Any, runtime: FakeRuntime, template: str, shown: str
) -> None:
    container = runtime.containers[0]
    container.pid, container.limits.memory_bytes = 77, 1024
    container.config.hostname = "web-1"
    container.config.extra_hosts.extend(["db:10.0.0.7", "web-1:172.30.0.9"])
    container.config.mounts.add(type=types_pb2.VOLUME, source="data", target="/d")
    assert pyswarm.ok("container", "inspect", "--format", template, "abcd") == f"{shown}\n"


@pytest.mark.parametrize(
    ("template", "shown"),
    [
        ("{{.Name}} {{.State.Status}} {{.State.Running}} {{.State.Pid}}", "/abcold exited false 0"),
        ("{{.State.ExitCode}} {{.State.FinishedAt}}", "3 1970-01-01T00:06:40.000000Z"),
        ('{{range .Mounts}}{{.Type}}:{{.Source}}:{{.Destination}} {{end}}{{index .Config.Labels "a"}}', "bind:/s:/t b"),
    ],
)
def test_inspect_shows_an_exited_container(pyswarm: Any, runtime: FakeRuntime, template: str, shown: str) -> None:
    old = runtime.containers[1]
    old.config.labels["a"] = "b"
    old.config.mounts.add(type=types_pb2.BIND, source="/s", target="/t")
    assert pyswarm.ok("container", "inspect", "-f", template, "abcold") == f"{shown}\n"


def test_container_commands_also_work_at_the_top_level(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("ps", "-q") == pyswarm.ok("container", "ls", "-q")
    assert "rmi" in pyswarm.ok("--help")


def test_containers_are_stopped_concurrently(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.stopping = asyncio.Barrier(2)
    assert pyswarm.ok("container", "stop", "-t", "-1", "abcd", "abcold") == "abcd\nabcold\n"
    assert runtime.calls[0].grace_seconds > 10**8


@pytest.mark.long
def test_stats_all_tolerates_a_concurrently_removed_container(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.to_be_removed = ["abcold"]
    assert "abcdefghijkl" in pyswarm.ok("container", "stats", "-a", "--no-stream")


def test_a_unique_id_prefix_selects_a_container(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert json.loads(pyswarm.ok("container", "inspect", "abcd"))[0]["Config"]["Image"] == "web:1"
    assert pyswarm.ok("container", "inspect", "-f", "{{.Config.Image}}", "abcd") == "web:1\n"
    result = pyswarm.run("container", "inspect", "abc")
    assert (result.status, "Give one of: abcdefghijklmnopqrstuvwxy, abcold." in result.err) == (1, True)
    result = pyswarm.run("container", "inspect", "none")
    assert (result.status, result.out.strip(), "no such container: none" in result.err) == (1, "[]", True)


def test_acting_on_several_prints_each_success_and_fails_for_the_rest(pyswarm: Any, runtime: FakeRuntime) -> None:
    result = pyswarm.run("container", "kill", "-s", "HUP", "abcd", "abcold")
    assert (result.status, result.out, "not running" in result.err) == (1, "abcd\n", True)
    assert [call.signal for call in runtime.calls] == ["HUP", "HUP"]
    pyswarm.ok("container", "stop", "-t", "3", "abcd")
    pyswarm.ok("container", "stop", "--timeout=4", "abcd")
    pyswarm.ok("container", "stop", "-s", "USR1", "abcd")
    assert runtime.calls[-1].signal == "USR1"
    graces = [(call.grace_seconds, call.use_default_grace) for call in runtime.calls[2:]]
    assert graces == [(3.0, False), (4.0, False), (0.0, True)]
    pyswarm.ok("container", "rm", "-f", "abcold")
    assert runtime.calls[-1].force
    assert pyswarm.ok("container", "wait", "abcold") == "3\n"


def test_logs_keep_stdout_and_stderr_separate(pyswarm: Any, runtime: FakeRuntime) -> None:
    result = pyswarm.run("container", "logs", "-n", "5", "abcd")
    assert (result.out, result.err) == ("out\n", "err\n")
    assert runtime.calls[0].tail == 5


def test_pause_unpause_and_update(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("container", "pause", "abcd") == "abcd\n"
    assert pyswarm.ok("container", "unpause", "abcd", "abcold") == "abcd\nabcold\n"
    full = "abcdefghijklmnopqrstuvwxy"
    assert runtime.calls == [("pause", full), ("unpause", full), ("unpause", "abcold")]
    pyswarm.ok("container", "update", "--cpus", "1.5", "--memory", "64m", "abcd")
    assert runtime.calls[-1] == pb.UpdateContainerRequest(id=full, nano_cpus=1_500_000_000, memory_bytes=64 << 20)
    pyswarm.ok("container", "update", "--pids-limit", "-1", "abcd")
    assert runtime.calls[-1] == pb.UpdateContainerRequest(id=full, pids=0)
    assert pyswarm.run("container", "update", "abcd").status == 1


@pytest.mark.long
def test_stats_shows_what_was_used_between_two_readings(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("container", "stats", "--no-stream") == (
        "CONTAINER ID   NAME                        CPU %     MEM USAGE / LIMIT   MEM %     NET I/O       BLOCK I/O    "
        "PIDS\n"
        "abcdefghijkl   abcdefghijklmnopqrstuvwxy   150.00%   48MiB / 64MiB       75.00%    1.5kB / 70B   0B / 8.4MB   "
        "3\n"
    )
    line = pyswarm.ok("container", "stats", "--no-stream", "--format", "{{.CPUPressure}} {{.IOPressure}}", "abcd")
    assert line == "12.50% / 1.25% --\n"
    assert "CPU PSI" in pyswarm.ok("container", "stats", "--no-stream", "--pressure")


def test_top_prints_ps_output(pyswarm: Any, runtime: FakeRuntime) -> None:
    head, line = pyswarm.ok("container", "top", "abcd").splitlines()
    assert head.split() == ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"]
    assert [word for word in line.split() if ":" not in word] == ["root", "70", "7", "65", "pts/3", "sh"]
    assert "00:01:05" in line
    assert pyswarm.run("container", "top", "abcd", "aux").status == 1


def test_exec_exits_with_the_commands_status(pyswarm: Any, runtime: FakeRuntime) -> None:
    result = pyswarm.run("container", "exec", "-u", "web", "-w", "/tmp", "-e", "A=b", "abcd", "ls", "-l", "--all")
    assert (result.status, result.err) == (9, "done\n")
    start = runtime.calls[0]
    assert (list(start.args), start.user, start.dir, list(start.env)) == (["ls", "-l", "--all"], "web", "/tmp", ["A=b"])
    assert start.container == "abcdefghijklmnopqrstuvwxy"
    result = pyswarm.run("container", "exec", "abcd", "missing")
    assert (result.status, 'executable "missing" not found' in result.err) == (127, True)
    assert pyswarm.run("container", "exec", "-d", "abcd", "daemon").status == 0


def test_exec_in_a_missing_container_fails(pyswarm: Any, runtime: FakeRuntime) -> None:
    result = pyswarm.run("container", "exec", "none", "true")
    assert (result.status, "no such container" in result.err) == (1, True)


def test_detach_keys_are_detected_across_chunk_boundaries() -> None:
    keys = DetachKeys(parse_keys("ctrl-p,ctrl-q"))
    assert keys.feed(b"ab") == (b"ab", False)
    assert keys.feed(b"c\x10") == (b"c", False)
    assert keys.feed(b"d") == (b"\x10d", False)
    assert keys.feed(b"\x10") == (b"", False)
    assert keys.feed(b"\x10") == (b"\x10", False)
    assert keys.feed(b"\x11rest") == (b"", True)


@pytest.mark.parametrize("text", ["", "ctrl-", "ctrl-pp", "ab", "ctrl-1"])
def test_invalid_detach_keys_are_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument):
        parse_keys(text)


def test_health_events_match_by_prefix_or_full_name() -> None:
    event = pb.ContainerEvent(action="health_status: healthy", id="a", attributes={"name": "a", "image": "i"})
    assert matches_filters(event_json(event), Filters({"event": ("health_status",)}))
    assert matches_filters(event_json(event), Filters({"event": ("health_status: healthy",)}))
    assert not matches_filters(
        event_json(event),
        Filters(
            {
                "event": (
                    "health_status: unhealthy",
                    "health",
                    "healthy",
                )
            }
        ),
    )


def test_events_are_printed_in_dockers_format_and_filtered(pyswarm: Any, runtime: FakeRuntime) -> None:
    output = pyswarm.ok("container", "events", "--since", "1", "--until", "5").splitlines()
    assert (runtime.calls[-1].since, runtime.calls[-1].until) == (1.0, 5.0)
    assert len(output) == 3
    assert output[1].endswith(" container die abcd (exitCode=137, image=web:1, name=shop_web.1.x, tier=front)")
    (only,) = pyswarm.ok(
        *("container", "events", "--format", "json", "--filter", "event=die", "--filter", "event=create"),
        *("--filter", "label=tier=front"),
    ).splitlines()
    event = json.loads(only)
    assert (event["Type"], event["Action"], event["Actor"]["ID"], event["time"]) == ("container", "die", "abcd", 2)
    assert event["Actor"]["Attributes"]["exitCode"] == "137"
    for wanted, count in (("container=ef", 1), ("container=shop_web.1.x", 2), ("image=db:1", 1), ("label=tier", 2)):
        assert len(pyswarm.ok("container", "events", "--filter", wanted).splitlines()) == count
    assert pyswarm.ok("container", "events", "--format", "{{.Action}}").split() == ["oom", "die", "create"]


def test_prune_removes_only_stopped_containers(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.containers.append(pb.Container(id="next", config=CONFIG, state=pb.CREATED))
    for others in ("until=100", "label=tier"):
        assert pyswarm.ok("container", "prune", "-f", "--filter", others) == "Total reclaimed space: 0B\n"
    result = "Deleted Containers:\nabcold\n\nTotal reclaimed space: 3kB\n"
    assert pyswarm.ok("container", "prune", "-f", "--filter", "until=101") == result
    assert [request.id for request in runtime.calls] == ["abcold"]


def test_ls_shows_sizes_and_filters_by_volume(pyswarm: Any, runtime: FakeRuntime) -> None:
    shown = ("container", "ls", "-a", "--format", "{{.ID}} {{.Size}} {{.Mounts}}")
    data = types_pb2.Mount(type=types_pb2.VOLUME, source="data", target="/data")
    config = pb.ContainerConfig(image="db:1", mounts=[data])
    runtime.containers.append(pb.Container(id="db", config=config, mounts=[pb.EffectiveMount(mount=data)]))
    assert pyswarm.ok(*shown, "-s", "--filter", "before=db") == ""
    assert pyswarm.ok(*shown, "-s", "--filter", "since=db").splitlines() == ["abcdefghijkl 0B ", "abcold 3kB "]
    for volume in ("data", "/data"):
        assert pyswarm.ok(*shown, "--filter", f"volume={volume}") == "db 0B data\n"
    assert "SIZE" in pyswarm.ok("ps", "-s").splitlines()[0]
    assert "no such container: nope" in pyswarm.fails("ps", "--filter", "since=nope")


def test_inspect_includes_defaults_from_the_image(pyswarm: Any, runtime: FakeRuntime) -> None:
    asked = ("inspect", "-f", "{{.Config.Env}} {{.Config.WorkingDir}} {{.Config.User}}", "abcd")
    runtime.containers[0].config.env.append("A=2")
    runtime.containers[0].config.user = "7"
    runtime.containers[0].image_id = "sha256:web"
    assert pyswarm.ok(*asked) == '["A=2", "PATH=/bin"] /srv 7\n'
    runtime.containers[0].image_id = "sha256:removed"
    assert pyswarm.ok(*asked) == '["A=2"]  7\n'


def test_inspect_finds_objects_of_any_type(pyswarm: Any, runtime: FakeRuntime, control: Any) -> None:
    control.add(a_service("web"), a_node("n1", hostname="m1"))
    assert pyswarm.ok("inspect", "-f", "{{.State.Status}}", "abcold") == "exited\n"
    assert pyswarm.ok("inspect", "-f", "{{.ID}}", "--type", "service", "web") == "web\n"
    assert pyswarm.ok("inspect", "-f", "{{.Description.Hostname}}", "--type", "node", "n1") == "m1\n"
    assert "no such object: nope" in pyswarm.fails("inspect", "--type", "container", "nope")


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["run", "--storage-opt", "inodes=9", "web"], "unknown storage option"),
        (["run", "--kernel-memory", "64m", "web"], "--kernel-memory is not supported"),
    ],
)
def test_docker_only_features_are_rejected_by_name(pyswarm: Any, words: list[str], why: str) -> None:
    result = pyswarm.run(*words)
    assert (result.status, why in result.err) == (125, True), result.err


def test_exec_reads_an_env_file(pyswarm: Any, runtime: FakeRuntime, tmp_path: Path) -> None:
    (tmp_path / "env").write_text("# of the test\nA=1\nB=2\n")
    pyswarm.run("exec", "--env-file", str(tmp_path / "env"), "-e", "B=3", "abcd", "env")
    assert list(runtime.calls[-1].env) == ["A=1", "B=2", "B=3"]
