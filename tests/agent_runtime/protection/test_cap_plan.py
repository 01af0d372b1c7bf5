"""Limits keep cgroups within the cap together, and never cut into what they already use."""

from itertools import product

from pyswarm.agent_runtime.protection.cap_plan import UNLIMITED, CgroupUsage, plan_limits

CAP = 3200


def test_a_single_cgroup_gets_the_cap_whatever_its_limit_was_changed_to():
    for limit in (UNLIMITED, 5000, CAP, 600):
        assert plan_limits(CAP, [CgroupUsage(used=500, limit=limit)]) == [CAP]


def test_each_cgroup_gets_what_the_others_leave():
    assert plan_limits(CAP, [CgroupUsage(used=1000, limit=CAP), CgroupUsage(used=200)]) == [3000, 2200]


def test_a_ceiling_is_kept():
    assert plan_limits(CAP, [CgroupUsage(used=10, limit=50, ceiling=50)]) == [50]


def test_containers_that_are_already_above_the_cap_keep_their_limit_until_they_fit():
    assert plan_limits(CAP, [CgroupUsage(used=3300)]) == [UNLIMITED]
    assert plan_limits(CAP, [CgroupUsage(used=3150, limit=4000)]) == [4000]
    assert plan_limits(CAP, [CgroupUsage(used=2000), CgroupUsage(used=2000)]) == [UNLIMITED, UNLIMITED]
    assert plan_limits(CAP, [CgroupUsage(used=3100)]) == [CAP]


def test_a_new_cgroup_on_a_full_node_gets_a_little_and_cannot_grow_step_by_step():
    full = CgroupUsage(used=CAP, limit=CAP)
    assert plan_limits(CAP, [full, CgroupUsage(used=0)]) == [CAP, 100]
    assert plan_limits(CAP, [full, CgroupUsage(used=100, limit=100)]) == [CAP, 100]


def test_no_limit_is_lowered_to_what_is_in_use():
    amounts = (0, 50, 1600, 3150, CAP, 5000)
    for used, other, limit in product(amounts, amounts, (*amounts, UNLIMITED)):
        planned, _ = plan_limits(CAP, [CgroupUsage(used=used, limit=limit), CgroupUsage(used=other)])
        assert planned > used or planned >= limit
