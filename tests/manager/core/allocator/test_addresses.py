"""Task addresses: one holder each, allocated round-robin, and a waiting task gets one when it is freed."""

from collections import Counter
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.specs.builders import GIB, a_network, a_node, a_revision, a_service, a_task, with_overlay
from msgspec.structs import replace

from pyswarm.manager.core.allocator import addresses
from pyswarm.manager.core.allocator.hosts import address_for
from pyswarm.manager.core.leader.pending_tasks import PendingTasks
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.networks import Subnet, VirtualAddress
from pyswarm.proto.model.objects import Attachment, Network, Service, Task
from pyswarm.proto.model.states import NodeState, TaskState

SMALL, OTHER = a_network("small", "10.0.0.0/29"), a_network("other", "10.0.1.0/29")
SERVICES = {
    service.id: service
    for service in (
        a_service("one", networks=("small",)),
        a_service("both", networks=("other", "small")),
        a_service("big", networks=("other",), reserve_memory_bytes=5 * GIB),
        a_service("also-big", networks=("small",), reserve_memory_bytes=5 * GIB),
        a_service("nowhere", networks=("small",), constraints=("node.id==n9",)),
    )
}


class Leader:
    """The scheduler's side of a manager. The test controls when it sees commits and when its decisions are written."""

    def __init__(self, small: Network = SMALL) -> None:
        places = [with_overlay(a_node(f"n{n}"), n) for n in (1, 2)]
        self.snapshot = Snapshot.of(
            small, OTHER, *places, *SERVICES.values(), *map(a_revision, SERVICES.values()), version=1
        )
        self.made = 0
        self.elect()

    def elect(self) -> None:
        self.work = PendingTasks(self.snapshot)
        self.unheard: list[Commit] = []
        self.unwritten: list[Change] = []

    def write(self, *changes: Change) -> None:
        self.snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        self.unheard.append(Commit(self.snapshot.version, events, self.snapshot))

    def hear(self) -> None:
        for commit in self.unheard:
            self.work.apply_commit(commit)
        self.unheard.clear()

    def decide(self) -> None:
        tasks = self.work.take(3, self.snapshot)
        changes = schedule(self.snapshot, tasks, now=1.0, table=self.work.table).changes
        self.work.decided(tasks, changes, self.snapshot)
        self.unwritten += changes

    def commit(self) -> None:
        for change in self.unwritten:
            try:
                self.write(change)
            except Conflict:
                self.work.requeue([change])
        self.unwritten.clear()

    def settle(self) -> None:
        for _ in range(200):
            self.commit()
            self.hear()
            if self.work.is_done:
                return
            self.decide()
        raise AssertionError("it never comes to rest")

    def want(self, service: str = "one", node: str = "") -> str:
        self.made += 1
        id = f"t{self.made:03}"
        task = a_task(id, service=service, node=node, slot=self.made, state=TaskState.PENDING, created_at=self.made)
        self.write(Create(task))
        return id

    def start(self, service: str = "one", node: str = "") -> Task:
        id = self.want(service, node)
        self.settle()
        return self.task(id)

    def task(self, id: str) -> Task:
        found = self.snapshot.task(id)
        assert found is not None
        return found

    def end(self, task: Task) -> None:
        self.write(Update(replace(self.task(task.id), status=replace(task.status, state=TaskState.COMPLETE))))


def hosts(*tasks: Task) -> list[int]:
    return [int(task.addresses[-1].rpartition(".")[2]) for task in tasks]


def test_a_freed_address_is_reused_only_after_all_others():
    leader = Leader()
    given = []
    for _ in range(7):
        given.append(leader.start())
        leader.end(given[-1])
    assert hosts(*given) == [2, 3, 4, 5, 6, 2, 3]


def test_a_new_leader_continues_the_allocation_order_and_the_quarantine():
    leader = Leader()
    first, second, third = (leader.start() for _ in range(3))
    for task in (third, first):
        leader.end(task)
    leader.elect()
    assert hosts(*(leader.start() for _ in range(4))) == [5, 6, *hosts(third, first)]
    assert hosts(second) == [3]


def test_the_quarantine_of_a_huge_network_is_bounded(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(addresses, "QUARANTINED_MAX", 2)
    leader = Leader(a_network("small", "10.128.0.0/9"))
    given = []
    for _ in range(5):
        given.append(leader.start())
        leader.end(given[-1])
    assert hosts(*given) == [2, 3, 4, 2, 3]


def test_the_gateway_auxiliary_addresses_and_what_lies_outside_the_range_are_never_given():
    subnet = Subnet("10.0.0.0/24", "10.0.0.252/30", "10.0.0.253", {"printer": "10.0.0.254"})
    leader = Leader(replace(SMALL, subnets=(subnet,)))
    assert hosts(leader.start()) == [252]
    assert leader.start().status.err == "no address is left on network small (1 in 10.0.0.0/24)"


def test_a_task_that_is_bound_to_its_node_gets_an_address_on_each_network_in_their_order():
    assert Leader().start("both", "n2").addresses == ("10.0.1.2", "10.0.0.2")


def test_tasks_that_find_no_node_leave_the_last_address_to_the_next():
    leader = Leader()
    for _ in range(4):
        leader.start()
    ids = [leader.want("one", node) for node in ("gone1", "gone2", "n1")]
    leader.settle()
    assert [leader.task(id).addresses for id in ids] == [(), (), ("10.0.0.6",)]


def test_capacity_booked_for_a_task_that_is_deleted_before_the_write_goes_to_a_waiting_one():
    leader = Leader()
    deleted, _, waiting = (leader.want("also-big") for _ in range(3))
    leader.hear()
    leader.decide()
    leader.write(Delete("task", deleted))
    leader.settle()
    assert leader.task(waiting).state is TaskState.ASSIGNED


def test_a_task_on_a_node_that_is_down_keeps_its_address_until_it_has_ended():
    leader = Leader()
    first, *_ = (leader.start() for _ in range(5))
    node = leader.snapshot.node(first.node_id)
    assert node is not None
    leader.write(
        Update(replace(node, status=replace(node.status, state=NodeState.DOWN))),
        Update(replace(first, desired_state=TaskState.SHUTDOWN)),
    )
    waiting = leader.start()
    assert (waiting.node_id, waiting.addresses) == ("", ())
    leader.end(first)
    leader.settle()
    assert leader.task(waiting.id).addresses == first.addresses


@pytest.mark.parametrize(
    "second",
    [
        replace(a_task("other"), addresses=("10.0.0.2",)),
        Service("other", virtual_addresses=(VirtualAddress("small", "10.0.0.2"),)),
        Attachment("other", network_id="small", address="10.0.0.2"),
    ],
)
def test_the_store_refuses_a_second_holder_of_an_address(second: Task | Service | Attachment):
    leader = Leader()
    first = leader.start()
    with pytest.raises(Conflict, match=f"10.0.0.2 is held by {first.id}"):
        leader.write(Create(second))
    with pytest.raises(Conflict, match="is held by other"):
        leader.write(Create(second), Create(replace(second, id="third")), Delete("task", first.id))
    leader.write(Create(second), Update(replace(first, status=replace(first.status, state=TaskState.FAILED))))
    leader.write(Delete("task", first.id))
    assert leader.snapshot.holder_of("10.0.0.2") == "other"


STEPS = st.one_of(
    *[st.tuples(st.just("want"), st.sampled_from(sorted(SERVICES)))] * 4,
    st.tuples(st.sampled_from(["end", "forget", "virtual", "attach", "detach"]), st.integers(0, 20)),
    *[st.tuples(st.sampled_from(["hear", "decide", "commit", "settle", "settle", "elect", "depose"]), st.none())] * 2,
)


def take(leader: Leader, what: str, whom: Any) -> None:
    snapshot = leader.snapshot
    tasks = [task for task in snapshot.tasks() if not task.state.is_terminal]
    attachments = list(snapshot.all(Attachment))
    if what == "want":
        leader.want(whom)
    elif what == "end" and (placed := [task for task in tasks if task.node_id]):
        leader.end(placed[whom % len(placed)])
    elif what == "forget" and tasks:
        leader.write(Delete("task", tasks[whom % len(tasks)].id))
    elif what == "virtual" and (service := snapshot.service("one")) is not None:
        address = "" if service.virtual_addresses else address_for(snapshot, SMALL, str(whom))
        leader.write(Update(replace(service, virtual_addresses=(VirtualAddress("small", address),) if address else ())))
    elif what == "attach":
        with suppress(Conflict):
            leader.write(Create(Attachment(f"a{whom}", network_id="small", address=f"10.0.0.{2 + whom % 5}")))
    elif what == "detach" and attachments:
        leader.write(Delete("attachment", attachments[whom % len(attachments)].id))
    elif what == "depose":
        # What the leader before has decided is written after the next one has decided, too.
        late = leader.unwritten
        leader.elect()
        leader.decide()
        for change in late:
            with suppress(Conflict):
                leader.write(change)
    elif whom is None:
        getattr(leader, what)()


@pytest.mark.long
@given(st.lists(STEPS, min_size=20, max_size=45))
def test_no_address_has_two_holders_in_any_order_of_writes_and_leaders_and_none_is_lost(steps: list[tuple[str, Any]]):
    leader = Leader()
    for what, whom in [*steps, ("settle", None)]:
        take(leader, what, whom)
        snapshot = leader.snapshot
        held = Counter(address for task in snapshot.tasks() if not task.state.is_terminal for address in task.addresses)
        held.update(each.address for service in snapshot.services() for each in service.virtual_addresses)
        held.update(attachment.address for attachment in snapshot.all(Attachment))
        assert max(held.values(), default=1) == 1
        if what == "settle":
            for task in (task for task in snapshot.tasks() if task.state is TaskState.PENDING):
                (change,) = schedule(
                    snapshot, [replace(task, status=replace(task.status, err="", reason=None))], now=1.0
                ).changes
                assert isinstance(change, Update)
                assert isinstance(change.object, Task)
                assert not change.object.addresses, f"{task.id} waits, and could be placed"
