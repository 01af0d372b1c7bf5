"""Run one build from request to image: plan it, run its stages concurrently, and tag the result."""

import asyncio
import errno
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, aclosing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from typing import TypeVar

from pyswarm.agent_runtime.builder.bases import Bases
from pyswarm.agent_runtime.builder.conversation import Conversation, StepFailed, Told
from pyswarm.agent_runtime.builder.doing import Doer
from pyswarm.agent_runtime.builder.files.sources import Sources
from pyswarm.agent_runtime.builder.files.trees import Tree
from pyswarm.agent_runtime.builder.folders import Folders
from pyswarm.agent_runtime.builder.layering import flattened
from pyswarm.agent_runtime.builder.plan.documents import Made, after, image_config, made_of
from pyswarm.agent_runtime.builder.plan.request import options_of
from pyswarm.agent_runtime.builder.plan.stages import plan
from pyswarm.agent_runtime.builder.plan.steps import Origin, Plan, Stage, Step, Wish, reads_of
from pyswarm.agent_runtime.builder.tools import Tools
from pyswarm.agent_runtime.image.content import disk_error
from pyswarm.agent_runtime.image.holds import Stack
from pyswarm.agent_runtime.image.making import Hold, image_name
from pyswarm.agent_runtime.image.manifest import chain_ids, this_architecture
from pyswarm.agent_runtime.image.pull import KeyedLocks, first_of
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.parts import Parts
from pyswarm.agent_runtime.threads import to_its_end
from pyswarm.proto.codec.dockerfile.instructions import parse_dockerfile
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.v1 import build_pb2 as pb

T = TypeVar("T")


@dataclass(frozen=True)
class Builder:
    """What all builds of a daemon share."""

    store: ImageStore
    parts: Parts
    folders: Folders
    turns: KeyedLocks = field(default_factory=KeyedLocks)
    planning: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def build(self, request: pb.BuildRequest, talk: Conversation) -> pb.BuildResult:
        """Raises SwarmError, OSError."""
        names = [image_name(tag) for tag in request.tags]
        options = options_of(request, this_architecture())
        async with AsyncExitStack() as kept:
            hold = await kept.enter_async_context(self.store.making.holding())
            scratch = await kept.enter_async_context(self.folders.scratch())
            sources = Sources(request, talk, self.store.web, self.folders, kept, scratch)
            text = (await sources.dockerfile()).decode("utf-8", "replace")
            dockerfile = await self._in_thread(partial(parse_dockerfile, text, request.dockerfile or "Dockerfile"))
            bases = Bases(self.store, talk, hold, pulls=request.pull)
            while True:
                configs = {wish: each.config for wish, each in bases.images.items()}
                planned = await self._in_thread(partial(plan, dockerfile, options, configs))
                if isinstance(planned, Plan):
                    break
                await bases.get(planned.images)
            for warning in planned.warnings:
                await talk.say(warning=warning)
            sources.needed = planned.needed
            tools = partial(Tools, request, planned, talk, sources)
            stages = _Stages(lambda tree: tools(tree, scratch, self.folders, self.store.making, self.parts), bases)
            made = await stages.run(hold, self.turns)
            if request.exports_files:
                await self._export(made.stack, talk, scratch)
            if request.no_image:
                return pb.BuildResult()
            config = image_config([*planned.stages.values()][-1].document, made)
            async with talk.step("exporting to image") as told:
                image = await self.store.making.add(config, names, bases.blobs)
                told.status(f"writing image {image.id} done")
                for name in names:
                    told.status(f"naming to {name} done")
                    self.parts.inventory.events.tell_of("image", "tag", image.id, {"name": name})
            return pb.BuildResult(image_id=image.id, digest=image.digest, names=names)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        """Parse or plan off the event loop, for one build at a time: more threads would only starve the loop."""
        async with self.planning:
            return await to_its_end(work)

    async def _export(self, stack: Stack, talk: Conversation, scratch: Path) -> None:
        async with (
            talk.step("exporting to client"),
            aclosing(flattened(self.store.making.directories(stack), scratch)) as pieces,
        ):
            async for piece in pieces:
                await talk.say(exported=piece)


class _Stages:
    def __init__(self, tools: Callable[[Callable[[Origin], Awaitable[Tree]]], Tools], bases: Bases) -> None:
        self._tools = tools(self._tree)
        self._bases = bases
        self._stages = self._tools.plan.stages
        self._made: dict[int, Made] = {}
        self._are_made = {number: asyncio.Event() for number in self._stages}
        self._positions = count(1)
        self._total = sum(bool(step.written) for stage in self._stages.values() for step in stage.steps)

    async def run(self, hold: Hold, turns: KeyedLocks) -> Made:
        """Return the result of the target stage. The first step that fails cancels all others."""
        doer = Doer(self._tools, hold, turns)
        try:
            async with asyncio.TaskGroup() as tasks:
                for number, stage in self._stages.items():
                    running = tasks.create_task(self._stage(number, stage, doer))
                    if self._tools.request.one_at_a_time:
                        await running
        except BaseExceptionGroup as failures:
            raise first_of(failures) from None
        return self._made[[*self._stages][-1]]

    async def _result(self, number: int) -> Made:
        await self._are_made[number].wait()
        return self._made[number]

    async def _tree(self, origin: Origin) -> Tree:
        if isinstance(origin, str):
            return await self._tools.sources.context(origin)
        stack = (await self._result(origin)).stack
        return Tree(self._tools.making.directories(stack), "".join(chain_ids(stack)[-1:]) or "scratch", is_overlay=True)

    async def _stage(self, number: int, stage: Stage, doer: Doer) -> None:
        made = Made()
        if isinstance(stage.base, Wish):
            made = made_of(self._bases.images[stage.base].config)
        elif stage.base is not None:
            made = await self._result(stage.base)
        for step in stage.steps:
            # A step is not shown as running while it only waits for its files.
            for origin, _ in reads_of(step.action):
                with _placed(step):
                    await self._tree(origin)
            position = next(self._positions) if step.written else 0
            about = {"instruction": step.written, "position": position, "instructions": self._total}
            async with self._tools.talk.step(step.name, **about) as told:
                with _placed(step, told):
                    made = await self._step(step, stage, made, doer, told)
                told.made = "".join(chain_ids(made.stack)[-1:])
        self._made[number] = made
        self._are_made[number].set()

    async def _step(self, step: Step, stage: Stage, made: Made, doer: Doer, told: Told) -> Made:
        epoch = self._tools.plan.epoch
        if step.action is None:
            return after(made, step, made.stack, epoch)
        held = await doer.do(step.action, made.stack, told, description=step.written, is_cached=stage.is_cached)
        return after(made, step, held.stack, held.created_at if epoch is None else epoch)


@contextmanager
def _placed(step: Step, told: Told | None = None) -> Iterator[None]:
    """Re-raise errors with the step's location in the Dockerfile."""
    try:
        yield
    except (SwarmError, OSError) as error:
        cause = error if isinstance(error, SwarmError) else _of_the_disk(error)
        if told is not None:
            told.failure = cause.message
        placed = type(cause)(step.place.show(cause.message), remedy=cause.remedy)
        if isinstance(placed, StepFailed) and isinstance(cause, StepFailed):
            placed.exit_code = cause.exit_code
        raise placed from error


def _of_the_disk(error: OSError) -> SwarmError:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return disk_error(error, "the step's files")
    return FailedPrecondition(
        f"the step's files cannot be read or written: {error}", remedy="Check the paths in the step."
    )
