"""The collector frees a full disk and expires what is old, but removes nothing that is needed or irreplaceable."""

import asyncio
import errno
import os
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import MadeImage, entry, layer_tar, make_image, oci_layout
from lib.runtime.disk_collector import collector_of
from msgspec.structs import replace

from pyswarm.agent_runtime.builder.directories import BuildDirectories
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.disk import collector
from pyswarm.agent_runtime.disk.policy import DiskUsage
from pyswarm.agent_runtime.image.content import disk_error
from pyswarm.agent_runtime.image.layer_holds import CachedStep
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.volume.kept.records import KeptOrigin, KeptReason
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.common.concurrency.retry import Retries
from pyswarm.common.node.kept_images import write_kept_images
from pyswarm.proto.errors import NotFound, ResourceExhausted

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

FULL = DiskUsage(99_000_000, 1_000_000)
ROOMY = DiskUsage(1_000_000, 99_000_000)
DAY = 86_400.0


def an_image(name: str) -> MadeImage:
    return make_image(layer_tar(entry(name, bytes(1000))))


WEB = an_image("web")


@dataclass
class Node:
    """A store, seen a day later."""

    folder: Path
    later: float = DAY
    disk: DiskUsage = FULL
    mark_percent: int = 85
    removed_ids: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.store = ImageStore(self.folder)
        self.pinned_file = self.folder / "kept.json"
        self.inventory = Inventory(self)
        self.inventory.events.emit_for = self._on_event
        self.has_removed = asyncio.Event()
        self.collector = collector_of(
            self.store, self.folder, self.inventory, lambda: self.disk, self, self.mark_percent
        )

    def _on_event(self, _kind: str, _action: str, image_id: str, _attributes: object) -> None:
        self.removed_ids.append(image_id)
        self.has_removed.set()

    def run_container(self, image: MadeImage) -> None:
        record = SimpleNamespace(created=SimpleNamespace(image_ids=[image.id]))
        self.inventory._entries[image.id] = SimpleNamespace(record=record)

    async def build(self, name: str) -> MadeImage:
        """Leave what a relayed build leaves: an image without a name, and a cached step for each of its layers."""
        image = make_image(layer_tar(entry("base", bytes(500))), layer_tar(entry(name, bytes(1000))))
        await self.load("example.org/shop:1", image, for_cluster=True)
        (digest,) = (each.digest for each in await self.store.images() if each.id == image.id)
        stack = self.store.writer.catalogue.info(digest).diff_ids
        for key, layers in (("base", stack[:1]), (name, stack)):
            self.store.writer.holds.write(key, CachedStep(layers, key, 0))
        write_kept_images(self.pinned_file, {digest: "cluster"})
        return image

    def steps(self) -> set[str]:
        return {key for key, _, _ in self.store.writer.holds.all()}

    def now(self) -> float:
        return time.time() + self.later

    monotonic = now

    async def pull(self, image: MadeImage, *, for_task: bool = False) -> None:
        """Pull from a registry that is gone afterwards."""
        async with faulty_registry(image) as registry:
            await self.store.pull(registry.reference + f"@{image.digest}" * for_task, lambda _: None)

    async def load(self, name: str, image: MadeImage, *, for_cluster: bool = False) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            yield oci_layout((name, image))

        await self.store.load(chunks(), for_cluster=for_cluster)

    async def why_it_stays(self, image: MadeImage = WEB) -> str:
        """Let the disk be full; return "" if the image goes."""
        await self.collector.collect()
        is_there = image.id in {each.id for each in await self.store.images()}
        return (await self.collector.forecast()).stays[image.id] if is_there else ""


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(Retries, "wait_or_raise", _at_once)
    return Node(tmp_path)


async def _at_once(_: object, error: Exception, *__: object) -> None:
    raise error


async def test_an_unused_pulled_image_is_removed_once_the_disk_is_full(node: Node) -> None:
    async with faulty_registry(WEB) as registry:
        await node.store.pull(registry.reference, lambda _: None)
        await Node(node.folder, disk=DiskUsage(85, 15), later=400 * DAY).collector.collect()
        await Node(node.folder, mark_percent=0).collector.collect()
        assert [*node.folder.glob("layers/*")]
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
        registry.on_manifest = lambda: node.run_container(WEB)
        assert await node.collector.collect() == []
        assert await node.why_it_stays() == "needed by a container"


@pytest.mark.long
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
    node.inventory.image_used_at[WEB.id] = node.now() - DAY / 2
    write_kept_images(node.pinned_file, {"sha256:other": "task"})

    node.disk = DiskUsage(8_600, 1_400)
    await node.collector.collect()

    assert node.removed_ids == [older.id]
    assert await node.why_it_stays() == ""
    assert await node.why_it_stays(own), "it was here before a task wanted it"


@pytest.mark.parametrize("lost", ["origins.json", "kept.json"])
async def test_the_registry_is_checked_after_an_upgrade_or_without_data_from_managers(node: Node, lost: str) -> None:
    await node.pull(WEB, for_task=True)
    write_kept_images(node.pinned_file, {"sha256:other": "task"})
    (node.folder / lost).unlink()

    assert (await Node(node.folder).why_it_stays()).endswith("is unreachable")


@pytest.mark.long
@pytest.mark.parametrize(("disk", "days"), [(DiskUsage(88_000_000, 12_000_000), 0.1), (ROOMY, 7.1)])
async def test_replaced_images_go_together_with_the_cache_that_shares_their_layers(
    node: Node, disk: DiskUsage, days: float
) -> None:
    images = [await node.build(f"deploy{number}") for number in range(7)]
    node.disk, node.later = disk, days * DAY

    removals = await node.collector.collect()

    assert [image.id for image in await node.store.images()] == [images[-1].id]
    assert node.steps() == {"base", "deploy6"}, "the current image's steps cost nothing"
    assert len([*node.folder.glob("layers/*")]) == 2
    assert sum(removal.freed_bytes for removal in removals) == 6 * 1000


async def test_a_prune_frees_what_the_forecast_promises_but_spares_an_image_that_was_just_built(node: Node) -> None:
    for name in ("old", "new"):
        await node.build(name)
    node.disk, node.later = ROOMY, 0
    write_kept_images(node.pinned_file, {})
    assert (await node.collector.prune()).images == 0

    node.later = 61
    forecast, pruned = await node.collector.forecast(), await node.collector.prune()
    assert pruned.freed_bytes == forecast.cache_bytes + sum(turn.frees_bytes for turn in forecast.turns) == 2500
    assert (pruned.images, pruned.cache_records) == (2, 3)
    assert not [*node.folder.glob("layers/*")]


async def test_a_built_image_stays_while_it_is_unknown_what_the_cluster_needs(node: Node) -> None:
    image = await node.build("only")
    node.pinned_file.write_text("")
    node.later = 400 * DAY
    assert await node.why_it_stays(image) == "no registry is known to have it"


async def test_contexts_stale_keys_and_kept_files_expire_on_a_disk_with_room(node: Node) -> None:
    await node.build("current")
    holds, directories = node.store.writer.holds, BuildDirectories(node.folder / "build", node)
    directories.prepare()
    holds.write("stale", holds.use("current"))
    os.utime(node.folder / "steps/stale", (1, 1))
    async with directories.acquire("source.local", "shop", "context") as context:
        (context / "file").write_text("source")
    kept = KeptFiles(node.folder / "kept-files", time.time)
    origin = KeptOrigin(stack="shop", service="shop_web", task_id="t", target="/a", reason=KeptReason.CONFLICT)
    with directory_descriptor(context) as root:
        kept.save(origin, root, ["file"])
    node.disk = ROOMY

    for days, has_context, kept_sets in ((6.9, True, 1), (7.1, False, 1), (29.9, False, 1), (30.1, False, 0)):
        node.later = days * DAY
        await node.collector.collect()
        assert (context.exists(), len(kept.all()), node.steps()) == (has_context, kept_sets, {"base", "current"})
    assert not os.listdir(directories.scratches)


async def test_the_time_of_an_images_last_use_outlasts_the_daemon(node: Node) -> None:
    async with faulty_registry(WEB) as registry:
        await node.store.pull(registry.reference, lambda _: None)
        node.inventory.record_image_use(WEB.id)
        await node.collector.collect()
        assert await Node(node.folder).why_it_stays() == "used within the last hour"


@pytest.mark.parametrize("cause", ["the disk fills up", "a pull runs out of space"])
async def test_the_running_collector_frees_space(node: Node, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collector, "CHECK_INTERVAL_SECONDS", 0.01)
    old, _ = await node.build("old"), await node.build("new")
    node.disk, node.later = ROOMY, 100
    await node.collector.collect()
    assert not node.removed_ids

    if cause == "the disk fills up":
        node.disk, node.later = FULL, 111
    else:
        with pytest.raises(ResourceExhausted):
            async with node.store.writer.gc_paused():
                raise disk_error(OSError(errno.ENOSPC, "full"), "a layer")
    async with asyncio.TaskGroup() as tasks, asyncio.timeout(30):
        running = tasks.create_task(node.collector.run())
        await node.has_removed.wait()
        running.cancel()
    assert node.removed_ids == [old.id]


async def test_on_a_disk_with_room_a_task_copy_goes_only_if_its_registry_still_has_it(node: Node) -> None:
    """A service that is scaled to zero has no task that would protect its image."""
    available = an_image("available")
    await node.pull(WEB, for_task=True)
    write_kept_images(node.pinned_file, {})
    node.disk, node.later = ROOMY, 31 * DAY
    async with faulty_registry(available) as registry:
        await node.store.pull(f"{registry.reference}@{available.digest}", lambda _: None)
        assert (await node.why_it_stays()).endswith("is unreachable; leaves only if space is needed")
    assert node.removed_ids == [available.id]

    node.disk = FULL
    assert (await node.collector.prune()).images == 0, "a safe prune removes only what can be fetched again"
    assert await node.why_it_stays() == ""


async def test_an_age_limit_counts_from_when_the_cluster_last_needed_the_image(node: Node) -> None:
    """The only holder was off for weeks and was removed from the cluster. It now joins again."""
    image = await node.build("only")
    await Node(node.folder, disk=ROOMY, later=40 * DAY).collector.collect()
    write_kept_images(node.pinned_file, {})

    for days, removed_ids in ((40.9, []), (41.1, [image.id])):
        restarted = Node(node.folder, disk=ROOMY, later=days * DAY)
        await restarted.collector.collect()
        assert restarted.removed_ids == removed_ids


async def test_no_registry_is_asked_for_an_image_of_the_cluster(node: Node) -> None:
    image = await node.build("only")
    (digest,) = node.store.writer.catalogue.references.digests()
    async with faulty_registry(WEB) as registry:
        node.store.writer.catalogue.references.assign_names([f"{registry.reference}@{digest}"], digest, for_task=True)
        node.pinned_file.unlink()
        assert await node.why_it_stays(image) == "no registry is known to have it"
        assert not registry.seen


def keep_sets_of_a_crash_loop(node: Node) -> KeptFiles:
    """Leave three sets, of which only the second is spare: the first is of the longest run."""
    kept = KeptFiles(node.folder / "kept-files", time.time)
    for number, run_seconds in enumerate((100, 1, 1)):
        (directory := node.folder / f"task{number}").mkdir()
        (directory / "db").write_text(str(number))
        origin = KeptOrigin(stack="", service="web", task_id=f"t{number}", target="/a", reason=KeptReason.DISCARDED)
        with directory_descriptor(directory) as root:
            kept.link(origin, root, ["db"], run_seconds=run_seconds)
    return kept


@pytest.mark.parametrize("days", [1, 31])
async def test_a_safe_prune_deletes_no_kept_files(node: Node, days: int) -> None:
    kept = keep_sets_of_a_crash_loop(node)
    node.disk, node.later = DiskUsage(100_000_000, 0), days * DAY
    await node.collector.prune()
    await node.collector.make_room()
    assert len(kept.all()) == 3


async def test_a_full_disk_costs_only_the_spare_kept_files(node: Node) -> None:
    kept = keep_sets_of_a_crash_loop(node)
    node.disk = DiskUsage(100_000_000, 0)
    await node.collector.collect()
    assert [each.origin.task_id for each in kept.all()] == ["t0", "t2"]


async def test_nothing_goes_for_space_while_removed_layers_wait_for_a_pull(node: Node, monkeypatch) -> None:
    await node.build("old")
    await node.build("new")
    node.later = 100
    monkeypatch.setattr(ImageStore, "has_garbage", True)
    assert await node.collector.collect() == []


async def test_an_image_goes_if_any_of_its_registries_has_it_and_one_that_lacks_it_is_asked_hourly(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with faulty_registry(WEB) as first, faulty_registry(WEB) as second:
        for registry in (first, second):
            await node.store.pull(registry.reference, lambda _: None)
    asked: list[str] = []
    answers = [False, False, False, True]

    async def check_in_registry(source: str) -> None:
        asked.append(source)
        if not answers[len(asked) - 1]:
            raise NotFound("no such manifest")

    monkeypatch.setattr(node.store, "check_in_registry", check_in_registry)
    assert (await node.why_it_stays()).endswith("no longer has it")
    assert not await node.collector._images.confirm(node.collector._images.items(confirms_copies=False))
    assert len(asked) == 2
    node.later += 3601
    assert (await node.why_it_stays(), len(asked)) == ("", 4)


async def test_a_copy_whose_registry_has_not_refused_has_no_reason_to_stay(node: Node) -> None:
    await node.pull(WEB, for_task=True)
    write_kept_images(node.pinned_file, {})
    assert [turn.id for turn in (await node.collector.forecast()).turns] == [WEB.id]


async def test_a_copy_that_has_a_tag_is_not_replaceable_as_a_copy(node: Node) -> None:
    await node.pull(WEB, for_task=True)
    node.store.writer.catalogue.references.assign_names(["example.org/mine:1"], WEB.digest, for_task=True)
    write_kept_images(node.pinned_file, {})
    assert await node.why_it_stays() == "has a name that no registry knows"


async def test_the_digests_of_a_private_image_name_no_registry(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.pull(WEB, for_task=True)
    origins = node.store.writer.catalogue.references.origins
    private = replace(origins.of(WEB.digest), is_private=True)
    monkeypatch.setattr(origins, "of", lambda _: private)
    assert await node.why_it_stays() == "no registry is known to have it"
