"""The records of volumes' owners: when the leader writes them, and which it forgets."""

import asyncio

import pytest
from lib.managers.access_api import AccessApi, in_stack
from lib.specs.builders import a_cluster, a_revision, a_service, a_service_spec
from lib.specs.elevated import volume
from lib.specs.elevated import volume as with_volume
from msgspec.structs import replace

from pyswarm.manager.core.leader.offload import run_inline
from pyswarm.manager.core.leader.volume_owners import maintain_volume_owners
from pyswarm.manager.core.ownership import volume_owners
from pyswarm.manager.core.ownership.volume_names import VolumeUse, volumes_used
from pyswarm.manager.core.ownership.volume_owners import is_named_after, possible_stacks, record_owners
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume, VolumeOwner


async def test_the_leader_records_owners_and_keeps_them() -> None:
    api = await AccessApi.start()
    await api.create(volume("shop_admin_data")(a_service_spec("shop_admin")))
    _, commits = api.store.view_and_watch(("owner",))

    async def next_owner() -> tuple[str, str, bool]:
        (commit,) = await asyncio.wait_for(commits.next_batch(), 30)
        owner = commit.events[0].object
        return owner.id, owner.stack, bool(owner.service_id)

    async with asyncio.TaskGroup() as group:
        loop = group.create_task(maintain_volume_owners(api.store, api.writer, run_inline))
        with commits:
            assert await next_owner() == ("shop_admin_data", "", True)
            await api.create(volume("blog_{{.Task.Slot}}")(in_stack("blog_db")))
            assert await next_owner() == ("blog_{{.Task.Slot}}", "blog", True)
            await api.remove("blog_db")
            assert await next_owner() == ("blog_{{.Task.Slot}}", "blog", False)
        loop.cancel()


def test_the_oldest_writer_owns_a_volume_and_a_second_pass_changes_nothing() -> None:
    specs = (
        volume(read_only=True)(a_service_spec("reader")),
        volume()(in_stack("shop_db")),
        volume()(in_stack("blog_web")),
    )
    services = [replace(a_service(f"s{9 - n}", spec=spec), created_at=n) for n, spec in enumerate(specs)]
    snapshot = Snapshot.of(a_cluster(), *services, *map(a_revision, services))
    snapshot = snapshot.with_changes(record_owners(snapshot, services[2:]).changes, version=9)
    (owner,) = snapshot.all(VolumeOwner)
    assert (owner.stack, owner.service_id, owner.guests) == ("shop", "s8", ("blog_web", "reader"))
    assert record_owners(snapshot, services).changes == ()


def test_what_a_name_says_anyway_is_forgotten_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_owners, "UNUSED_RECORDS_MAX", 2)
    stacks = {"shop_admin_data": "", "a_b_data": "a_b", "c_data": "c", "d_data": "d", "managed_data": "managed"}
    records = [
        VolumeOwner(name, version=1, updated_at=n, stack=stack) for n, (name, stack) in enumerate(stacks.items())
    ]
    service = a_service("new", spec=volume()(in_stack("shop_db")))
    snapshot = Snapshot.of(*records, service, ManagedVolume("v", name="managed_data"))
    changes = record_owners(snapshot, [service]).changes
    assert [change.id for change in changes if isinstance(change, Delete)] == ["c_data", "d_data"]


@pytest.mark.parametrize(
    ("first", "second", "may_be_same"),
    [
        ("a", "a", True),
        ("a", "aba", False),
        ("azb{{.X}}z", "az", False),
        ("a{{.X}}yz", "az", False),
        ("a{{.X}}z", "a1z", True),
        ("a{{.X}}z", "b1z", False),
        ("a{{.X}}z", "a1y", False),
        ("a{{.X}}z", "ab{{.Y}}yz", True),
        ("a{{.X}}z", "b{{.Y}}z", False),
        ("a{{.X}}z", "a{{.Y}}y", False),
    ],
)
def test_two_names_may_be_the_same_volume_if_their_fixed_ends_agree(first: str, second: str, may_be_same: bool) -> None:
    one, other = VolumeUse(first, "", read_only=False), VolumeUse(second, "", read_only=False)
    assert one.may_be(other) == other.may_be(one) == may_be_same


@pytest.mark.parametrize(
    ("cluster", "stacks"), [(None, {"shop"}), (ClusterVolume(epoch=1), {"shop"}), (ClusterVolume(), set())]
)
def test_a_volume_without_an_owner_may_be_a_stacks_only_if_it_has_data(cluster, stacks: set[str]) -> None:
    assert possible_stacks(Snapshot.of(ManagedVolume("v1", name="shop_data", cluster=cluster)), "shop_data") == stacks


def test_a_go_template_may_be_any_volume_with_its_prefix_and_covers_no_other() -> None:
    (use,) = volumes_used(with_volume('shop_ {{- printf "data" -}} x')(a_service_spec()))
    assert use.may_be(data := VolumeUse("shop_data", "", read_only=False))
    assert not use.covers(data)


def test_a_volume_is_named_after_a_stack_only_with_its_prefix() -> None:
    assert [is_named_after(*each) for each in (("shop_a", "shop"), ("blog_a", "shop"), ("_a", ""))] == [
        True,
        False,
        False,
    ]
