"""A cached rejection equals what checking every node would yield for each task."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.specs.builders import GIB, a_node, a_port, a_revision, a_service, a_task

from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.manager.core.scheduler.filters import explain, refusal
from pyswarm.manager.core.scheduler.node_index import NodeIndex
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.core.tasks.constraints import matches
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import Availability, PlacementStrategy, TaskState

NODES = [
    a_node(
        f"n{n}",
        hostname=f"Host{n}",
        labels={"rack": f"r{n % 2}"} if n else {},
        engine_labels={"disk": "ssd"} if n % 3 else {},
        memory_bytes=(n % 3 + 1) * GIB,
        availability=Availability.PAUSE if n == 4 else Availability.ACTIVE,
        addr=f"10.0.{n}.1",
    )
    for n in range(6)
]
CONSTRAINTS = [
    *("node.labels.rack==R1", "node.labels.rack!=r0", "engine.labels.disk==ssd", "engine.labels.disk!=hdd"),
    *("node.hostname==host3", "node.id==n2", "node.role==worker", "node.platform.arch==amd64", "node.ip!=10.0.1.0/24"),
    *("node.platform.os!=windows", "node.labels.none==x", "node.ip==10.0.0.0/16"),
]
REQUIREMENTS = st.fixed_dictionaries(
    {
        "constraints": st.lists(st.sampled_from(CONSTRAINTS), max_size=2, unique=True).map(tuple),
        "reserve_memory_bytes": st.sampled_from([0, GIB, 2 * GIB, 5 * GIB]),
        "ports": st.sampled_from([(), (a_port(),)]),
        "max_replicas": st.sampled_from([0, 1]),
        "strategy": st.sampled_from([PlacementStrategy.SPREAD, PlacementStrategy.BINPACK]),
        "preferences": st.sampled_from([(), ("node.labels.rack",)]),
    }
)


@pytest.mark.long
@given(st.lists(REQUIREMENTS, min_size=1, max_size=8), st.integers(1, 3))
def test_a_task_waits_only_if_every_node_refuses_it_and_gets_each_reason(
    service_options: list[dict[str, Any]], replicas: int
) -> None:
    services = [a_service(f"s{n}", replicas=replicas, **options) for n, options in enumerate(service_options)]
    tasks = [
        a_task(f"{service.id}-{slot}", service=service, slot=slot, state=TaskState.PENDING)
        for service in services
        for slot in range(1, replicas + 1)
    ]
    snapshot = Snapshot.of(*NODES, *services, *map(a_revision, services), *tasks, version=1)
    plan = schedule(snapshot, tasks, now=1.0)
    after = snapshot.with_changes(plan.changes, version=2)
    table = NodeTable(after)
    for task in after.tasks():
        assert isinstance(task, Task)
        revision = after.revision_of(task)
        assert revision is not None
        if not task.node_id:
            reasons = Counter(refusal(info, revision) for info in table.infos.values())
            assert "" not in reasons, f"{task.id} would fit"
            assert task.status.err.startswith("no suitable node (")
            counts = Counter({reason: int(words.split(" on ")[1].split()[0]) for reason, words in _parts(task)})
            assert counts.total() == len(NODES)
            if len(services) == 1:
                assert task.status.err == str(explain(reasons))


def _parts(task: Task) -> list[tuple[str, str]]:
    words = task.status.err.removeprefix("no suitable node (").removesuffix(")").split("; ")
    return [(word.split(" on ")[0], word) for word in words]


@given(st.sampled_from(CONSTRAINTS))
def test_nodes_are_found_by_what_constraints_compare(text: str) -> None:
    constraint = parse_constraint(text)
    found = NodeIndex(NODES).nodes_matching(constraint)
    equal = parse_constraint(text.replace("!=", "=="))
    assert found is None or sorted(found) == [node.id for node in NODES if matches(node, equal)]
    assert (found is None) is (constraint.key == "node.ip")
