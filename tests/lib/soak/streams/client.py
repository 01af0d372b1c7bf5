"""Abandon the calls, and print how often as JSON. Runs on a host of the lab.

This process only forks, because gRPC does not survive a fork. Each child makes every call once, and leaves in one way.
"""

import asyncio
import atexit
import json
import multiprocessing
import os
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, TypeVar

from lib.soak.streams import docker_calls, grpc_calls, slow_registry
from lib.soak.streams.recipe import WAYS, Need, OpenCall, Recipe
from lib.soak.streams.world import StreamsWorld, half_an_archive

T = TypeVar("T")

RECIPES = grpc_calls.RECIPES | docker_calls.RECIPES

_PROOF = "reads on"
"""Like a way, but shows that a call has more to send."""
_STARTS_AT_ONCE = 8
_START_SECONDS = 60.0
_LAST_PULL_SECONDS = 2.0
_STALL_SECONDS = 0.5
_PROOF_SECONDS = 3.0

_PROCESSES = multiprocessing.get_context("fork")


def main() -> None:
    plan = json.loads(sys.argv[1])
    available = {Need[name] for name in plan["available"]}
    recipes = {name: recipe for name, recipe in RECIPES.items() if recipe.need in (None, *available)}
    half_an_archive()  # cached for all children
    world = StreamsWorld(plan["disks"], plan["addresses"], plan["managers"], plan["backup_target"])
    world = _in_child(partial(_set_up, world, available))
    counts, failures = Counter[str](), []
    try:
        for number in range(*plan["rounds"]):
            for way in WAYS if number else (_PROOF, *WAYS):
                takes_costly = way in (_PROOF, WAYS[number % len(WAYS)])
                chosen = {name: recipe for name, recipe in recipes.items() if takes_costly or not recipe.is_costly}
                with _holding_registry():
                    errors = _in_child(partial(_abandon, world, chosen, way))
                counts.update(chosen.keys() - errors.keys())
                failures += [f"{name}, by a client that {way}: {error}" for name, error in errors.items()]
    finally:
        _in_child(world.tear_down)
    print(json.dumps(counts))
    sys.exit("\n".join(failures) or None)


async def _set_up(world: StreamsWorld, available: set[Need]) -> StreamsWorld:
    await world.set_up(available)
    return world


def _in_child(work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Return the result of `work`, which runs in a child process. That is killed with whatever it has left open."""
    receiver, sender = _PROCESSES.Pipe(duplex=False)

    async def report() -> None:
        try:
            sender.send(await work())
        except BaseException:  # noqa: BLE001 - printed, and the parent gets no result
            traceback.print_exc()
        os.kill(os.getpid(), signal.SIGKILL)

    child = _PROCESSES.Process(target=lambda: asyncio.run(report()))
    child.start()
    sender.close()
    try:
        return receiver.recv()
    finally:
        child.join()


_is_released, _is_listening = _PROCESSES.Event(), _PROCESSES.Event()


@contextmanager
def _holding_registry() -> Iterator[None]:
    """The registry stays until this process exits, because a pull of the Docker API outlives its client."""
    if not _is_listening.is_set():
        _PROCESSES.Process(target=slow_registry.serve, args=(_is_released, _is_listening), daemon=True).start()
        assert _is_listening.wait(_START_SECONDS), "the slow registry did not start"
        # Such pulls must still get their 404. Without a registry they retry, one after another, into the next round.
        atexit.register(time.sleep, _LAST_PULL_SECONDS)
    _is_released.clear()
    try:
        yield
    finally:
        _is_released.set()


_left_open: list[OpenCall] = []
"""Keeps calls from being closed by their finalizers before the process is killed."""


async def _abandon(world: StreamsWorld, recipes: Mapping[str, Recipe], way: str) -> dict[str, str]:
    """Return the errors by the name of their call."""
    world.connect()
    slots, errors = asyncio.Semaphore(_STARTS_AT_ONCE), {}

    async def abandon(name: str, recipe: Recipe) -> None:
        try:
            async with slots, asyncio.timeout(_START_SECONDS):
                _left_open.append(call := await recipe.start(world))
            if way == "stalls":
                await asyncio.sleep(_STALL_SECONDS)
            if way == _PROOF:
                await _prove_midway(call, recipe)
            elif recipe.remaining_bytes:
                assert not (ending := call.ending()), f"it has ended: {ending}"
            if way != "is killed":
                call.close()
        except Exception as error:  # noqa: BLE001 - reported
            errors[name] = repr(error)

    await asyncio.gather(*(abandon(name, recipe) for name, recipe in recipes.items()))
    if way != "is killed":
        await asyncio.sleep(0.1)  # so that the daemons see each call end on a connection that stays open
    return errors


async def _prove_midway(call: OpenCall, recipe: Recipe) -> None:
    received = 0
    with suppress(TimeoutError):
        async with asyncio.timeout(_PROOF_SECONDS):
            while received < recipe.remaining_bytes:
                size = await call.read()
                assert size is not None, f"it ended after only {received} more bytes"
                received += size
