"""Task listing: its filters, and that a large listing does not block the event loop."""

import threading
from collections.abc import Iterable

import pytest
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node, a_revision, a_service, a_task

from pyswarm.common.entropy import ID_LENGTH, SYSTEM_ENTROPY
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.api.control.tasks import list_tasks
from pyswarm.manager.api.selection import find_tasks
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Task
from pyswarm.proto.v1 import control_pb2 as pb

WEB, DB = a_service("web"), a_service("db")


def id_of(text: str) -> str:
    return text.ljust(ID_LENGTH, "0")


TASKS = [
    a_task(id_of("ab1"), service=WEB, node="n1"),
    a_task(id_of("ab2"), service=DB, node="n2"),
    a_task(id_of("c"), service=WEB, slot=2, node="gone"),
]
SEEN = Snapshot.of(a_node("n1"), a_node("n2"), WEB, DB, a_revision(WEB), a_revision(DB), *TASKS, version=1)


@pytest.mark.parametrize(
    ("asked", "found"),
    [
        ({}, ["ab1", "ab2", "c"]),
        ({"ids": ["ab"]}, ["ab1", "ab2"]),
        ({"ids": [id_of("c"), "ab2", id_of("reaped")]}, ["ab2", "c"]),
        ({"service_ids": ["web"]}, ["ab1", "c"]),
        ({"service_ids": ["web"], "ids": ["ab"]}, ["ab1"]),
        ({"node_ids": ["n2"]}, ["ab2"]),
    ],
)
def test_filters_select_the_matching_tasks(asked: dict[str, list[str]], found: list[str]):
    listed = list_tasks(SEEN, pb.ListTasksRequest(**asked))  # type: ignore[arg-type]
    assert [task.id for task in listed.tasks] == [id_of(text) for text in found]


def test_objects_that_tasks_reference_are_included_once():
    listed = list_tasks(SEEN, pb.ListTasksRequest(service_ids=["web"]))
    assert ([n.id for n in listed.nodes], [s.id for s in listed.services]) == (["n1"], ["web"])
    assert [r.service_id for r in listed.revisions] == ["web"]


class TasksOnly(Snapshot):
    """A snapshot whose tasks must not be scanned."""

    __slots__ = ()

    def tasks_unordered(self) -> Iterable[Task]:
        raise AssertionError("a walk over all tasks")


def test_whole_ids_are_looked_up_also_those_of_tasks_that_are_gone():
    """Commands that wait for tasks to end ask again and again, until all of them are."""
    snapshot = TasksOnly(SEEN.tables, SEEN.version)
    assert find_tasks(snapshot, [id_of("c"), id_of("reaped")]) == [TASKS[2]]


async def test_all_tasks_are_sorted_off_the_event_loop(monkeypatch: pytest.MonkeyPatch):
    store = Store()
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=FakeClock(), entropy=SYSTEM_ENTROPY)
    await writer.write([Create(a_cluster(version=0)), Create(a_task(version=0))])
    control = ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=FakeClock(), entropy=SYSTEM_ENTROPY, features=FEATURES
    )
    tasks, threads = Snapshot.tasks, set()

    def seen_from(view: Snapshot) -> Iterable[Task]:
        threads.add(threading.get_ident())
        return tasks(view)

    monkeypatch.setattr(Snapshot, "tasks", seen_from)
    listed = pb.ListTasksResponse.FromString(await control.ListTasks(pb.ListTasksRequest(), None))
    assert [t.id for t in listed.tasks] == ["t1"]
    assert threads
    assert threading.get_ident() not in threads
