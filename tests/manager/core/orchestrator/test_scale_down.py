"""Which slots go when a service is scaled down: as if they were chosen one by one among all that are left."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.specs.builders import a_service, a_task

from pyswarm.manager.core.orchestrator.scaling import slots_to_remove
from pyswarm.manager.core.orchestrator.slots import Slot, slots_of
from pyswarm.proto.model.states import TaskState

TASKS = st.tuples(st.sampled_from(["", "n1", "n2", "n3"]), st.sampled_from([TaskState.PENDING, TaskState.RUNNING]))


@pytest.mark.long
@given(st.lists(st.lists(TASKS, min_size=1, max_size=2), min_size=1, max_size=12), st.integers(0, 12))
def test_each_choice_is_the_best_of_all_that_are_left(tasks: list[list[tuple[str, TaskState]]], count: int) -> None:
    service = a_service(replicas=1)
    slots = slots_of(
        service,
        [
            a_task(f"t{slot}-{n}", service=service, slot=slot, node=node, state=state)
            for slot, some in enumerate(tasks, start=1)
            for n, (node, state) in enumerate(some)
        ],
    )
    load = Counter(t.node_id for slot in slots.values() for t in slot.live)

    def worth(slot: Slot) -> tuple[bool, int, int]:
        return (slot.is_running, -max(load[t.node_id] for t in slot.live), -int(slot.key))

    left = list(slots.values())
    expected = []
    for _ in range(min(count, len(slots))):
        expected.append(min(left, key=worth))
        left.remove(expected[-1])
        load.subtract(t.node_id for t in expected[-1].live)
    assert slots_to_remove(slots, len(expected)) == expected
