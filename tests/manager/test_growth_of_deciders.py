"""Ten times the objects take a decision at most thirteen times the steps, whatever shape the cluster has."""

import importlib
import inspect
import pkgutil
import sys
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any

import pytest
from lib.complexity.growth import GROWTH_MAX, growth
from lib.shapes import ALL, Shape

from pyswarm import manager
from pyswarm.manager.core.dispatcher.liveness import Liveness

pytestmark = pytest.mark.long

DECIDING = (
    "api.access",
    "api.explain",
    "core.allocator",
    "core.dispatcher",
    "core.orchestrator",
    "core.scheduler",
    "core.tasks",
)
"""Where deciders are: pure, each reads a `Snapshot`. (`Liveness` has a table of its own.)"""

FEW = 12
"""Objects in a cluster that is only to show who decides."""


@pytest.mark.parametrize("size", [30, 100])
@pytest.mark.parametrize("shape", ALL, ids=str)
def test_steps_grow_with_the_cluster(shape: Shape, size: int) -> None:
    assert growth(shape.of_size, (size, 10 * size)) <= GROWTH_MAX


def test_every_decider_has_a_shape() -> None:
    reached: set[CodeType] = set()

    def note(frame: FrameType, _event: str, _arg: Any) -> None:
        reached.add(frame.f_code)

    for shape in ALL:
        work = shape.of_size(FEW)
        sys.setprofile(note)
        try:
            work()
        finally:
            sys.setprofile(None)
    missing = [f"{d.__module__}.{d.__name__}" for d in deciders() if d.__code__ not in reached]
    assert not missing, f"give each a shape in tests/lib/shapes: {missing}"


def deciders() -> Iterator[Any]:
    """Yield the public functions that take a view of the cluster."""
    yield Liveness.expired
    for package in DECIDING:
        folder = importlib.import_module(f"{manager.__name__}.{package}")
        for found in pkgutil.iter_modules(folder.__path__):
            module = importlib.import_module(f"{folder.__name__}.{found.name}")
            for name, function in inspect.getmembers(module, inspect.isfunction):
                if name.startswith("_") or function.__module__ != module.__name__:
                    continue
                if any("Snapshot" in str(p.annotation) for p in inspect.signature(function).parameters.values()):
                    yield function
