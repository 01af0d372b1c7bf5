"""The disk policy: order, thresholds, and the arithmetic of shared layers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.agent_runtime.disk.policy import (
    DiskSnapshot,
    DiskUsage,
    Item,
    Kind,
    Pressure,
    keep_reason,
    plan_removals,
    pressure_of,
)

GB, HOUR = 10**9, 3600.0
NOW = 1000 * 24 * HOUR


def removed(*, used_gb: float, unused_hours: float, mark_percent: int = 85, item_gb: int = 1) -> list[Kind]:
    """Plan for a disk of 1,000 GB with one item of each kind."""
    items = [Item(kind, kind.name, (kind.name,), NOW - unused_hours * HOUR) for kind in reversed(Kind)]
    disk = DiskUsage(int(used_gb * GB), int((1000 - used_gb) * GB))
    sizes = {kind.name: item_gb * GB for kind in Kind}
    snapshot = DiskSnapshot(items=items, part_bytes=sizes, disk=disk, mark_percent=mark_percent, now=NOW)
    return [removal.item.kind for removal in plan_removals(snapshot, pressure_of(disk, mark_percent))]


def test_what_is_cheapest_to_make_again_goes_first_until_usage_is_a_little_below_the_mark() -> None:
    assert removed(used_gb=850, unused_hours=2) == []
    assert removed(used_gb=851, unused_hours=2, item_gb=30) == [Kind.CLUSTER_COPY, Kind.BUILD_CACHE]
    assert removed(used_gb=851, unused_hours=2) == list(Kind)[:4]


def test_what_was_just_used_goes_only_near_the_reserve() -> None:
    assert removed(used_gb=990, unused_hours=0.5) == []
    assert removed(used_gb=997, unused_hours=0.5) == [Kind.CLUSTER_COPY, Kind.BUILD_CACHE, Kind.TASK_COPY]
    assert removed(used_gb=997, unused_hours=0) == [Kind.BUILD_CACHE]


def test_spare_kept_files_go_only_if_the_disk_would_otherwise_stay_full() -> None:
    assert Kind.SPARE_KEPT_FILES not in removed(used_gb=1000, unused_hours=2)
    assert removed(used_gb=1000, unused_hours=2, item_gb=0) == list(Kind)[:5]


@pytest.mark.parametrize(("days", "count"), [(0.9, 0), (1, 1), (7, 2), (30, 5), (999, 5)])
def test_everything_but_a_users_own_pull_expires_on_a_disk_with_room(days: float, count: int) -> None:
    expiring = [kind for kind in Kind if kind is not Kind.PULLED_IMAGE]
    assert removed(used_gb=10, unused_hours=24 * days) == expiring[:count]


def test_a_mark_of_zero_keeps_all_images_and_still_bounds_the_cache() -> None:
    assert removed(used_gb=900, unused_hours=48, mark_percent=0) == [Kind.BUILD_CACHE]


_ITEMS = st.lists(
    st.tuples(st.sampled_from(list(Kind)[:4]), st.sets(st.sampled_from("abcdef")), st.booleans(), st.integers(2, 900)),
    max_size=7,
)


@pytest.mark.long
@given(_ITEMS, st.integers(80, 100))
def test_a_plan_frees_what_it_claims_and_enough_if_that_is_possible(
    drawn: list[tuple[Kind, set[str], bool, int]], used: int
) -> None:
    items = [
        Item(kind, str(number), tuple(parts), NOW - hours * HOUR, "needed" * is_needed)
        for number, (kind, parts, is_needed, hours) in enumerate(drawn)
    ]
    disk = DiskUsage(used, 100 - used)
    snapshot = DiskSnapshot(items=items, part_bytes=dict.fromkeys("abcdef", 3), disk=disk, mark_percent=85, now=NOW)
    plan = plan_removals(snapshot, pressure_of(disk, 85))
    gone, freed = [removal.item for removal in plan], sum(removal.freed_bytes for removal in plan)

    left = {part for item in items if item not in gone for part in item.parts}
    assert freed == 3 * len({part for item in items for part in item.parts} - left)
    assert not any(item.keep_reason for item in gone)
    assert used <= 85 or used - freed <= 80 or left == {part for i in items if i.keep_reason for part in i.parts}


def snapshot_of(*items: Item) -> DiskSnapshot:
    return DiskSnapshot(items=items, part_bytes={"layer": GB}, disk=DiskUsage(GB, 999 * GB), mark_percent=85, now=NOW)


@pytest.mark.parametrize(
    ("kind", "days", "pressure", "is_removed"),
    [
        (Kind.TASK_COPY, 31, Pressure.NONE, True),
        (Kind.TASK_COPY, 1, Pressure.NEAR_RESERVE, False),
        (Kind.BUILD_CACHE, 31, Pressure.NONE, False),
    ],
)
def test_what_frees_nothing_goes_only_if_it_is_an_expired_image(kind, days, pressure, is_removed: bool) -> None:
    item = Item(kind, "old", ("layer",), NOW - days * 24 * HOUR)
    snapshot = snapshot_of(item, Item(Kind.PULLED_IMAGE, "running", ("layer",), keep_reason="needed"))
    assert [each.item for each in plan_removals(snapshot, pressure, everything=True)] == [item] * is_removed


def test_only_a_request_for_everything_removes_more_than_is_needed() -> None:
    snapshot = snapshot_of(Item(Kind.BUILD_CACHE, "step", ("layer",), NOW))
    assert not plan_removals(snapshot, Pressure.NEAR_RESERVE)
    assert plan_removals(snapshot, Pressure.NEAR_RESERVE, everything=True)


def test_without_pressure_spare_kept_files_stay_also_on_a_disk_that_looks_full() -> None:
    items = [Item(Kind.SPARE_KEPT_FILES, "set", ("set",), NOW)]
    snapshot = DiskSnapshot(items=items, part_bytes={}, disk=DiskUsage(1000 * GB, 0), mark_percent=85, now=NOW)
    assert not plan_removals(snapshot, Pressure.NONE)


@pytest.mark.parametrize(("pressure", "unit"), [(Pressure.ABOVE_MARK, "hour"), (Pressure.NEAR_RESERVE, "minute")])
def test_the_reason_to_keep_an_image_names_the_time_that_applies(pressure: Pressure, unit: str) -> None:
    item = Item(Kind.TASK_COPY, "new", (), NOW)
    assert keep_reason(item, snapshot_of(item), pressure) == f"used within the last {unit}"


def test_an_item_that_has_expired_is_not_counted_again_under_pressure() -> None:
    snapshot = snapshot_of(Item(Kind.BUILD_CACHE, "step", ("layer",)))
    assert [each.freed_bytes for each in plan_removals(snapshot, Pressure.NEAR_RESERVE, everything=True)] == [GB]
