"""Execute a step that creates a layer, or take it from the cache. Identical concurrent steps run once, even across
builds.
"""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from pyswarm.agent_runtime.builder.copy_step import resolve_sources, source_digests, write_copy, write_directory
from pyswarm.agent_runtime.builder.environment import BuildEnvironment
from pyswarm.agent_runtime.builder.files.trees import Tree
from pyswarm.agent_runtime.builder.layer_writer import LayerWriter, Write
from pyswarm.agent_runtime.builder.plan.cache_keys import digest, key_of
from pyswarm.agent_runtime.builder.plan.steps import Action, Copy, Run
from pyswarm.agent_runtime.builder.run_step import Runner, bind_digests, binds_of
from pyswarm.agent_runtime.builder.session import StepProgress
from pyswarm.agent_runtime.image.gc.holds import CachedStep, Stack
from pyswarm.agent_runtime.image.manifest import chain_ids
from pyswarm.agent_runtime.image.registry.pull import KeyedLocks
from pyswarm.agent_runtime.image.writer import Hold
from pyswarm.agent_runtime.threads import run_to_completion

_DESCRIPTION_CHARACTERS = 500


class StepExecutor:
    """Belongs to one build; `step_locks` are shared by the whole daemon."""

    def __init__(self, tools: BuildEnvironment, hold: Hold, step_locks: KeyedLocks) -> None:
        self._tools = tools
        self._hold = hold
        self._step_locks = step_locks
        self._holds = tools.image_writer.holds
        self._layering = LayerWriter(tools.image_writer, hold, tools.plan.epoch)
        self._runner = Runner(tools)
        self._built_keys: set[str] = set()
        """Keys of the steps that this build has executed itself. They are reused even when the cache is disabled."""

    async def execute(
        self, action: Action, below: Stack, progress: StepProgress, *, description: str, is_cached: bool
    ) -> CachedStep:
        """Return the layers after a step, and when the step was executed."""
        is_linked = isinstance(action, Copy) and action.is_linked
        trees, contents, write = await self._prepare(action, () if is_linked else below, progress)
        keyed = partial(key_of, action, "".join(chain_ids(below)[-1:]), epoch=self._tools.plan.epoch)
        # If the source stages are unchanged, so are the files copied from them, and those need not be read.
        identities = [tree.identity for tree in trees]
        quick = [keyed(identities)] if trees and all(identities) else []
        cached = await self._lookup(quick[0], is_cached) if quick else None
        progress.is_cached = True
        if cached is None:
            key = keyed(await run_to_completion(contents, takes_long=True) if trees else [])
            async with self._step_locks[key]:
                cached = await self._lookup(key, is_cached)
                if cached is None:
                    progress.is_cached = False
                    stack = await self._layering.write(() if is_linked else below, write)
                    cached = CachedStep(stack, description[:_DESCRIPTION_CHARACTERS], self._tools.session.clock.now())
                    self._store(key, cached)
            for each in quick:
                self._store(each, cached)
        if is_linked and below:
            cached = CachedStep(await self._layering.rebase(cached.stack, below), cached.description, cached.created_at)
            if self._holds.use(digest(cached.stack)) is None:
                self._store(digest(cached.stack), cached)
        return cached

    async def _prepare(
        self, action: Action, below: Stack, progress: StepProgress
    ) -> tuple[Sequence[Tree], Callable[[], list[str]], Write]:
        """Return the trees that a step reads, a function that digests its inputs, and one that writes its files."""
        scratch = self._tools.scratch
        layers = self._tools.image_writer.directories(below) if below else []
        if isinstance(action, Run):
            binds = await binds_of(action, self._tools)
            running = partial(self._runner.run, action, below, progress)
            return [tree for tree, _ in binds], partial(bind_digests, binds, scratch), running
        if isinstance(action, Copy):
            reads = await resolve_sources(action, self._tools)
            writing = partial(_in_thread, partial(write_copy, action, reads, layers, scratch))
            return [read.tree for read in reads], partial(source_digests, reads, action, scratch), writing
        return [], list, partial(_in_thread, partial(write_directory, action, layers, scratch))

    async def _lookup(self, key: str, is_cached: bool) -> CachedStep | None:
        cached = self._holds.use(key) if is_cached or key in self._built_keys else None
        is_complete = (
            cached and await self._hold(cached.stack) and self._tools.image_writer.layers.recipes.has(cached.stack[-1])
        )
        return cached if is_complete else None

    def _store(self, key: str, cached: CachedStep) -> None:
        self._holds.write(key, cached)
        self._built_keys.add(key)


async def _in_thread(write: Callable[[Path], None], upper: Path) -> None:
    await run_to_completion(partial(write, upper), takes_long=True)
