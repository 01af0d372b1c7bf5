"""Which services the plan of `up` shows as members of one clustered program."""

import pytest
from lib.worlds.volume_world import LOCAL, mounting, read_only
from msgspec.structs import replace

from pyswarm.cli.library.projects.summary import ServiceSummary, Summary, summarize_member_groups
from pyswarm.cli.library.projects.summary_output import summary_text
from pyswarm.common.rules.tasks.member_groups import GUESSED_SERVICES_MAX, member_groups
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL

SHARED = replace(LOCAL, source="shop_conf", target="/conf", single_node=True)


def service(name, *mounts, image="mq:1", replicas=1, **fields):
    mounts = mounts or (own(name),)
    spec = mounting(*mounts, name=f"shop_{name}", image=image, replicas=replicas)
    return replace(spec, **{"labels": {STACK_LABEL: "shop", PROJECT_LABEL: "shop"}, **fields})


def own(name):
    return replace(LOCAL, source=f"shop_{name}_data", single_node=True)


def member_lines(*specs):
    services = tuple(ServiceSummary(spec.name, "create", spec=spec) for spec in specs)
    summary = Summary("shop", services, member_groups=tuple(summarize_member_groups(services, {})))
    return [line for line in summary_text(summary).splitlines() if line.startswith("Members")]


@pytest.mark.parametrize(
    "specs",
    [
        [service("a", image="hub:5000/mq:1@sha256:aa"), service("b", image="hub:5000/mq")],
        [service("mq1", image="shop_mq1:latest@sha256:aa"), service("mq2", image="shop_mq2:latest@sha256:bb")],
        [service("a", own("{{.Task.Slot}}"), replicas=3)],
        [service("a", member_group="g"), service("b", read_only(SHARED), image="arbiter", member_group="g")],
    ],
    ids=["other tags", "built", "replicas", "named"],
)
def test_members(specs):
    assert member_groups(specs) == [specs]


@pytest.mark.parametrize(
    "specs",
    [
        [service("a"), service("b", image="db:1")],
        [service("db", image="shop_db"), service("mq", image="shop_mq")],
        [service("a", SHARED), service("b", SHARED)],
        [service("a"), service("b", read_only(own("b")))],
        [service("a", replicas=3)],
        [service("a"), service("b", member_group="none")],
        [service(name, labels={STACK_LABEL: "shop"}) for name in "ab"],
        [service("a"), service("b", labels={STACK_LABEL: "other", PROJECT_LABEL: "other"})],
        [service(f"t{number}") for number in range(GUESSED_SERVICES_MAX + 1)],
    ],
    ids=["images", "built", "shared", "reader", "replicas", "none", "stack deploy", "other stack", "too many"],
)
def test_no_members(specs):
    assert member_groups(specs) == []


def test_the_plan_shows_each_group_in_one_line():
    assert member_lines(service("b"), service("a"), service("db", own("{{.Task.Slot}}"), image="db", replicas=3)) == [
        "Members: shop_a, shop_b (spread over the nodes, and stopped one at a time)",
        "Members: the 3 replicas of shop_db (spread over the nodes, and stopped one at a time)",
    ]


def test_the_plan_says_why_members_are_not_spread():
    (line,) = member_lines(service("a", own("a"), SHARED), service("b", own("b"), SHARED))
    assert "sharing shop_conf keeps them on one node." in line
    # RabbitMQ's entry point changes the owner of the cookie that its members share, and exits if it cannot.
    assert "`x-pyswarm: files` if a member changes even their owner or mode" in line
