"""What every implementation of `RuntimePort` must do. A test class inherits a suite and provides the `subject` fixture.

`LifecycleSuite` is for all of them. `ProgramSuite` adds what needs real processes: signals, exec and logs.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.runtime.port import OUTPUT_BYTES, ExecResult, RuntimePort

SERVER = "trap 'exit 143' TERM; trap 'exit 3' USR1; echo ready; while :; do sleep 1000 & wait; done"


class Subject:
    """A runtime that has the busybox `image`. A fake gives `fail`, which makes a container exit with the code 3."""

    def __init__(
        self, runtime: RuntimePort, image: str, *, fail: Callable[[str], object] | None = None, **defaults: Any
    ) -> None:
        """`defaults` are fields of every container's config."""
        self.defaults = defaults
        self.runtime = runtime
        self.image = image
        self._fail = fail

    def config(self, script: str = SERVER, **fields: Any) -> pb.ContainerConfig:
        return pb.ContainerConfig(image=self.image, args=["sh", "-c", script], **{**self.defaults, **fields})

    async def serve(self, name: str, script: str = SERVER, **fields: Any) -> pb.Container:
        """Start a container, and return when its program has written a line."""
        await self.runtime.create(name, self.config(script, **fields))
        started = await self.runtime.start(name)
        if self._fail is None:
            await take(self.runtime.logs(name, follow=True, tail=-1, since=0), lambda _: True)
        return started

    async def run(self, name: str, script: str, **fields: Any) -> pb.Container:
        await self.runtime.create(name, self.config(script, **fields))
        await self.runtime.start(name)
        return await self.exited(name)

    async def fail(self, name: str) -> None:
        if self._fail is None:
            await self.runtime.kill(name, "SIGUSR1")
        else:
            self._fail(name)

    async def exited(self, name: str) -> pb.Container:
        return await take(self.runtime.watch(), lambda each: (each.id, each.state) == (name, pb.STOPPED))

    async def lines(self, name: str, **options: Any) -> list[types_pb2.LogLines]:
        """Return the log, one message for each whole line."""
        lines, begun = [], {"stdout": b"", "stderr": b""}
        async with asyncio.timeout(TIMEOUT_SECONDS):
            async for record in self.runtime.logs(name, **{"follow": False, "tail": -1, "since": 0, **options}):
                for piece in record.pieces:
                    texts = (begun[piece.stream] + piece.data).split(b"\n")
                    begun[piece.stream] = texts.pop() if piece.unfinished else b""
                    lines += [types_pb2.LogLines(timestamp=piece.timestamp, stream=piece.stream, data=t) for t in texts]
        return lines + [types_pb2.LogLines(stream=stream, data=data) for stream, data in begun.items() if data]

    async def output(self, name: str, **options: Any) -> list[str]:
        return [line.data.decode() for line in await self.lines(name, **options)]

    async def clear(self) -> None:
        await asyncio.gather(*[self.runtime.remove(each.id, force=True) for each in await self.runtime.containers()])


async def until(stream: AsyncIterator[Any], is_wanted: Callable[[Any], bool]) -> Any:
    async with asyncio.timeout(TIMEOUT_SECONDS):
        async for item in stream:
            if is_wanted(item):
                return item
    raise AssertionError("the stream has ended")


async def take(stream: Any, is_wanted: Callable[[Any], bool]) -> Any:
    async with aclosing(stream):
        return await until(stream, is_wanted)


@asynccontextmanager
async def watching(runtime: Any) -> AsyncIterator[AsyncIterator[pb.Container]]:
    async with aclosing(runtime.watch()) as changes:
        yield changes


class LifecycleSuite:
    async def test_a_pull_ends_with_the_image(self, subject: Subject) -> None:
        messages = [message async for message in subject.runtime.pull(subject.image)]
        assert messages[-1].image.id
        assert not any(message.HasField("image") for message in messages[:-1])

    async def test_create_is_idempotent_and_refuses_another_config(self, subject: Subject) -> None:
        runtime, config = subject.runtime, subject.config(labels={"pyswarm.task": "box"})
        created = await runtime.create("box", config)
        assert (created.id, created.state, created.config.labels["pyswarm.task"]) == ("box", pb.CREATED, "box")
        assert await runtime.create("box", config) == created
        with pytest.raises(AlreadyExists):
            await runtime.create("box", subject.config("true"))
        assert [each.id for each in await runtime.containers()] == ["box"]

    async def test_a_container_that_was_not_started_only_allows_stop_and_remove(self, subject: Subject) -> None:
        runtime = subject.runtime
        await runtime.create("box", subject.config())
        assert (await runtime.stop("box", grace_seconds=1)).state == pb.CREATED
        with pytest.raises(FailedPrecondition):
            await runtime.kill("box", "SIGHUP")
        with pytest.raises(FailedPrecondition):
            await runtime.execute("box", ["true"], timeout_seconds=5)
        with pytest.raises(FailedPrecondition):
            await runtime.report_health("box", pb.ContainerHealth(status="healthy"))
        await runtime.remove("box")
        assert await runtime.containers() == []

    async def test_a_missing_container_is_not_found(self, subject: Subject) -> None:
        runtime = subject.runtime
        for call in (
            lambda: runtime.start("nobody"),
            lambda: runtime.stop("nobody", grace_seconds=1),
            lambda: runtime.kill("nobody", "SIGHUP"),
            lambda: runtime.remove("nobody", force=True),
            lambda: runtime.execute("nobody", ["true"], timeout_seconds=5),
            lambda: runtime.report_health("nobody", pb.ContainerHealth(status="healthy")),
            lambda: subject.lines("nobody"),
        ):
            with pytest.raises(NotFound):
                await call()

    async def test_a_running_container_survives_repeated_calls_and_keeps_its_health(self, subject: Subject) -> None:
        runtime = subject.runtime
        started = await subject.serve("box")
        assert started.state == pb.CONTAINER_RUNNING
        assert (await runtime.start("box")).started_at == started.started_at
        assert (await runtime.create("box", subject.config())).state == pb.CONTAINER_RUNNING
        with pytest.raises(FailedPrecondition):
            await runtime.remove("box")
        health = pb.ContainerHealth(status="unhealthy", failing_streak=3, output="refused")
        assert (await runtime.report_health("box", health)).health == health
        assert [each.health for each in await runtime.containers()] == [health]
        stopped = await runtime.stop("box", grace_seconds=30)
        assert (stopped.state, stopped.exit_code) == (pb.STOPPED, 143)

    async def test_a_watch_reports_what_exists_and_then_the_exit_and_the_removal(self, subject: Subject) -> None:
        runtime = subject.runtime
        await subject.serve("box")
        async with watching(runtime) as changes:
            first = await until(changes, lambda _: True)
            assert (first.id, first.state) == ("box", pb.CONTAINER_RUNNING)
            await subject.fail("box")
            assert (await until(changes, lambda each: each.state == pb.STOPPED)).exit_code == 3
            assert (await runtime.stop("box", grace_seconds=1)).exit_code == 3
            await runtime.remove("box")
            assert (await until(changes, lambda each: each.removed)).id == "box"

    async def test_a_container_never_runs_twice(self, subject: Subject) -> None:
        await subject.serve("box")
        await subject.fail("box")
        ended = await subject.exited("box")
        with suppress(FailedPrecondition):  # an Engine's executor returns the ended container instead
            await subject.runtime.start("box")
        (now,) = await subject.runtime.containers()
        assert (now.state, now.exit_code, now.started_at) == (pb.STOPPED, 3, ended.started_at)


class ProgramSuite(LifecycleSuite):
    async def test_a_program_gets_its_settings_and_the_safe_defaults(self, subject: Subject) -> None:
        script = (
            "echo $A $PWD $(hostname) $(id -u); grep -E 'CapBnd|NoNewPrivs' /proc/self/status | tr -d '\\t'; ulimit -n;"
            "touch /x 2>/dev/null || echo read-only; touch /scratch/x && echo writable; grep -c db.test /etc/hosts"
        )
        ended = await subject.run(
            "box",
            script,
            env=["A=b"],
            dir="/etc",
            hostname="web-1",
            user="0",
            read_only=True,
            capability_add=["NET_ADMIN", "CAP_SYS_TIME"],
            capability_drop=["sys_time", "CHOWN"],
            ulimits=[types_pb2.Ulimit(name="nofile", soft=100, hard=200)],
            mounts=[types_pb2.Mount(type=types_pb2.TMPFS, target="/scratch", tmpfs_size_bytes=1 << 20)],
            extra_hosts=["db.test:192.0.2.1"],
        )
        assert await subject.output("box") == [
            *("b /etc web-1 0", "CapBnd:00000000a80435fa", "NoNewPrivs:1", "100", "read-only", "writable", "1")
        ]
        assert (ended.exit_code, ended.error) == (0, "")
        assert ended.created_at <= ended.finished_at <= time.time()

    async def test_a_program_that_cannot_start_leaves_a_stopped_container(self, subject: Subject) -> None:
        config = pb.ContainerConfig(image=subject.image, args=["/no-such-program"], **subject.defaults)
        await subject.runtime.create("box", config)
        with pytest.raises(FailedPrecondition, match="no-such-program"):
            await subject.runtime.start("box")
        (container,) = await subject.runtime.containers()
        assert (container.state, container.exit_code) == (pb.STOPPED, 127)
        assert "no-such-program" in container.error

    async def test_stop_sends_the_stop_signal_and_kills_after_the_grace_period(self, subject: Subject) -> None:
        script = "trap 'echo asked' USR2; echo ready; while :; do sleep 1000 & wait; done"
        await subject.serve("box", script, stop_signal="SIGUSR2")
        assert (await subject.runtime.stop("box", grace_seconds=0.5)).exit_code == 137
        assert await subject.output("box") == ["ready", "asked"]

    async def test_exec_reports_exit_codes_bounded_output_and_timeouts(self, subject: Subject) -> None:
        await subject.serve("box")

        async def execute(*args: str, seconds: float = TIMEOUT_SECONDS) -> ExecResult:
            return await subject.runtime.execute("box", args, timeout_seconds=seconds)

        assert await execute("sh", "-c", "echo failed >&2; exit 4") == ExecResult(4, b"failed\n")
        assert await execute("head", "-c", "3000000", "/dev/zero") == ExecResult(0, bytes(OUTPUT_BYTES))
        missing = await execute("no-such-program")
        assert missing.exit_code in (126, 127)
        assert b"no-such-program" in missing.output
        # Docker Engine counts as unavailable unless it starts the program within this time.
        assert (await execute("sleep", "1000", seconds=5)).timed_out

    async def test_logs_have_streams_long_lines_tail_since_and_until(self, subject: Subject) -> None:
        pause = "usleep 50000"
        long_line = "head -c 40000 /dev/zero | tr '\\0' x; echo"
        await subject.run("box", f"echo a; {pause}; echo b >&2; {pause}; {long_line}; {pause}; echo; echo ' z'")
        lines = await subject.lines("box")
        assert [(line.stream, line.data) for line in lines] == [
            *(("stdout", b"a"), ("stderr", b"b"), ("stdout", b"x" * 40000), ("stdout", b""), ("stdout", b" z"))
        ]
        assert await subject.output("box", tail=2) == ["", " z"]
        assert await subject.output("box", tail=0) == []
        between = (lines[0].timestamp + lines[1].timestamp) / 2, (lines[1].timestamp + lines[2].timestamp) / 2
        assert await subject.output("box", since=between[0], until=between[1]) == ["b"]
        assert (await subject.output("box", since=lines[1].timestamp))[0] == "b"

    async def test_the_log_of_a_terminal_is_followed_from_before_the_start_to_the_exit(self, subject: Subject) -> None:
        script = "echo a >&2; head -c 40000 /dev/zero | tr '\\0' x; echo; printf end"
        await subject.runtime.create("box", subject.config(script, tty=True))
        async with asyncio.TaskGroup() as group:
            following = group.create_task(subject.output("box", follow=True))
            await subject.runtime.containers()  # a round trip, during which the reader begins
            await subject.runtime.start("box")
        assert [line.rstrip("\r") for line in following.result()] == ["a", "x" * 40000, "end"]

    async def test_a_driver_that_stores_no_log_is_reported(self, subject: Subject) -> None:
        await subject.runtime.create("box", subject.config(log_driver=types_pb2.LogDriver(name="none")))
        with pytest.raises(FailedPrecondition):
            await subject.lines("box")
