"""Execute a step that creates a layer, or take it from the cache. Identical concurrent steps run once, even across
builds.
"""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from pyswarm.agent_runtime.builder.conversation import Told
from pyswarm.agent_runtime.builder.copy_step import contents_of, reads_of, write_copy, write_folder
from pyswarm.agent_runtime.builder.files.trees import Tree
from pyswarm.agent_runtime.builder.layering import Layering, Write
from pyswarm.agent_runtime.builder.plan.keys import digest, key_of
from pyswarm.agent_runtime.builder.plan.steps import Action, Copy, Run
from pyswarm.agent_runtime.builder.run_step import Runner, binds_of, shown_by
from pyswarm.agent_runtime.builder.tools import Tools
from pyswarm.agent_runtime.image.holds import Held, Stack
from pyswarm.agent_runtime.image.making import Hold
from pyswarm.agent_runtime.image.manifest import chain_ids
from pyswarm.agent_runtime.image.pull import KeyedLocks
from pyswarm.agent_runtime.threads import to_its_end

_DESCRIPTION_CHARACTERS = 500


class Doer:
    """Belongs to one build; `step_locks` are shared by the whole daemon."""

    def __init__(self, tools: Tools, hold: Hold, turns: KeyedLocks) -> None:
        self._tools = tools
        self._hold = hold
        self._turns = turns
        self._holds = tools.making.holds
        self._layering = Layering(tools.making, hold, tools.plan.epoch)
        self._runner = Runner(tools)
        self._done: set[str] = set()
        """Keys of the steps that this build has executed itself. They are reused even when the cache is disabled."""

    async def do(self, action: Action, below: Stack, told: Told, *, description: str, is_cached: bool) -> Held:
        """Return the layers after a step, and when the step was executed."""
        is_linked = isinstance(action, Copy) and action.is_linked
        trees, contents, write = await self._work(action, () if is_linked else below, told)
        keyed = partial(key_of, action, "".join(chain_ids(below)[-1:]), epoch=self._tools.plan.epoch)
        # If the source stages are unchanged, so are the files copied from them, and those need not be read.
        identities = [tree.identity for tree in trees]
        quick = [keyed(identities)] if trees and all(identities) else []
        held = await self._found(quick[0], is_cached) if quick else None
        told.is_cached = True
        if held is None:
            key = keyed(await to_its_end(contents, takes_long=True) if trees else [])
            async with self._turns[key]:
                held = await self._found(key, is_cached)
                if held is None:
                    told.is_cached = False
                    stack = await self._layering.written(() if is_linked else below, write)
                    held = Held(stack, description[:_DESCRIPTION_CHARACTERS], self._tools.talk.clock.now())
                    self._keep(key, held)
            for each in quick:
                self._keep(each, held)
        if is_linked and below:
            held = Held(await self._layering.moved(held.stack, below), held.description, held.created_at)
            if self._holds.use(digest(held.stack)) is None:
                self._keep(digest(held.stack), held)
        return held

    async def _work(
        self, action: Action, below: Stack, told: Told
    ) -> tuple[Sequence[Tree], Callable[[], list[str]], Write]:
        """Return the trees that a step reads, a function that digests its inputs, and a function that
        writes its files.
        """
        scratch = self._tools.scratch
        layers = self._tools.making.directories(below) if below else []
        if isinstance(action, Run):
            binds = await binds_of(action, self._tools)
            running = partial(self._runner.run, action, below, told)
            return [tree for tree, _ in binds], partial(shown_by, binds, scratch), running
        if isinstance(action, Copy):
            reads = await reads_of(action, self._tools)
            writing = partial(_in_thread, partial(write_copy, action, reads, layers, scratch))
            return [read.tree for read in reads], partial(contents_of, reads, action, scratch), writing
        return [], list, partial(_in_thread, partial(write_folder, action, layers, scratch))

    async def _found(self, key: str, is_cached: bool) -> Held | None:
        held = self._holds.use(key) if is_cached or key in self._done else None
        is_whole = held and await self._hold(held.stack) and self._tools.making.layers.recipes.has(held.stack[-1])
        return held if is_whole else None

    def _keep(self, key: str, held: Held) -> None:
        self._holds.write(key, held)
        self._done.add(key)


async def _in_thread(write: Callable[[Path], None], upper: Path) -> None:
    await to_its_end(partial(write, upper), takes_long=True)
