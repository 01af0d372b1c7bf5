"""Path queries to nodes before a deploy: how many nodes are queried, and the resulting warnings."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest
from lib.complexity.growth import GROWTH_MAX, growth
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node, a_service_spec
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api import path_queries
from pyswarm.manager.api.explain.host_paths import (
    NODES_QUERIED_MAX,
    path_checks,
    paths_by_node,
    required_paths,
    warnings_of,
)
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.api.needs import NeedsServicer
from pyswarm.manager.api.path_queries import PathQueries
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.spec import ContainerSpec, LogDriver, Mount, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import Availability, MountType, NodeState
from pyswarm.proto.v1 import needs_pb2 as pb
from pyswarm.proto.v1 import types_pb2


def binding(*sources: str, **of_spec: Any) -> ServiceSpec:
    mounts = tuple(Mount(MountType.BIND, source, f"/mnt{source}") for source in sources)
    return a_service_spec(container=ContainerSpec(mounts=mounts), **of_spec)


def with_volume(driver: str = "", **options: str) -> ServiceSpec:
    mount = Mount(MountType.VOLUME, "data", "/data", volume=VolumeSpec(driver=driver, options=options))
    return a_service_spec(container=ContainerSpec(mounts=(mount,)))


def logging_to(driver: str, options: Mapping[str, str]) -> ServiceSpec:
    spec = a_service_spec()
    return replace(spec, task_template=replace(spec.task_template, log_driver=LogDriver(driver, dict(options))))


@pytest.mark.parametrize(
    ("spec", "paths"),
    [
        pytest.param(binding("/var/run/docker.sock"), ["/var/run/docker.sock"], id="the source of a bind"),
        pytest.param(binding("/srv/{{.Task.Slot}}"), [], id="not one that differs from task to task"),
        pytest.param(with_volume(type="none", o="bind", device="/srv"), ["/srv"], id="the directory of a volume"),
        pytest.param(with_volume(type="ext4", device="/dev/sdb"), ["/dev/sdb"], id="the disk of a volume"),
        pytest.param(with_volume(type="nfs", device="nas:/srv"), [], id="not a directory of a server"),
        pytest.param(with_volume("rexray"), ["/run/docker/plugins/rexray.sock"], id="a volume plugin"),
        pytest.param(with_volume("cluster"), [], id="not the driver cluster"),
        pytest.param(logging_to("journald", {}), ["/run/systemd/journal/socket"], id="the journal"),
        pytest.param(logging_to("syslog", {}), ["/dev/log"], id="the machine's syslog"),
        pytest.param(logging_to("syslog", {"syslog-address": "udp://logs"}), [], id="not a syslog elsewhere"),
        pytest.param(logging_to("fluentd", {"fluentd-address": "unix:///run/f"}), ["/run/f"], id="fluentd's socket"),
        pytest.param(
            logging_to("fluentd", {"fluentd-address": "unix:///run/f", "fluentd-async": "true"}),
            [],
            id="not a fluentd that may be absent",
        ),
    ],
)
def test_required_host_paths_are_derived_from_the_spec(spec: ServiceSpec, paths: list[str]) -> None:
    assert [need.paths[0] for need in required_paths(spec)] == paths


def warned(spec: ServiceSpec, **missing: Collection[str]) -> list[str]:
    return [text for each in path_checks([spec], map(a_node, ("n1", "n2"))) for text in warnings_of(each, missing)]


def test_a_path_that_every_node_lacks_is_reported_with_a_remedy() -> None:
    assert warned(binding("/a", "/b"), n1={"/a"}, n2={"/a", "/b"}) == [
        "service web will fail to start: /a, which is to be mounted on /mnt/a, is missing on each of the 2 nodes that "
        "it may run on. Create it there, or correct the path."
    ]


@pytest.mark.parametrize("path", ["/var/lib/docker/", "/var/lib/docker/volumes", "/var/lib/docker/volumes/a/_data"])
def test_nobody_is_told_to_create_dockers_folders_which_would_hide_the_volumes(path: str) -> None:
    (text,) = warned(binding(path), n1={path}, n2={path})
    assert "Do not create it" in text


def test_a_single_node_must_have_all_required_paths() -> None:
    assert warned(binding("/a", "/b"), n1={"/a"}, n2=()) == []
    (text,) = warned(binding("/a", "/b"), n1={"/a"}, n2={"/b"})
    assert "one of /a, /b is missing on each of the 2 nodes" in text


def test_any_syslog_socket_path_is_accepted() -> None:
    assert warned(logging_to("syslog", {}), n1={"/dev/log", "/var/run/log"}) == []


def test_a_node_that_has_not_answered_is_not_reported_as_lacking_a_path() -> None:
    assert warned(binding("/a")) == []
    (text,) = warned(binding("/a"), n1={"/a"})
    assert "may fail to start" in text
    assert "n1, the only node that has answered; the others are unknown" in text


def test_only_nodes_count_that_the_service_may_run_on() -> None:
    others = [a_node("down", state=NodeState.DOWN), a_node("drained", availability=Availability.DRAIN), a_node("n2")]
    spec = binding("/a", constraints=("node.hostname!=n2",))
    (inquiry,) = path_checks([spec, binding("/b", replicas=0)], [a_node("n1"), *others])
    assert paths_by_node([inquiry]) == {"n1": {"/a"}}
    assert "missing on n1, the only node that it may run on" in warnings_of(inquiry, {"n1": {"/a"}})[0]


@pytest.mark.long
@pytest.mark.parametrize("constraint", ["node.hostname==n{}", "node.role==worker", "node.hostname!=n{}"])
def test_ten_times_the_services_and_nodes_take_ten_times_the_steps(constraint: str) -> None:
    def work(size: int) -> Callable[[], object]:
        specs = [binding(f"/{n}", constraints=(constraint.format(n),)) for n in range(size // 20)]
        nodes = [a_node(f"n{n}") for n in range(size)]
        return lambda: paths_by_node(path_checks(specs, nodes))

    assert growth(work, (120, 1200)) <= GROWTH_MAX


async def asked_of_5000(lacks: Callable[[str], bool]) -> tuple[list[str], list[str]]:
    """Return which nodes were asked, and the warnings."""
    asked: list[str] = []

    def put(node_id: str, question: pb.PathQuery) -> bool:
        asked.append(node_id)
        answer = pb.PathQueryResult(question_id=question.id, missing=question.paths if lacks(node_id) else ())
        asyncio.get_running_loop().call_soon(questions.record_answer, node_id, answer)
        return True

    questions = PathQueries(put, SYSTEM_ENTROPY)
    (inquiry,) = path_checks([binding("/a")], [a_node(f"n{n:04}") for n in range(5000)])
    return asked, warnings_of(inquiry, await questions.query([inquiry]))


async def test_no_more_nodes_are_asked_once_one_has_it() -> None:
    assert await asked_of_5000(lambda node_id: node_id != "n0001") == (["n0000", "n0001", "n0002"], [])


async def test_of_thousands_of_nodes_a_hundred_are_asked_once_each() -> None:
    asked, (text,) = await asked_of_5000(lambda _: True)
    assert len(asked) == len(set(asked)) == NODES_QUERIED_MAX
    assert "each of the 100 nodes that have answered; the others are unknown" in text


@asynccontextmanager
async def cluster_of(**nodes: str) -> AsyncIterator[Callable[[], Any]]:
    """Yield what asks about /a; nodes that listen are `lacking`, `having`, `silent`, `older` or `forging`."""
    store = Store()
    writer = Writer(SingleNodeConsensus(store), store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    await writer.write([Create(each) for each in (a_cluster(), *map(a_node, nodes))])
    broker = LogBroker(store=store, entropy=SYSTEM_ENTROPY)

    async def listen(node_id: str, kind: str) -> None:
        async for order in broker.listen(node_id, answers_paths=kind != "older"):
            assert kind != "older", "it would take the question for a subscription"
            missing = () if kind == "having" else order.question.paths
            if kind != "silent":
                by = "stranger" if kind == "forging" else node_id
                broker.questions.record_answer(by, pb.PathQueryResult(question_id=order.question.id, missing=missing))

    async def ask(servicer: NeedsServicer) -> Sequence[str]:
        request = pb.ListUnmetNeedsRequest(services=[to_message(binding("/a"), types_pb2.ServiceSpec)])
        return (await servicer.ListUnmetNeeds(request, None)).warnings

    async with asyncio.TaskGroup() as group:
        for node_id, kind in nodes.items():
            group.create_task(listen(node_id, kind))
        yield partial(ask, NeedsServicer(store, broker.questions, FEATURES))
        broker.end_all()


async def test_nodes_are_asked_over_the_stream_that_they_listen_on() -> None:
    async with cluster_of(n1="lacking", n2="lacking") as ask:
        assert "will fail to start" in (await ask())[0]


async def test_older_and_silent_nodes_stay_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(path_queries, "ROUND_SECONDS", 0.05)
    async with cluster_of(n1="older", n2="silent", n3="forging", n4="lacking") as ask:
        assert "n4, the only node that has answered" in (await ask())[0]


async def test_a_silent_node_is_not_waited_for_when_another_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(path_queries, "ROUND_SECONDS", 3600)
    async with cluster_of(n1="silent", n2="having") as ask:
        assert not await ask()


async def test_a_project_is_checked_before_the_images_of_its_folders_are_built() -> None:
    folder = Mount(MountType.VOLUME, "shop_dir", "/app", merge_image="shop_files")
    spec = a_service_spec(container=ContainerSpec("registry.lab/web", mounts=(folder,)))
    services = [to_message(spec, types_pb2.ServiceSpec)]
    servicer = NeedsServicer(Store(), PathQueries(lambda *_: False, SYSTEM_ENTROPY), FEATURES)
    assert not (await servicer.ListPassedOver(pb.ListPassedOverRequest(services=services), None)).services
    assert not (await servicer.ListHostFolders(pb.ListHostFoldersRequest(services=services), None)).folders
