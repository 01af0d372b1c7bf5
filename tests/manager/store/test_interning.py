"""Interning: parts that many objects share are stored once, without affecting their encoding."""

import msgspec
from lib.specs.builders import a_node, a_revision, a_service, a_task

from pyswarm.manager.store.apply import EMPTY, Entry, State, apply_entry, encode_entry, state_digest, state_objects
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.digest import tally
from pyswarm.manager.store.snapshot_codec import decode_state_chunks, encode_state_chunks
from pyswarm.proto.model.objects import Listeners, PortWait, Service, TaskStatus
from pyswarm.proto.model.spec import LogDriver, Placement, RestartPolicy
from pyswarm.proto.model.states import TaskState


def after(state: State, *changes: Change) -> State:
    index = state.view.version + 1
    state, _, events = apply_entry(state, index, encode_entry(Entry("c", index, index, changes)))
    assert len(events) == len(changes)
    return state


def service(name: str, **kinds: object) -> Service:
    return a_service(name, version=0, **kinds)  # type: ignore[arg-type]


def test_equal_spec_parts_are_shared_between_services() -> None:
    state = after(EMPTY, Create(service("web", constraints=("node.role==worker",))))
    state = after(state, Create(service("api", constraints=("node.role==worker",), image="another")))
    web, api = state.view.services()
    assert web.spec.task_template.placement is api.spec.task_template.placement
    assert web.spec.task_template != api.spec.task_template


def test_tasks_share_their_listeners_and_awaited_ports() -> None:
    state = EMPTY
    for id in ("t1", "t2"):
        status = TaskStatus(TaskState.RUNNING, message=id, listeners=Listeners((80,)))
        state = after(
            state, Create(msgspec.structs.replace(a_task(id, version=0), status=status, port_wait=PortWait((80,))))
        )
    one, other = state.view.tasks()
    assert (one.status.listeners is other.status.listeners, one.port_wait is other.port_wait) == (True, True)


def test_events_hold_the_stored_objects_and_not_their_decoded_copies() -> None:
    web = service("web")
    entry = Entry("c", 1, 1, (Create(web), Create(a_revision(web, version=0))))
    state, _, events = apply_entry(EMPTY, 1, encode_entry(entry))
    assert [event.object is state.view.get(event.kind, event.object.id) for event in events] == [True, True]


def test_interning_does_not_change_the_encoding_of_a_part() -> None:
    """A default that was spelled out, and a negative zero, equal others but have other bytes."""
    odd = [
        service(f"s{n}", restart=policy) for n, policy in enumerate((RestartPolicy(), RestartPolicy(delay_seconds=0.0)))
    ]
    odd.append(service("s2", restart=RestartPolicy(delay_seconds=-0.0)))
    spelled = msgspec.structs.replace(odd[0].spec.task_template, placement=Placement())
    odd.append(
        msgspec.structs.replace(
            odd[0], id="s3", spec=msgspec.structs.replace(odd[0].spec, name="s3", task_template=spelled)
        )
    )
    state = EMPTY
    for one in odd:
        state = after(state, Create(one))
    came = [msgspec.structs.replace(one, version=version) for version, one in enumerate(odd, 1)]
    assert tally(state_objects(state)) == tally(came)


def test_a_manager_that_restored_a_snapshot_has_the_state_of_the_others() -> None:
    """One client leaves defaults out, the next sends back all that it has read: that changes no task, so the service
    keeps its revision. Restored, that took the service's template, and the manager stopped as the one that is wrong.
    """
    web = service("web")
    state = after(EMPTY, Create(web), Create(a_revision(web, version=0)))
    template = msgspec.structs.replace(web.spec.task_template, log_driver=LogDriver())
    assert template == web.spec.task_template
    spelled_out = msgspec.structs.replace(
        web, version=1, spec=msgspec.structs.replace(web.spec, task_template=template)
    )
    state = after(state, Update(spelled_out))
    restored = decode_state_chunks(state.view.version, encode_state_chunks(state))
    assert state_digest(restored) == state_digest(state)


def test_a_placed_task_reuses_interned_strings() -> None:
    web = service("web")
    waiting = a_task("t1", service=web, state=TaskState.PENDING, version=0)
    state = after(
        EMPTY, Create(a_node("node-1", version=0)), Create(web), Create(a_revision(web, version=0)), Create(waiting)
    )
    before = state.view.task("t1")
    assert before is not None
    placed = a_task("t1", service=web, state=TaskState.ASSIGNED, node="node-1", version=before.version)
    snapshot = after(state, Update(placed)).view
    task, node = snapshot.task("t1"), snapshot.node("node-1")
    assert task is not None
    assert node is not None
    assert task.id is before.id
    assert task.service_id is before.service_id
    assert task.node_id is node.id
