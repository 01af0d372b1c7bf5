"""Image garbage collection removes old images from a full disk, but none that is needed or cannot be fetched again."""

import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import MadeImage, entry, layer_tar, make_image, oci_layout

from pyswarm.agent_runtime.disk.images import ImageCollector
from pyswarm.agent_runtime.disk.policy import Candidate, DiskUsage, bytes_to_free, eviction_order, select_evictions
from pyswarm.agent_runtime.image.registry.retries import Retries
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.node.kept_images import write_kept_images

FULL = DiskUsage(99_000_000, 1_000_000)
DAY = 86_400.0


def an_image(name: str) -> MadeImage:
    return make_image(layer_tar(entry(name, bytes(1000))))


WEB = an_image("web")


@dataclass
class Node:
    """A store, seen a day later."""

    folder: Path
    later: float = DAY
    in_use: set[str] = field(default_factory=set)
    used_at: dict[str, float] = field(default_factory=dict)
    removed_ids: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.store = ImageStore(self.folder)
        self.pinned_file = self.folder / "kept.json"
        self.clearing = ImageCollector(
            self.store,
            pinned_file=self.pinned_file,
            used_at=self.used_at,
            in_use=self.in_use.copy,
            on_removed=self.removed_ids.append,
            clock=self,
        )

    def now(self) -> float:
        return time.time() + self.later

    monotonic = now

    async def pull(self, image: MadeImage, *, for_task: bool = False) -> None:
        """Pull from a registry that is gone afterwards."""
        async with faulty_registry(image) as registry:
            await self.store.pull(registry.reference + f"@{image.digest}" * for_task, lambda _: None)

    async def load(self, name: str, image: MadeImage) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            yield oci_layout((name, image))

        await self.store.load(chunks())

    async def why_it_stays(self, image: MadeImage = WEB) -> str:
        """Let the disk be full; return "" if the image goes."""
        await self.clearing.free_space(FULL, 85)
        is_there = image.id in {each.id for each in await self.store.images()}
        return (await self.clearing.forecast(FULL, 85)).stays[image.id] if is_there else ""


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(Retries, "wait_after", _at_once)
    return Node(tmp_path)


async def _at_once(_: object, error: Exception, *__: object) -> None:
    raise error


async def test_an_unused_pulled_image_is_removed_once_the_disk_is_full(node: Node) -> None:
    async with faulty_registry(WEB) as registry:
        await node.store.pull(registry.reference, lambda _: None)
        await node.clearing.free_space(DiskUsage(85, 15), 85)
        await node.clearing.free_space(FULL, 0)
        node.later = 60
        assert await node.why_it_stays() == "used within the last hour"
        node.later = DAY
        for key, why, expected in [
            (WEB.digest, "rollback", "a rollback"),
            (registry.reference, "task", "a task"),
            (WEB.digest, "cluster", "the cluster"),
        ]:
            write_kept_images(node.pinned_file, {key: why})
            assert await node.why_it_stays() == f"needed by {expected}"
        node.pinned_file.unlink()
        async with node.store.writer.hold_layers() as hold:
            await hold(node.store.writer.catalogue.info(WEB.digest).diff_ids)
            assert await node.why_it_stays() == "its layers are needed anyway"

        assert await node.why_it_stays() == ""

    assert node.removed_ids == [WEB.id]
    assert not [*node.folder.glob("layers/*"), *node.folder.glob("content/*"), *node.folder.glob("recipes/*")]


async def test_an_image_that_becomes_needed_during_the_registry_check_stays(node: Node) -> None:
    async with faulty_registry(WEB) as registry:
        await node.store.pull(registry.reference, lambda _: None)
        registry.on_manifest = lambda: node.in_use.add(WEB.id)
        assert await node.why_it_stays() == "needed by a container"


async def test_an_image_that_cannot_be_fetched_again_stays(node: Node) -> None:
    loaded, renamed, private = an_image("loaded"), an_image("renamed"), an_image("private")
    await node.load("example.org/loaded:1", loaded)
    await node.pull(WEB)
    async with faulty_registry(renamed) as registry, faulty_registry(private) as closed:
        await node.store.pull(registry.reference, lambda _: None)
        await node.store.tag(registry.reference, "mine")
        await node.store.pull(closed.reference, lambda _: None)
        closed.login = "bWU6c2VjcmV0"

        assert (await node.why_it_stays()).endswith("is unreachable")
        assert await node.why_it_stays(loaded) == "no registry is known to have it"
        assert await node.why_it_stays(renamed) == "has a name that no registry knows"
        assert (await node.why_it_stays(private)).endswith("denies this node access to it")
        assert closed.seen[401, f"/v2/web/manifests/{private.digest}"] == 1, "it is not asked at every look"


async def test_task_copies_are_evicted_lru_first_without_a_registry_check_and_only_as_needed(node: Node) -> None:
    older, own = an_image("older"), an_image("own")
    await node.load("example.org/own:1", own)
    for image in (own, WEB, older):
        await node.pull(image, for_task=True)
    await node.load("example.org/own:1", an_image("its successor"))
    node.used_at[WEB.id] = node.now() - DAY / 2
    write_kept_images(node.pinned_file, {"sha256:other": "task"})

    await node.clearing.free_space(DiskUsage(8_600, 1_400), 85)

    assert node.removed_ids == [older.id]
    assert await node.why_it_stays() == ""
    assert await node.why_it_stays(own), "it was here before a task wanted it"


@pytest.mark.parametrize("lost", ["origins.json", "kept.json"])
async def test_the_registry_is_checked_after_an_upgrade_or_without_data_from_managers(node: Node, lost: str) -> None:
    await node.pull(WEB, for_task=True)
    write_kept_images(node.pinned_file, {"sha256:other": "task"})
    (node.folder / lost).unlink()

    assert (await Node(node.folder).why_it_stays()).endswith("is unreachable")


def test_space_is_freed_to_a_little_below_the_threshold() -> None:
    assert [bytes_to_free(DiskUsage(used, 100 - used), 85) for used in (0, 85, 86, 100)] == [0, 0, 6, 20]


_IMAGES = st.lists(st.tuples(st.sets(st.sampled_from("abcdef")), st.booleans(), st.integers(0, 9)), max_size=6)


@given(_IMAGES, st.integers(0, 7))
def test_the_reported_freed_bytes_are_those_of_unreferenced_layers(
    wished: list[tuple[set[str], bool, int]], wanted: int
) -> None:
    images = [
        Candidate(str(number), tuple(chains), used_at=used_at, needed_by="a task" * is_needed, is_copy=True)
        for number, (chains, is_needed, used_at) in enumerate(wished)
    ]
    going = select_evictions(eviction_order(images, dict.fromkeys("abcdef", 1), now=DAY), wanted)
    gone = [turn.image for turn in going]

    left = {chain for image in images if image not in gone for chain in image.chains}
    assert sum(turn.freed_bytes for turn in going) == len({chain for image in images for chain in image.chains} - left)
    assert not any(image.needed_by for image in gone)
    assert sum(turn.freed_bytes for turn in going[:-1]) < wanted or not going
