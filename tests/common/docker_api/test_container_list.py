"""The filters and rows of Docker's container and image lists."""

import json
from functools import partial

import pytest
from lib.complexity.growth import GROWTH_MAX, growth

from pyswarm.common.docker_api import container_list, image_list
from pyswarm.common.docker_api.container_json import inspect_json
from pyswarm.common.docker_api.container_state import ContainerView, join_records
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import select_containers, select_images, select_volumes
from pyswarm.engine.docker_json.container_rows import RowCache
from pyswarm.engine.docker_json.image_json import summary_json
from pyswarm.engine.docker_json.image_removal import check_removal
from pyswarm.engine.docker_json.query_filters import parse_filters
from pyswarm.engine.docker_json.version_changes import ClientVersions
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

TASK = "t" * 25
DIGEST = "sha256:" + "d" * 64


def an_image(digit: str, *names: str, created_at: float = 0, **details: object) -> pb.Image:
    references = [f"docker.io/library/{name}" for name in names]
    return pb.Image(id="sha256:" + digit * 64, references=references, created_at=created_at, details=details)


BASE = an_image("1", "base:1", "base:2", created_at=10, chains=["a"], layer_bytes=[5], labels={"i": "1"})
CHILD = an_image("2", "child:1", created_at=20, chains=["a", "b"], layer_bytes=[5, 7], exposed_ports=["81"])
NAMELESS = an_image("3", created_at=30, chains=["c"], layer_bytes=[9])
PINNED = an_image("4", f"pinned:1@{DIGEST}", created_at=40)
IMAGES = {image.id: image for image in (BASE, CHILD, NAMELESS, PINNED)}


def node() -> list[ContainerView]:
    def container(
        id: str, image: pb.Image, name: str, at: float, labels: dict[str, str], **more: object
    ) -> pb.Container:
        config = pb.ContainerConfig(image=name, labels=labels, restartable=len(id) == 64)
        return pb.Container(id=id, image_id=image.id, config=config, created_at=at, **more)

    running = {"state": pb.CONTAINER_RUNNING, "started_at": 5}
    data = [{"mount": {"type": "VOLUME", "source": "data", "target": "/d"}}]
    containers = [
        container("a" * 64, CHILD, "child:1", 1, {"tier": "front"}, health={"status": "healthy"}, **running),
        container("b" * 64, NAMELESS, "child:1", 2, {}, state=pb.STOPPED, exit_code=3, finished_at=9, mounts=data),
        container(TASK, BASE, "base:1", 3, {"pyswarm.task": TASK, "pyswarm.task.name": "job.1"}, **running),
        container("c" * 64, BASE, "base:1", 4, {}),
        container("build-1", BASE, "base:1", 5, {"pyswarm.build": ""}, **running),
    ]
    link = {"network_name": "front", "network_id": "f00", "address": "10.0.0.2/24"}
    web = local_pb2.StandaloneContainer(
        id="a" * 64, spec={"name": "web"}, links=[link], ports=[{"target_port": 80, "host_port": 8080}]
    )
    old = local_pb2.StandaloneContainer(id="b" * 64, spec={"name": "old"})
    return join_records(containers, local_pb2.ListOwnContainersResponse(containers=[web, old]))


def filters(text: str) -> Filters:
    key, _, value = text.partition("=")
    return parse_filters(json.dumps({key: [value]} if key else {}), (*container_list.FILTERS, *image_list.FILTERS))


@pytest.mark.parametrize(
    ("wanted", "found"),
    [("", "job.1 old web"), ("status=exited", "old"), ("exited=3", "old"), ("exited=0", ""), ("health=healthy", "web"),
     ("label=tier=front", "web"), ("label=i", "job.1"), ("name=^/w", "web"), ("id=bb", "old"), ("id=ttt", "job.1"),
     ("ancestor=base:2", "job.1 web"), ("ancestor=child:1", "web"), ("ancestor=none", ""), ("before=old", "web"),
     ("since=old", "job.1"), ("is-task=true", "job.1"), ("volume=data", "old"), ("volume=/d", "old"),
     ("network=front", "web"), ("network=f0", "web"), ("publish=8000-9000", "web"), ("publish=8080/udp", ""),
     ("expose=81", "web")],
)  # fmt: skip
def test_filters_of_containers(wanted: str, found: str) -> None:
    assert [
        each.name for each in container_list.filter_containers(node(), IMAGES, filters(wanted), include_all=True)
    ] == found.split()


@pytest.mark.parametrize("wanted", ["status=x", "health=x", "exited=x", "is-task=x", "publish=x"])
def test_an_invalid_filter_value_is_rejected(wanted: str) -> None:
    with pytest.raises(InvalidArgument):
        container_list.filter_containers(node(), IMAGES, filters(wanted), include_all=False)


def test_a_row_shows_status_ports_and_the_id_of_an_image_that_has_lost_its_name() -> None:
    task, old, web = container_list.list_json(node(), IMAGES, now=70, version=(1, 44))
    assert (len(task["Id"]), task["Names"], task["Image"], old["Image"]) == (64, ["/job.1"], "base:1", NAMELESS.id)
    assert (old["Status"], web["Status"]) == ("Exited (3) About a minute ago", "Up About a minute (healthy)")
    published = {"IP": "0.0.0.0", "PublicPort": 8080, "PrivatePort": 80, "Type": "tcp"}
    assert web["Ports"] == [published, {"PrivatePort": 81, "Type": "tcp"}]
    assert web["NetworkSettings"]["Networks"]["front"]["DNSNames"] == ["web", "a" * 12]


def test_cached_rows_follow_the_clock_the_records_and_image_names() -> None:
    rows, seen, images = RowCache(), node(), dict(IMAGES)
    changes = [
        lambda: None,
        lambda: None,
        lambda: setattr(seen[2].container, "state", pb.CONTAINER_PAUSED),
        lambda: setattr(seen[2].standalone.spec, "name", "www"),
        lambda: images.update({CHILD.id: an_image("2")}),
    ]
    for step, change in enumerate(changes):
        change()
        encoded = rows.encoded(seen, images, now=10.0 + step, versions=ClientVersions((1, 44), (1, 44)))
        assert json.loads(encoded) == container_list.list_json(seen, images, now=10.0 + step, version=(1, 44))


def test_a_tasks_container_is_inspected_without_a_spec() -> None:
    output = inspect_json(node()[0], {"Cmd": ["sh"]})
    assert (output["Name"], output["Config"]["Cmd"], output["HostConfig"]["SecurityOpt"]) == (
        "/job.1",
        ["sh"],
        ["no-new-privileges"],
    )


@pytest.mark.long
def test_listing_cost_per_container_is_constant() -> None:
    def work(count: int) -> partial[object]:
        images = {f"sha256:{n}": pb.Image(id=f"sha256:{n}", references=[f"r.test/a:{n}"]) for n in range(count)}
        seen = [
            ContainerView(pb.Container(id=id, image_id=id, config={"image": each.references[0]}))
            for id, each in images.items()
        ]
        return partial(container_list.list_json, seen, images, now=0, version=(1, 44))

    assert growth(work, sizes=(10, 30, 100)) <= GROWTH_MAX


@pytest.mark.parametrize(
    ("wanted", "found"),
    [("", "4321"), ("dangling=true", "3"), ("dangling=false", "421"), ("label=i=1", "1"), ("reference=b*", "1"),
     ("reference=*:1", "21"), ("reference=*/base", ""), ("before=child:1", "1"), ("since=2222", "43"),
     ("until=25", "21"), ("until=85s", "1")],
)  # fmt: skip
def test_filters_of_images(wanted: str, found: str) -> None:
    assert (
        "".join(each.id[-1] for each in image_list.filter_images([*IMAGES.values()], filters(wanted), now=100)) == found
    )


def test_an_image_is_listed_with_the_names_that_were_asked_for_and_a_pinned_one_by_its_digest() -> None:
    (base,) = image_list.filter_images([BASE], filters("reference=base:2"), now=0)
    assert [image_list.names_of(each) for each in (base, PINNED)] == [(["base:2"], []), ([], [f"pinned@{DIGEST}"])]
    assert [summary_json(NAMELESS, version)["RepoTags"] for version in ((1, 42), (1, 43))] == [["<none>:<none>"], []]


def test_a_prune_spares_names_and_users() -> None:
    every = [*IMAGES.values()]
    assert select_images(every, Filters(), used_ids=(), kept=None, now=0) == [NAMELESS]
    assert select_images(every, filters("dangling=false"), used_ids={BASE.id, PINNED.id}, kept={}, now=0) == [
        CHILD,
        NAMELESS,
    ]


def test_a_prune_removes_what_tasks_left_behind_but_nothing_that_the_cluster_may_need() -> None:
    built = type(PINNED)(id="built", digest=DIGEST, is_private=True, details={"tagged_at": 1000})

    def pruned(image, kept, now=2000, everything=False) -> bool:
        criteria = filters("dangling=false") if everything else Filters()
        return bool(select_images([image], criteria, used_ids=(), kept=kept, now=now))

    assert pruned(PINNED, {})
    assert pruned(built, {})
    assert not any(pruned(PINNED, {DIGEST: reason}) for reason in ("task", "rollback", "cluster"))
    assert not pruned(built, {DIGEST: "cluster"}, everything=True)
    assert not pruned(built, None, everything=True)
    assert not pruned(built, {}, now=1001, everything=True)


@pytest.mark.parametrize(
    ("name", "image", "state", "force", "words"),
    [
        ("base:1", BASE, pb.CONTAINER_RUNNING, False, ""),
        ("child:1", CHILD, pb.STOPPED, False, "must force"),
        ("child:1", CHILD, pb.CONTAINER_RUNNING, True, ""),
        ("2222", CHILD, pb.CONTAINER_RUNNING, True, "cannot be forced"),
        ("2222", CHILD, pb.STOPPED, False, "used by stopped container"),
        ("2222", CHILD, pb.STOPPED, True, ""),
        ("1111", BASE, None, False, "referenced in multiple repositories"),
    ],
)
def test_when_an_image_may_be_removed(name: str, image: pb.Image, state: int | None, force: bool, words: str) -> None:
    remove = partial(check_removal, name, image, [pb.Container(id="a", state=state)] if state else [], force=force)
    if words:
        with pytest.raises(FailedPrecondition, match=words):
            remove()
    else:
        remove()


@pytest.mark.parametrize(
    ("image", "kept", "by_key", "is_pruned"),
    [
        ({}, None, {}, True),
        ({}, {DIGEST: "task"}, {}, False),
        ({}, {DIGEST: "task"}, {"dangling": ("false",)}, True),
        ({}, {DIGEST: "cluster"}, {"dangling": ("false",)}, False),
        ({}, None, {"label": ("tier",)}, False),
        ({"created_at": 990}, None, {"until": ("1m",)}, False),
        ({"id": "used"}, None, {}, False),
        ({"references": ["web:1"]}, {}, {}, False),
        ({"references": [f"web@{DIGEST}"]}, {}, {}, True),
        ({"references": [f"web@{DIGEST}"]}, None, {}, False),
        ({"is_private": True}, {}, {}, True),
        ({"is_private": True}, None, {}, False),
        ({"is_private": True, "details": {"tagged_at": 990}}, {}, {}, False),
    ],
)
def test_a_prune_spares_the_images_that_the_cluster_may_need(image, kept, by_key, is_pruned: bool) -> None:
    images = [pb.Image(digest=DIGEST, **image)]
    assert bool(select_images(images, Filters(by_key), used_ids={"used"}, kept=kept, now=1000)) == is_pruned


@pytest.mark.parametrize(
    ("container", "name", "by_key", "is_pruned"),
    [
        ({"state": pb.STOPPED}, "", {}, True),
        ({"state": pb.STOPPED, "created_at": 990}, "", {"until": ("1m",)}, False),
        ({"state": pb.STOPPED}, "", {"label": ("tier",)}, False),
        ({"state": pb.CREATED}, "standalone", {}, True),
        ({"state": pb.CREATED}, "", {}, False),
        ({"state": pb.CONTAINER_RUNNING}, "standalone", {}, False),
    ],
)
def test_a_prune_spares_a_tasks_container_that_is_about_to_start(container, name, by_key, is_pruned: bool) -> None:
    view = ContainerView(pb.Container(id="c", **container), local_pb2.StandaloneContainer(spec={"name": name}))
    assert bool(select_containers([view], {}, Filters(by_key), now=1000)) == is_pruned


def test_a_prune_spares_volumes_that_are_newer_than_its_limit() -> None:
    volumes = [pb.Volume(name="old", anonymous=True), pb.Volume(name="new", anonymous=True, created_at=990)]
    assert select_volumes(volumes, Filters({"until": ("1m",)}), service_data={}, now=1000).removed == ["old"]


def test_a_prune_spares_a_volume_that_no_task_has_used_since_its_move() -> None:
    selection = select_volumes([pb.Volume(name="moved", anonymous=True)], Filters(), service_data={"moved": ""}, now=1)
    assert selection.spared == {"moved": "it was moved or restored to this node"}
