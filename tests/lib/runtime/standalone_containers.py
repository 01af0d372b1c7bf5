"""Convenience methods for testing standalone containers on a `StandaloneNode`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from lib.runtime.own_node import IMAGE, StandaloneNode, Stubs
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.standalone import StandaloneRestartPolicy, StandaloneSpec
from pyswarm.proto.v1 import local_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2

STAYS = "trap 'exit 3' TERM; trap 'exit 4' USR1; echo up; sleep 1000 & wait"
"""A script that exits with 3 when stopped and with 4 on SIGUSR1, once it has printed that it is ready."""


def a_spec(
    script: str = STAYS, restart: str = "", container: dict[str, Any] | None = None, **own: Any
) -> StandaloneSpec:
    policy, _, attempts = restart.partition(":")
    wanted = ContainerSpec(**{"image": IMAGE, "args": ("sh", "-c", script), **(container or {})})
    return StandaloneSpec(container_spec=wanted, restart=StandaloneRestartPolicy(policy, int(attempts or 0)), **own)


class StandaloneClient:
    def __init__(self, stubs: Stubs) -> None:
        self.local, self.runtime, self.networks = stubs.local, stubs.runtime, stubs.networks
        self.made: list[str] = []

    async def create(self, spec: StandaloneSpec) -> str:
        request = pb.CreateOwnContainerRequest(spec=to_message(spec, pb.StandaloneSpec))
        self.made.append((await self.local.CreateOwnContainer(request, timeout=TIMEOUT_SECONDS)).container.id)
        return self.made[-1]

    async def start(self, container: str) -> pb.ChangeResult:
        return await self.local.StartOwnContainer(pb.ContainerSelector(container=container), timeout=TIMEOUT_SECONDS)

    async def run(self, spec: StandaloneSpec) -> str:
        """Create and start it; with STAYS, return once it listens to signals."""
        id = await self.create(spec)
        await self.start(id)
        if STAYS in spec.container_spec.args[-1]:
            await self.until_runs(id, 1)
        return id

    async def stop(self, container: str, **how: Any) -> pb.ChangeResult:
        request = pb.StopOwnContainerRequest(container=container, **how)
        return await self.local.StopOwnContainer(request, timeout=TIMEOUT_SECONDS)

    async def kill(self, container: str, signal: str = "") -> None:
        await self.local.KillOwnContainer(pb.KillOwnContainerRequest(container=container, signal=signal))

    async def remove(self, container: str, **how: bool) -> None:
        request = pb.RemoveOwnContainerRequest(container=container, **how)
        await self.local.RemoveOwnContainer(request, timeout=TIMEOUT_SECONDS)

    async def waiting(self, container: str, condition: str = "") -> Awaitable[int]:
        """Return its exit code to come, once the wait is in place."""
        request = pb.WaitOwnContainerRequest(container=container, condition=condition)
        responses = aiter(self.local.WaitOwnContainer(request, timeout=TIMEOUT_SECONDS))
        assert not (await anext(responses)).has_ended

        async def exit_code() -> int:
            (end,) = [each async for each in responses]
            return end.exit_code

        return exit_code()

    async def get(self, container: str) -> pb.StandaloneContainer:
        return await self.local.GetOwnContainer(pb.ContainerSelector(container=container))

    async def ids(self) -> set[str]:
        return {each.id for each in (await self.local.ListOwnContainers(pb.ListOwnContainersRequest())).containers}

    async def runtime_container(self, id: str) -> runtime_pb2.Container:
        return await self.runtime.GetContainer(runtime_pb2.ContainerId(id=id))

    async def output(self, id: str) -> list[str]:
        request = runtime_pb2.ReadLogsRequest(id=id, tail=-1)
        return [record.data.decode() async for record in self.runtime.ReadLogs(request)]

    async def until_runs(self, id: str, count: int) -> None:
        """Wait until STAYS runs for the `count`th time."""
        await self.until(lambda: self.output(id), lambda lines: lines.count("up") == count)

    async def until(self, ask: Callable[[], Awaitable[Any]], holds: Callable[[Any], bool]) -> None:
        """Poll until the result satisfies `holds`; a daemon may be down meanwhile."""
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while True:
                try:
                    if holds(await ask()):
                        return
                except Unavailable:
                    pass
                await asyncio.sleep(0.01)


@asynccontextmanager
async def own_containers(node: StandaloneNode, *, kept: bool = False) -> AsyncIterator[StandaloneClient]:
    """What was created is removed at the end, unless it is to be `kept`."""
    async with node.stubs() as stubs:
        own = StandaloneClient(stubs)
        try:
            yield own
        finally:
            for id in () if kept else reversed(own.made):
                try:
                    # A daemon may be restarting, and what stays would fail the tests that follow.
                    await own.until(partial(own.remove, id, force=True, with_volumes=True), lambda _: True)
                except NotFound:
                    continue
