"""Volumes report a pool that fills up, and a limit that would break a service is not accepted in silence."""

import pytest
from lib.fakes.pool import CAPACITY_BYTES
from lib.worlds.pool_world import PoolWorld, database

from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.features.volumes.api.volumes import list_volumes
from pyswarm.manager.features.volumes.cluster.requests import update
from pyswarm.manager.features.volumes.cluster.space import check_new_limit, limit_warnings
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1.volume_jobs_pb2 import PoolReport
from pyswarm.proto.v1.volumes_pb2 import ListManagedVolumesRequest, ListManagedVolumesResponse


def running(*others: str, **options: str) -> PoolWorld:
    """Return a world in which volume pg is on n1 and uses 10 MiB. A standby is on n2."""
    world = PoolWorld()
    world.create(database("pg", *others, **options))
    world.until(lambda: world.running("db"))
    world.data().extend(range(10))
    world.steps(after_seconds=20)
    return world


def fill(world: PoolWorld, node_id: str, percent: float) -> None:
    world.pools[node_id].used_bytes = int(CAPACITY_BYTES * percent / 100)
    world.steps()


def listed(world: PoolWorld, rights: Rights = UNRESTRICTED) -> ListManagedVolumesResponse:
    return list_volumes(world.snapshot, rights, ListManagedVolumesRequest(), world.now, world.reports)


def test_every_volume_reports_its_pool_before_it_is_full_and_names_the_largest():
    world = running("logs")
    world.data("logs").extend(range(50))
    fill(world, "n1", 79)
    assert (list(world.status().problems), world.status().pool.is_low) == ([], False)
    fill(world, "n1", 85.5)
    (problem,) = world.status().problems
    assert (problem.kind, world.status().state) == ("space", "in use")
    assert "85% full" in problem.message
    assert "logs (50MiB)" in problem.message
    assert world.events.count(("update", {"problem.raised": "space"})) == 2


def test_a_pool_at_the_threshold_raises_one_event():
    world = running()
    for percent in (81, 79, 81, 79, 70):
        fill(world, "n1", percent)
    changes = [attributes for _, attributes in world.events if "space" in attributes.values()]
    assert changes == [{"problem.raised": "space"}, {"problem.cleared": "space"}]


def test_the_pool_of_the_standby_is_reported_too():
    world = running(standby="10s")
    fill(world, "n2", 90.5)
    (problem,) = world.status().problems
    assert "its standby" in problem.message
    assert "90% full" in problem.message


def test_reservations_are_a_problem_only_when_the_pool_no_longer_has_them():
    world = running()
    world.pools["n1"].reserved_bytes = CAPACITY_BYTES * 9 // 10
    fill(world, "n1", 5)
    assert not world.status().problems
    fill(world, "n1", 15)
    assert "required-bytes" in world.status().problems[0].message


def test_the_figures_of_a_node_that_is_down_raise_no_problem():
    world = running()
    fill(world, "n1", 90)
    world.kill("n1")
    assert [problem.kind for problem in world.status().problems] == ["unavailable"]
    assert [pool.is_node_lost for pool in listed(world).pools] == [True, False, False]


def test_a_node_without_a_pool_is_not_listed():
    world = running()
    world.reports.add(world.snapshot, "n3", PoolReport(), now=world.now)
    world.reports.add(world.snapshot, "n2", PoolReport(error="not mounted"), now=world.now)
    assert [(pool.node_id, pool.is_failed) for pool in listed(world).pools] == [("n1", False), ("n2", True)]


def test_a_user_who_is_limited_to_a_stack_sees_neither_other_pools_nor_other_volumes():
    world = PoolWorld()
    world.create(database("shop_pg", "bank_pg"))
    world.until(lambda: world.running("db"))
    world.data("bank_pg").append(1)
    fill(world, "n1", 90)
    response = listed(world, Rights(UserRole.VIEWER, Scope(("shop",))))
    assert [pool.node_id for pool in response.pools] == ["n1"]
    assert response.cluster_status[0].problems[0].kind == "space"
    assert "bank" not in str(response)


@pytest.mark.long
@pytest.mark.parametrize(("old", "new"), [("", "11M"), ("50M", "0"), ("50M", ""), ("5M", "8M"), ("5M", "5M")])
def test_a_limit_that_leaves_room_or_is_not_lowered_is_accepted(old: str, new: str):
    world = running(limit_bytes=old)
    check_new_limit(world.volume(), {"limit-bytes": new}, world.reports)
    assert limit_warnings(world.snapshot, [database("pg", limit_bytes=new)], world.reports) == []


@pytest.mark.parametrize("old", ["", "50M"])
def test_a_limit_below_the_use_is_refused_in_an_update_and_warned_of_in_a_deploy(old: str):
    world = running(limit_bytes=old)
    with pytest.raises(FailedPrecondition, match="uses 10MiB"):
        check_new_limit(world.volume(), {"limit-bytes": "8M"}, world.reports)
    (warning,) = limit_warnings(world.snapshot, [database("pg", limit_bytes="8M")], world.reports)
    assert "service db: volume pg uses 10MiB" in warning


def test_a_deploy_does_not_warn_of_a_limit_that_it_will_not_apply():
    world = running(limit_bytes="8M")
    world.apply(update(world.snapshot, world.volume(), {"limit-bytes": "50M"}, now=world.now).changes)
    assert limit_warnings(world.snapshot, [database("pg", limit_bytes="8M")], world.reports) == []
