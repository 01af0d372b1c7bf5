"""Building blocks for shapes: realistic clusters of any size, paired with the decision function to measure on them.


    @shape(reconcile, "scaled down, all on one node")
    def _(size: int) -> Work: …

A shape builds a cluster of about `size` objects of the kind that matters, and returns the decision as a callable. Nodes
hold ten tasks each by default. `ALL` is filled by the other modules of this package.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from lib.managers.migration import with_locations
from lib.specs.builders import a_cluster, a_node, a_revision, a_task, counting_ids

from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.states import TaskState

Work = Callable[[], object]

NOW: Final = 1_000_000.0
TASKS_OF_A_NODE: Final = 10


class Shape(NamedTuple):
    decider: str
    name: str
    of_size: Callable[[int], Work]

    def __str__(self) -> str:
        return f"{self.decider}: {self.name}"


ALL: Final[list[Shape]] = []


def shape(decider: Callable[..., object], name: str) -> Callable[[Callable[[int], Work]], Callable[[int], Work]]:
    """Add a shape to `ALL`."""

    def add(of_size: Callable[[int], Work]) -> Callable[[int], Work]:
        ALL.append(Shape(decider.__qualname__, name, of_size))
        return of_size

    return add


def nodes(count: int, **of_node: Any) -> list[Node]:
    return [a_node(f"n{n:06}", labels={"rack": f"r{n % 5}", "number": f"{n}"}, **of_node) for n in range(count)]


def nodes_for(tasks: int, **of_node: Any) -> list[Node]:
    return nodes(tasks // TASKS_OF_A_NODE + 1, **of_node)


def replicas(service: Service, count: int, places: Sequence[Node] = (), **of_task: Any) -> list[Task]:
    """Return a task for each slot, spread over `places`; they wait where there are none."""
    state = of_task.pop("state", TaskState.RUNNING if places else TaskState.PENDING)
    return [
        a_task(
            f"{service.id}-{slot:06}",
            service=service,
            slot=slot,
            node=places[slot % len(places)] if places else "",
            state=state,
            **of_task,
        )
        for slot in range(1, count + 1)
    ]


def snapshot_of(*parts: Iterable[Object]) -> Snapshot:
    return with_locations(Snapshot.of(a_cluster(), *(each for part in parts for each in part), version=1))


def reconciled(service: Service, *parts: Iterable[Object], now: float = NOW) -> Work:
    """Return the decision about a service; its revision is there."""
    seen = snapshot_of([service, a_revision(service)], *parts)
    ids = counting_ids("new")
    return partial(reconcile, seen, service, now=now, new_id=lambda: next(ids))
