"""Managers of two versions share one log: none writes what another cannot read, and none skips what it cannot read."""

from pathlib import Path
from typing import Any, cast

import msgspec
import pytest
from lib.complexity.growth import steps_of
from lib.raft import raft_lab
from lib.raft.raft_lab import LabMember
from lib.specs.builders import a_cluster, a_node, a_service, a_task
from msgspec.structs import fields, replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.store import formats
from pyswarm.manager.store.apply import EMPTY, Entry, apply_entry, encode_entry
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.formats import ManagerTooOld, NotUpgradedYet, check_writable
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.snapshot_codec import decode_state_chunks, encode_state_chunks
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model import objects, resources, spec
from pyswarm.proto.model.keeps import Keeps
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.states import Availability


def of_a_newer_version(**members: Any) -> bytes:
    """An entry that creates a task, as a version that has more than ours writes it."""
    entry = msgspec.msgpack.decode(encode_entry(Entry("c", 1, 1, (Create(a_task("t1")),))))
    entry[3][0]["object"] |= members
    return msgspec.msgpack.encode(entry)


@pytest.mark.parametrize(
    "addition",
    [
        pytest.param({"gpus": 1}, id="a member"),
        pytest.param({"desired_state": 9999}, id="a value of an enumeration"),
        pytest.param({"status": {"zone": "a"}}, id="a member further down"),
        pytest.param({"type": "volume"}, id="a kind of object"),
    ],
)
def test_a_manager_stops_at_an_entry_with_unknown_content(addition: dict[str, Any]) -> None:
    apply_entry(EMPTY, 7, of_a_newer_version())
    with pytest.raises(ManagerTooOld, match=r"entry 7 .* cannot be read") as stopped:
        apply_entry(EMPTY, 7, of_a_newer_version(**addition))
    assert "Install the version that the other managers run" in stopped.value.remedy


def test_a_snapshot_of_managers_that_are_ahead_is_not_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(formats, "FORMAT", 2)
    ahead, _, _ = apply_entry(EMPTY, 1, encode_entry(Entry("c", 1, 1, (Create(replace(a_cluster(), format=2)),))))
    chunks = list(encode_state_chunks(ahead))
    monkeypatch.setattr(formats, "FORMAT", 1)
    with pytest.raises(ManagerTooOld, match="store format 2, and this one reads 1"):
        decode_state_chunks(1, chunks)


def test_unused_new_fields_are_not_encoded() -> None:
    """Otherwise it is sent with every spec, and agents that do not know it refuse all tasks."""
    members = {
        f"{name}.{field.name}": field
        for module in (resources, spec, objects)
        for name, record in vars(module).items()
        if isinstance(record, type) and issubclass(record, msgspec.Struct)
        for field in fields(record)
    }
    new = {name: members[name] for name in formats.SINCE if name in members}
    assert new.pop("Service.keeps").default == Keeps()
    assert not [
        name for name, f in new.items() if (f.default_factory() if f.default is msgspec.NODEFAULT else f.default)
    ]
    assert max(formats.SINCE.values(), default=1) == formats.FORMAT


@pytest.mark.parametrize(
    ("addition", "change"),
    [
        ("Stack", Create(Stack("shop"))),
        ("Stack", Delete("stack", "shop")),
        ("Task.attempt", Create(replace(a_task("t1"), attempt=1))),
        ("PortConfig.protocol", Create(a_service("web", ports=(spec.PortConfig(protocol="udp"),)))),
        ("NodeDescription.engine_labels", Create(a_node("n1", engine_labels={"a": "b"}))),
        ("Availability.DRAIN", Create(a_node("n1", availability=Availability.DRAIN))),
    ],
)
def test_only_writes_that_use_new_fields_wait_for_the_last_manager(
    addition: str, change: Change, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = Snapshot.of(a_cluster())
    monkeypatch.setattr(formats, "FORMAT", 9)
    monkeypatch.setattr(formats, "SINCE", {addition: 9})
    check_writable([Create(a_task("t1")), Create(a_service("web")), Create(a_node("n1"))], snapshot)
    with pytest.raises(NotUpgradedYet, match=addition):
        check_writable([change], snapshot)


@pytest.mark.long
def test_steps_of_tasks_cost_next_to_nothing_while_managers_are_upgraded() -> None:
    snapshot = Snapshot.of(replace(a_cluster(), format=formats.PREVIOUS_FORMAT))
    steps = [Update(a_task(f"t{n}")) for n in range(1_000)]
    check_writable(steps, snapshot)
    assert steps_of(lambda: check_writable(steps, snapshot)) < 25 * len(steps)


class Managers:
    """Real members with stores."""

    def __init__(self, lab: raft_lab.RaftLab) -> None:
        self.lab = lab

    async def leader(self) -> tuple[LabMember, Store, Writer]:
        leader = await self.lab.leader()
        store = cast("Store", leader.ledger)
        return leader, store, Writer(leader.engine, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)


@pytest.mark.parametrize(
    ("record", "name"),
    [
        (objects.Revision("r", merge_images_since=float("0")), b"merge_images_since"),
        (objects.Revision("r", task_template=spec.TaskSpec(resources=resources.ResourceRequirements())), b"resources"),
    ],
    ids=["a number", "a record further down"],
)
async def test_an_older_manager_never_sees_a_field_that_equals_its_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, record: objects.Revision, name: bytes
) -> None:
    monkeypatch.setattr(raft_lab, "Ledger", Store)
    async with raft_lab.raft_lab(tmp_path, 1) as lab:
        leader, store, writer = await Managers(lab).leader()
        await writer.write([Create(replace(a_cluster(version=0), format=formats.FORMAT - 1))])
        payloads, propose = [], leader.engine.propose
        monkeypatch.setattr(
            leader.engine, "propose", lambda payload, **options: payloads.append(payload) or propose(payload, **options)
        )
        await writer.write([Create(record)])
        await writer.write_batch([Create(replace(record, id="s"))])
        assert [name in payload for payload in payloads] == [False, False]
        assert name not in msgspec.msgpack.encode(store.view.revision("r"))  # as in a snapshot
