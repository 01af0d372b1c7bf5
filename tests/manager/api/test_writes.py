"""Many writes on one stream: each takes effect independently, in order, and gets a result."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_service
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import PermissionDenied, Unavailable
from pyswarm.proto.model.objects import VERSION_OF_LABEL, UpdateStatus
from pyswarm.proto.model.states import Role, UpdateState
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2


@pytest.fixture
async def store() -> Store:
    return Store()


@pytest.fixture
async def control(store: Store) -> ControlServicer:
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=FakeClock(), entropy=SYSTEM_ENTROPY)
    await writer.write((Create(a_cluster(version=0)),))
    return ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=FakeClock(), entropy=SYSTEM_ENTROPY, features=FEATURES
    )


def config(name: str, data: bytes = b"content") -> pb.ClusterWrite:
    spec = types_pb2.ConfigSpec(name=name, data=data)
    return pb.ClusterWrite(create_config=pb.CreateConfigRequest(spec=spec))


def service(name: str) -> pb.ClusterWrite:
    spec = to_message(a_service("any", name=name).spec, types_pb2.ServiceSpec)
    return pb.ClusterWrite(create_service=pb.CreateServiceRequest(spec=spec))


def relabel(name: str, value: str) -> pb.ClusterWrite:
    return pb.ClusterWrite(update_config=pb.UpdateConfigRequest(id=name, labels={"a": value}))


def remove(name: str) -> pb.ClusterWrite:
    return pb.ClusterWrite(remove_config=pb.RemoveConfigRequest(id=name))


async def write_all(control: ControlServicer, *requests: list[pb.ClusterWrite]) -> list[list[pb.WriteResult]]:
    async def stream() -> AsyncIterator[pb.WriteRequest]:
        for writes in requests:
            yield pb.WriteRequest(writes=writes)

    return [list(response.results) async for response in control.Write(stream(), None)]


async def test_each_request_is_answered_with_a_result_for_each_of_its_writes(control: ControlServicer, store: Store):
    first, second = await write_all(control, [config("a"), service("web")], [config("b")])
    assert [len(first), len(second)] == [2, 1]
    snapshot = store.view
    assert [r.id for r in first] == [snapshot.config_by_name("a").id, snapshot.service_by_name("web").id]
    assert not any(r.HasField("error") for r in (*first, *second))
    assert second[0].id == snapshot.config_by_name("b").id
    assert second[0].version >= first[0].version > 0


async def test_requests_that_have_arrived_share_an_entry_and_are_answered_separately(control: ControlServicer):
    responses = await write_all(control, [config("a")], [], [config("b"), config("c")], [config("a")], [config("d")])
    assert [[r.error.code for r in results] for results in responses] == [[""], [], ["", ""], ["already-exists"], [""]]
    assert len({r.version for r in responses[0] + responses[2]}) == 1


async def test_new_configs_are_decided_on_one_snapshot(control: ControlServicer, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.delattr(Snapshot, "with_changes")
    (results,) = await write_all(control, [config(f"c{number}") for number in range(20)])
    assert len({r.id for r in results}) == 20


async def test_a_new_config_sees_the_names_that_earlier_writes_took_or_released(control: ControlServicer):
    await write_all(control, [config("old")])
    version = config("site.v2")
    version.create_config.spec.labels[VERSION_OF_LABEL] = "site"
    for writes, last_error in (
        ([config("a"), config("b"), config("A")], "already-exists"),
        ([config("c"), version, config("d"), config("site")], "already-exists"),
        ([config("e"), remove("old"), config("old")], ""),
    ):
        (results,) = await write_all(control, writes)
        assert [r.error.code for r in results] == [""] * (len(writes) - 1) + [last_error]
        assert len({r.version for r in results if r.version}) == 1


async def test_writes_that_do_not_touch_each_other_are_committed_as_one(control: ControlServicer):
    (results,) = await write_all(control, [config(f"c{number}") for number in range(150)])
    assert len({r.version for r in results}) == 1
    assert len({r.id for r in results}) == 150


async def test_services_that_share_a_config_are_committed_as_one(control: ControlServicer):
    await write_all(control, [config("site")])
    services = [service(f"web{number}") for number in range(50)]
    for write in services:
        write.create_service.spec.task_template.container_spec.configs.add(config_name="site")
    (results,) = await write_all(control, services)
    assert not any(r.HasField("error") for r in results)
    assert len({r.version for r in results}) == 1


async def test_a_service_that_uses_a_config_of_the_same_request_is_written_after_it(control: ControlServicer):
    web = service("web")
    web.create_service.spec.task_template.container_spec.configs.add(config_name="site")
    (results,) = await write_all(control, [config("other"), config("site"), web, remove("site")])
    assert [r.error.code for r in results] == ["", "", "", "failed-precondition"]
    assert results[2].version > results[1].version


@pytest.mark.parametrize("has_spec", [False, True])
@pytest.mark.parametrize(
    ("hold", "before", "after"),
    [
        (pb.UPDATE_PAUSE, UpdateState.UPDATING, UpdateState.PAUSED),
        (pb.UPDATE_RESUME, UpdateState.PAUSED, UpdateState.UPDATING),
    ],
)
async def test_a_write_pauses_or_resumes_an_update_and_ignores_its_spec(
    control: ControlServicer, store: Store, hold: int, before: UpdateState, after: UpdateState, has_spec: bool
):
    web = replace(a_service("web", version=0), update_status=UpdateStatus(before))
    await control._writer.write((Create(web),))
    spec = to_message(a_service("web", replicas=7).spec, types_pb2.ServiceSpec) if has_spec else None
    request = pb.UpdateServiceRequest(id="web", hold=hold, spec=spec)

    ((result,),) = await write_all(control, [pb.ClusterWrite(update_service=request)])

    assert (result.error.message, result.id) == ("", "web")
    stored = store.view.service("web")
    assert (stored.update_status.state, stored.spec) == (after, web.spec)


async def test_more_writes_than_one_entry_takes_are_committed_in_several(control: ControlServicer, store: Store):
    (results,) = await write_all(control, [config(f"c{number}") for number in range(450)])
    assert len({r.version for r in results}) == 3
    assert len(list(store.view.configs())) == 450


async def test_a_rejected_write_does_not_block_the_others(control: ControlServicer, store: Store):
    bad, empty = config("a/b"), pb.ClusterWrite()
    (results,) = await write_all(control, [config("a"), config("a"), bad, empty, remove("nobody"), config("b")])
    assert [r.error.code for r in results] == [
        "", "already-exists", "invalid-argument", "invalid-argument", "not-found", "",
    ]  # fmt: skip
    assert {c.spec.name for c in store.view.configs()} == {"a", "b"}
    assert all(r.error.message for r in results[1:5])


async def test_writes_to_one_object_take_effect_in_their_order(control: ControlServicer, store: Store):
    (results,) = await write_all(control, [config("a"), relabel("a", "1"), relabel("a", "2"), config("b"), remove("a")])
    assert not any(r.HasField("error") for r in results)
    assert [c.spec.name for c in store.view.configs()] == ["b"]
    assert len({r.id for r in (*results[:3], results[4])}) == 1


async def test_writes_too_large_for_one_entry_are_committed_one_by_one(control: ControlServicer, store: Store):
    (results,) = await write_all(control, [config(f"c{number}", bytes(480 * 1024)) for number in range(5)])
    assert not any(r.HasField("error") for r in results)
    assert len(list(store.view.configs())) == 5


async def test_a_conflicting_write_is_decided_again_alone(
    control: ControlServicer, store: Store, monkeypatch: pytest.MonkeyPatch
):
    """Somebody else takes a name between the decision and the commit."""
    inner, other = control._writer.write_plans, control._writer

    async def write(changes, **options):
        monkeypatch.setattr(other, "write_plans", inner)
        await control.CreateConfig(config("b").create_config, None)
        return await inner(changes, **options)

    await write_all(control, [config("a"), config("z")])
    monkeypatch.setattr(other, "write_plans", write)
    (results,) = await write_all(control, [relabel("a", "1"), remove("z")])
    assert not any(r.HasField("error") for r in results)
    assert {c.spec.name for c in store.view.configs()} == {"a", "b"}


async def test_a_manager_that_cannot_write_ends_the_stream(control: ControlServicer, monkeypatch: pytest.MonkeyPatch):
    async def refuse(*_: object, **__: object) -> None:
        raise Unavailable("no quorum: a majority of the managers is unreachable")

    monkeypatch.setattr(control._writer, "write_plans", refuse)
    with pytest.raises(Unavailable):
        await write_all(control, [config("a"), config("b")])


async def test_committed_requests_are_answered_before_the_stream_ends_with_an_error(
    control: ControlServicer, store: Store, monkeypatch: pytest.MonkeyPatch
):
    async def refuse(*_: object, **__: object) -> None:
        raise Unavailable("no quorum: a majority of the managers is unreachable")

    async def stream() -> AsyncIterator[pb.WriteRequest]:
        yield pb.WriteRequest(writes=[config("a")])
        yield pb.WriteRequest(writes=[config("b"), relabel("a", "1")])  # the relabelling needs an entry of its own

    monkeypatch.setattr(control._writer, "update", refuse)
    responses = control.Write(stream(), None)
    assert [result.id for result in (await anext(responses)).results] == [store.view.config_by_name("a").id]
    with pytest.raises(Unavailable):
        await anext(responses)


async def test_a_removed_node_cannot_write_on_an_open_stream(control: ControlServicer, store: Store):
    is_removed = asyncio.Event()

    def check() -> None:
        if is_removed.is_set():
            raise PermissionDenied("node m2 was removed from the cluster")

    async def stream() -> AsyncIterator[pb.WriteRequest]:
        yield pb.WriteRequest(writes=[config("a")])
        await is_removed.wait()
        yield pb.WriteRequest(writes=[config("b")])

    set_caller(Caller("m2", Role.MANAGER), check)
    responses = control.Write(stream(), None)
    await anext(responses)
    is_removed.set()
    with pytest.raises(PermissionDenied):
        await anext(responses)
    assert [found.spec.name for found in store.view.configs()] == ["a"]
