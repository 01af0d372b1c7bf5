"""`service exec` and `cp` against a scripted relay, and container commands that fall back to it."""

import asyncio
import io
import json
import random
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import FakeControl, serving
from lib.fakes.relay import FakeRelay, exited, opened, printed, serving_relay
from lib.specs.builders import a_node, a_service, a_task

from pyswarm.cli.client.relay import MESSAGE_BYTES_MAX, combine_data
from pyswarm.cli.commands.tasks.exec_all import LINE_BYTES_MAX, PARALLEL_MAX, LineSplitter
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied, Unavailable
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import logs_pb2, runtime_pb2_grpc
from pyswarm.proto.v1.relay_pb2 import RelayOutput
from pyswarm.proto.v1.runtime_pb2 import ExecInput, FileStat, ListContainersResponse


@pytest.fixture
def managers() -> FakeControl:
    control = FakeControl()
    control.add(a_node("w1"), a_service("web"), a_task("t1", node="w1"))
    return control


@pytest.fixture
def relay(pyswarm: Any, managers: FakeControl) -> Iterator[FakeRelay]:
    fake = FakeRelay()
    with serving_relay(pyswarm.paths.manager_socket, managers, fake):
        yield fake


def responding(*steps: RelayOutput | Exception):
    async def script(request, inputs):
        for step in steps:
            if isinstance(step, Exception):
                raise step
            yield step

    return script


@pytest.mark.parametrize(("target", "notice"), [("web", "Using task web.1 on node w1\n"), ("web.1", "")])
def test_exec_passes_flags_output_and_status(pyswarm: Any, relay: FakeRelay, target: str, notice: str):
    relay.script = responding(opened(), printed(stdout=b"out"), printed(stderr=b"err"), exited(3))
    result = pyswarm.run("service", "exec", "-u", "www", "-e", "A=b", target, "ls", "--all")
    assert (result.status, result.out, result.err) == (3, "out", f"{notice}err")
    (request,) = relay.requests
    assert (request.target, request.exec.args, request.exec.user) == (target, ["ls", "--all"], "www")
    assert request.exec.env == ["A=b"]


@pytest.mark.parametrize(("words", "args"), [("-- ls -l", "ls -l"), ("rm -- -f", "rm -- -f"), ("-- -- x", "-- x")])
def test_exec_drops_the_separator_before_the_command(pyswarm: Any, relay: FakeRelay, words: str, args: str):
    relay.script = responding(opened(), exited(0))
    pyswarm.ok("service", "exec", "web.1", *words.split())
    assert relay.requests[0].exec.args == args.split()


@pytest.mark.parametrize("command", ["exec", "service exec"])
@pytest.mark.parametrize(("words", "error"), [("--", "Missing argument"), ("-it -- sh", "put -it before")])
def test_exec_explains_a_misplaced_separator(pyswarm: Any, relay: FakeRelay, command: str, words: str, error: str):
    assert error in pyswarm.run(*command.split(), "web.1", *words.split()).err
    assert not relay.requests


@pytest.mark.parametrize("command", ["exec web.1 sh", "attach --no-stdin web.1"])
@pytest.mark.parametrize(
    ("ending", "cause"),
    [
        ([], "it ended without an exit status"),
        ([Unavailable("node w1 is gone")], "node w1 is gone"),
        ([PermissionDenied("the user was removed")], "the user was removed"),
    ],
)
def test_a_broken_stream_exits_with_125(pyswarm: Any, relay: FakeRelay, command: str, ending: list, cause: str):
    relay.script = responding(opened(), printed(stdout=b"half"), *ending)
    result = pyswarm.run("service", *command.split())
    assert (result.status, result.out) == (125, "half")
    assert f"Error: lost the connection to task web.1 on node w1: {cause}\n" in result.err


@pytest.mark.parametrize("before", [[], [opened()]])
def test_a_refusal_exits_with_1(pyswarm: Any, relay: FakeRelay, before: list):
    relay.script = responding(*before, FailedPrecondition("it is paused", remedy="Unpause it."))
    assert pyswarm.fails("service", "exec", "web.1", "sh") == "Error: it is paused\nUnpause it.\n"


def test_all_gives_every_task_the_input_and_runs_eight_at_a_time(pyswarm: Any, managers: FakeControl, relay: FakeRelay):
    managers.add(*(a_task(f"t{slot}", slot=slot, node="w1") for slot in range(2, 13)))
    running, most, is_full = set(), [0], asyncio.Event()

    async def script(request, inputs):
        running.add(request.target)
        most[0] = max(most[0], len(running))
        if len(running) == PARALLEL_MAX:
            is_full.set()
        yield opened(request.target)
        await is_full.wait()
        yield printed(stdout=b"got ")
        async for message in inputs:
            if message.close:
                break
            yield printed(stdout=message.data)
        running.remove(request.target)
        yield exited(0)

    relay.script = script
    lines = pyswarm.ok("service", "exec", "--all", "-i", "web", "cat", input="a\nb").splitlines()
    assert sorted(lines) == sorted(f"web.{slot}@w1 | {text}" for slot in range(1, 13) for text in ("got a", "b"))
    assert most == [PARALLEL_MAX]


def test_all_names_the_tasks_that_failed_or_were_not_reached(pyswarm: Any, managers: FakeControl, relay: FakeRelay):
    scripts = {
        "t1": responding(opened(), exited(0)),
        "t2": responding(opened(), printed(stderr=b"no\n"), exited(7)),
        "t3": responding(Unavailable("node w1 does not answer")),
        "t4": responding(opened(), printed(stdout=b"half")),
    }
    relay.script = lambda request, inputs: scripts[request.target](request, inputs)
    managers.add(a_task("t2", slot=2, node="w1"), a_task("old", node="w1", state=TaskState.FAILED))
    assert pyswarm.run("service", "exec", "--all", "web", "x").status == 7

    managers.add(a_task("t3", slot=3, node="w1"), a_task("t4", slot=4, node="w1"))
    managers.add(a_task("t5", slot=5, state=TaskState.PENDING))
    result = pyswarm.run("service", "exec", "--all", "web", "x")
    assert (result.status, result.out) == (125, "web.4@w1 | half\n")
    assert result.err.startswith(
        "web.2@w1 | no\n"
        "Error: the command failed in 4 of 5 tasks:\n"
        "  web.2@w1: exit status 7\n"
        "  web.3@w1: not reached: node w1 does not answer\n"
        "  web.4@w1: lost the connection: it ended without an exit status\n"
        "  web.5: not reached: it is pending\n"
    )


def test_all_goes_on_when_one_node_refuses_and_stops_when_the_managers_do(
    pyswarm: Any, managers: FakeControl, relay: FakeRelay
):
    scripts = {
        "t1": responding(opened(), PermissionDenied("its node does not allow privileged processes")),
        "t2": responding(opened(), printed(stdout=b"done\n"), exited(0)),
    }
    relay.script = lambda request, inputs: scripts[request.target](request, inputs)
    managers.add(a_task("t2", slot=2, node="w1"))
    result = pyswarm.run("service", "exec", "--all", "--privileged", "web", "x")
    assert (result.status, result.out) == (125, "web.2@w1 | done\n")
    assert "failed in 1 of 2 tasks:\n  web.1@w1: not reached: its node does not allow privileged" in result.err

    relay.script = responding(PermissionDenied("it needs an admin", remedy="Ask one."))
    assert pyswarm.fails("service", "exec", "--all", "web", "x") == "Error: it needs an admin\nAsk one.\n"


def test_all_includes_a_task_that_waits_for_its_health_check(pyswarm: Any, managers: FakeControl, relay: FakeRelay):
    managers.add(a_task("t2", slot=2, node="w1", state=TaskState.STARTING))
    relay.script = responding(opened(), exited(0))
    pyswarm.ok("service", "exec", "--all", "web", "x")
    assert sorted(request.target for request in relay.requests) == ["t1", "t2"]


def test_all_refuses_a_terminal_and_a_service_without_tasks(pyswarm: Any, managers: FakeControl, relay: FakeRelay):
    managers.add(a_service("idle", replicas=0))
    assert "cannot share a terminal" in pyswarm.fails("service", "exec", "--all", "-t", "web", "sh")
    assert "service idle has no running task" in pyswarm.fails("service", "exec", "--all", "idle", "sh")
    assert relay.requests == []


def test_a_broken_download_leaves_the_target_alone(pyswarm: Any, relay: FakeRelay, tmp_path: Path):
    packed, entry = io.BytesIO(), tarfile.TarInfo("dump")
    entry.size = 50_000
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(entry, io.BytesIO(bytes(entry.size)))
    stat = responding(opened(), RelayOutput(stat=FileStat(mode=0o100644)))
    read = responding(opened(), RelayOutput(data=packed.getvalue()[:30_000]), Unavailable("node w1 is gone"))
    relay.script = lambda request, inputs: (stat if request.HasField("stat_file") else read)(request, inputs)
    (folder := tmp_path / "out").mkdir()
    (folder / "dump").write_text("yesterday")

    assert pyswarm.run("service", "cp", "web:/dump", str(folder)).status == 125
    assert [(path.name, path.read_text()) for path in folder.iterdir()] == [("dump", "yesterday")]
    assert [request.target for request in relay.requests] == ["web", "t1"]


def test_cp_tells_a_missing_file_from_a_missing_task(pyswarm: Any, relay: FakeRelay, tmp_path: Path):
    relay.script = responding(opened(), NotFound("no file"))
    assert "could not find the file /a" in pyswarm.fails("service", "cp", "web:/a", str(tmp_path))
    relay.script = responding(NotFound("no such service or task: wbe"))
    assert "no such service or task: wbe" in pyswarm.fails("service", "cp", "wbe:/a", str(tmp_path))


class EmptyRuntime(runtime_pb2_grpc.RuntimeServicer):
    async def ListContainers(self, request: Any, context: Any) -> ListContainersResponse:
        return ListContainersResponse()


@pytest.mark.long
def test_container_commands_on_a_manager_reach_other_nodes_only(pyswarm: Any, managers: FakeControl, relay: FakeRelay):
    pyswarm.paths.node_file.parent.mkdir(parents=True)
    pyswarm.paths.node_file.write_text(json.dumps({"node_id": "m1", "cluster_id": "c", "role": "manager"}))
    managers.add(a_task("t2", slot=2, node="m1"), a_task("t3", slot=3, state=TaskState.PENDING), a_node("m1"))
    managers.logs.append(logs_pb2.LogMessage(task_id="t1", stream="stdout", data=b"ready"))
    relay.script = responding(opened(), printed(stdout=b"there"), exited(0))
    with serving(
        pyswarm.paths.runtime_socket,
        lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(EmptyRuntime(), server),
    ):
        assert pyswarm.ok("exec", "web.1", "x") == "there"
        assert pyswarm.ok("logs", "web.1") == "ready\n"
        for name in ("web", "web.2", "web.3", "web.4"):
            assert f"no such container: {name}\n" in pyswarm.fails("exec", name, "x")
        for words in ("exec web x", "logs web", "top web", "attach web", "cp web:/a -"):
            assert f"`pyswarm service {words.split()[0]}`" in pyswarm.fails(*words.split())
        assert "pyswarm service exec" not in pyswarm.fails("exec", "web.4", "x")
    assert [request.target for request in relay.requests] == ["t1"]


def test_exec_with_a_services_name_on_another_machine_points_to_service_exec(pyswarm: Any):
    assert "`pyswarm service exec`" in pyswarm.fails("--host", "127.0.0.1:1", "exec", "web", "sh")


def test_lines_survive_any_chunking():
    generator = random.Random(1)
    for _ in range(200):
        text = bytes(generator.choices(b"a\n", k=generator.randrange(30))) + b"\n"
        cuts = sorted(generator.choices(range(len(text)), k=4))
        splitter = LineSplitter()
        blocks = [block for i, j in zip([0, *cuts], [*cuts, None], strict=True) for block in splitter.feed(text[i:j])]
        assert b"".join(block + b"\n" for block in blocks) == text
    assert LineSplitter().feed(b"a\n" + bytes(LINE_BYTES_MAX + 1)) == [b"a", bytes(LINE_BYTES_MAX + 1)]


def test_waiting_data_is_combined_in_order_and_within_the_limit():
    big = ExecInput(data=bytes(MESSAGE_BYTES_MAX))
    a, b, close = ExecInput(data=b"a"), ExecInput(data=b"b"), ExecInput(close=True)
    assert list(combine_data([a, b, big, a, close, b])) == [ExecInput(data=b"ab"), big, a, close, b]
