"""Check what was observed in one round against the promise below (pure).

A node that cannot run tasks is repaired or reported within 30 s, and gets no new task meanwhile.
"""

from collections.abc import Iterator
from dataclasses import dataclass

DEADLINE_SECONDS = 30.0


@dataclass(frozen=True)
class Observation:
    """Times count from the injection of the fault; None means that it did not happen while the nemesis watched."""

    repaired_seconds: float | None = None
    reported_seconds: float | None = None
    has_remedy: bool = True
    started_seconds: float | None = None
    """When all tasks ran of a service that was created right after the injection."""
    tasks_while_reported: int = 0
    """Tasks that the node was given while it reported a condition that blocks them."""
    replaced_tasks: int = 0
    """Healthy tasks that ran before the fault and no longer do."""
    nodes_down: tuple[str, ...] = ()
    """Nodes that were declared down although they sent heartbeats."""
    has_recovered: bool = True
    """Whether all conditions cleared, and the node ran a task and carried traffic, once the fault was undone."""


def violations(observation: Observation) -> Iterator[str]:
    times = [each for each in (observation.repaired_seconds, observation.reported_seconds) if each is not None]
    if not times or min(times) > DEADLINE_SECONDS:
        yield f"neither repaired nor reported within {DEADLINE_SECONDS:g} s"
    if not observation.has_remedy:
        yield "reported without a remedy"
    if observation.started_seconds is None:
        yield "a new service did not start"
    if observation.tasks_while_reported:
        yield f"given {observation.tasks_while_reported} new tasks while it was reported"
    if observation.replaced_tasks:
        yield f"{observation.replaced_tasks} healthy tasks were replaced"
    if observation.nodes_down:
        yield f"declared down: {', '.join(observation.nodes_down)}"
    if not observation.has_recovered:
        yield "did not recover after the fault was undone"
