"""The garbage collector skips the store's objects, and otherwise works as normal."""

import asyncio
import gc
import sys
import threading
import weakref
from collections.abc import Iterator
from itertools import pairwise

import pytest
from immutables import Map
from lib.harness.prerequisites_plugin import needs_c_extensions
from lib.specs.builders import a_task
from lib.util.timeouts import eventually

from pyswarm.manager.store import gc_tuning
from pyswarm.manager.store.apply import Entry, encode_entry
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.gc_tuning import set_up_collector, split_for_freeing
from pyswarm.manager.store.groups import Group
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store

TASKS = 2_000
TUPLES = 20_000


@pytest.fixture
def _hasty_threads() -> Iterator[None]:
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(interval)


@pytest.fixture
def _set_up() -> Iterator[None]:
    thresholds, callbacks = gc.get_threshold(), list(gc.callbacks)
    set_up_collector()
    yield
    gc.set_threshold(*thresholds)
    gc.callbacks[:] = callbacks


class WeakRefTarget:
    """An object whose deallocation a weak reference can detect."""


def _walked() -> set[str]:
    """Return the types of what the collector looks at, of those that persistent maps and groups consist of."""
    found = {type(each) for each in gc.get_objects()}
    return {each.__name__ for each in found if each in (Map, Group) or each.__name__.startswith("map_")}


def _filled() -> Snapshot:
    return Snapshot.of(*(a_task(f"t{number}", node=f"n{number % 50}") for number in range(TASKS)))


@pytest.mark.long
def test_without_tuning_the_collector_traverses_maps_and_their_nodes():
    seen = _filled()
    gc.collect()
    assert {"Map", "Group", "map_bitmap_node", "map_array_node"} <= _walked()
    assert seen.count("task") == TASKS


@pytest.mark.usefixtures("_set_up")
@needs_c_extensions
def test_nothing_of_the_store_is_walked_after_the_first_collection():
    seen = _filled()
    gc.collect(0)
    assert _walked() == set()
    assert len(seen.tasks_of_node("n7")) == TASKS // 50


@pytest.mark.usefixtures("_set_up")
def test_what_a_map_held_is_freed_with_it_all_the_same():
    held = WeakRefTarget()
    map, end = Map({"key": held}), weakref.ref(held)
    gc.collect(0)
    del held
    assert end() is not None
    del map
    assert end() is None


@pytest.mark.usefixtures("_set_up")
def test_other_cycles_are_collected():
    one, other = WeakRefTarget(), WeakRefTarget()
    one.other, other.other = other, one  # type: ignore[attr-defined]
    end = weakref.ref(one)
    del one, other
    gc.collect(0)
    assert end() is None


@pytest.mark.long
@pytest.mark.usefixtures("_set_up")
def test_little_waits_for_the_collector_while_tasks_only_change():
    store = Store()
    tasks = [a_task(f"t{number}", node="n1") for number in range(TASKS)]
    store.apply(1, encode_entry(Entry("writer", 1, 1, tuple(map(Create, tasks)))))
    waiting = []
    for index in range(2, 202):
        some = [store.view.task(f"t{(100 * index + number) % TASKS}") for number in range(100)]
        store.apply(index, encode_entry(Entry("writer", index, index, tuple(map(Update, filter(None, some))))))
        waiting.append(len(gc.get_objects(0)))
    assert max(waiting) < 5_000


def test_a_map_is_freed_in_small_parts():
    held = [WeakRefTarget() for _ in range(TUPLES)]
    alive = weakref.WeakSet(held)
    map = Map(dict(enumerate(held)))
    held.clear()
    parts = split_for_freeing([map])
    del map
    left = [len(alive)]
    while parts:
        parts.pop()
        left.append(len(alive))
    assert left[-1] == 0
    assert max(before - after for before, after in pairwise([TUPLES, *left])) < TUPLES / 100


@pytest.mark.long
@pytest.mark.usefixtures("_set_up", "_hasty_threads")
def test_a_tuple_that_another_thread_is_making_can_grow_meanwhile():
    """The decisions' thread makes them all day. It broke when the collector's callback held a reference to one."""
    is_done = threading.Event()

    def collect() -> None:
        while not is_done.is_set():
            gc.collect(0)

    collecting = threading.Thread(target=collect)
    collecting.start()
    try:
        # Longer than Python expects of a generator, so each has to grow.
        assert all(len(tuple(number for number in range(40))) == 40 for _ in range(TUPLES))
    finally:
        is_done.set()
        collecting.join()


@pytest.mark.usefixtures("_set_up")
def test_collections_stay_small_while_many_objects_are_created():
    looked_at = []

    def remember(phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            looked_at.append(sum(len(gc.get_objects(generation)) for generation in range(info["generation"] + 1)))

    gc.callbacks.append(remember)
    made = [[] for _ in range(200_000)]
    assert len(looked_at) > len(made) / 20_000
    if not gc_tuning.IS_INCREMENTAL:  # that collector sizes its automatic collections itself
        assert max(looked_at) < 20_000


@pytest.mark.usefixtures("_set_up")
async def test_young_objects_are_collected_periodically_even_without_net_allocation(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(gc_tuning, "COLLECT_SECONDS", 0.0)
    one = WeakRefTarget()
    one.itself = one  # type: ignore[attr-defined]
    end = weakref.ref(one)
    del one
    collecting = asyncio.create_task(gc_tuning.collect_periodically())
    await eventually(lambda: end() is None)
    collecting.cancel()
