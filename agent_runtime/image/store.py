"""The node's image store: pull, load, list, push and remove. This is the interface that `container` uses.

An image's id is the digest of its config; names point to manifests (`references.py`). A pull or load writes blobs and
layers first and the name last. If it is killed at any point, it leaves at most unreferenced blobs and layers. Those are
garbage-collected at the next removal, or when a later pull or load finds the disk full.

The registry client is imported on first use: aiohttp takes 8 MiB, and many nodes get all their images from peers.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from pyswarm.agent_runtime.image.archive import load as archive
from pyswarm.agent_runtime.image.archive.save import images_to_save, rechunked, save_images
from pyswarm.agent_runtime.image.catalogue import Catalogue, LocalImage
from pyswarm.agent_runtime.image.content import ContentStore
from pyswarm.agent_runtime.image.downloads import ActiveDownloads, Progress, SharedProgress
from pyswarm.agent_runtime.image.exchange import Exchange
from pyswarm.agent_runtime.image.in_use import ImageInUse
from pyswarm.agent_runtime.image.layer_holds import LayerHolds, Stack
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.manifest import chain_ids
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.writer import ImageWriter, image_name
from pyswarm.agent_runtime.kernel.files.trees import remove_partial
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.concurrency.keyed_locks import KeyedLocks
from pyswarm.common.values.image_reference import ImageReference, is_one_name, parse_reference
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    InvalidReference,
    NotFound,
    Reason,
    ResourceExhausted,
)
from pyswarm.proto.v1 import runtime_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.agent_runtime.image.registry.push import PushResult, Report
    from pyswarm.agent_runtime.image.registry.remote import Registries


class ImageStore:
    """The node's images. There is one store per daemon, and its methods may run concurrently."""

    def __init__(self, directory: Path, registry_settings: RegistrySettings | None = None) -> None:
        self.registry_settings = registry_settings or RegistrySettings()
        self._registry_client: Registries | None = None
        self._registry_client_lock = asyncio.Lock()
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        # Left by interrupted loads.
        for path in directory.glob(f"{archive.LOAD_PREFIX}*"):
            remove_partial(path)
        self._content = ContentStore(directory / "content")
        self._layers = LayerStore(directory / "layers")
        self._catalogue = Catalogue(directory, self._content, self._layers)
        self._references = self._catalogue.references
        # One pull per reference at a time, so that a second one reuses the result of the first.
        self._pull_locks = KeyedLocks()
        self._pull_progress = SharedProgress()
        self._gc_pauses = 0
        self._gc_lock = asyncio.Lock()
        self._has_garbage = False
        self.ran_out_of_space = asyncio.Event()
        """Set when an image could not be added because the disk was full."""
        self._in_use: Callable[[], Iterable[str]] = list
        holds = LayerHolds(directory / "steps")
        self.writer = ImageWriter(
            self._content, self._layers, self._catalogue, holds, self._gc_paused, self._collect_now
        )
        self._downloads = ActiveDownloads()
        load_unnamed = partial(self.load, for_cluster=True)
        self.exchange = Exchange(
            self._content, self._layers, self._catalogue, self._downloads, self._gc_paused, load_unnamed
        )

    async def _registries(self) -> "Registries":
        """Return the registry client. Its import takes 0.2 s, so it happens in a thread."""

        def create() -> "Registries":
            from pyswarm.agent_runtime.image.registry.remote import Registries

            return Registries(self._content, self._layers, self._catalogue, self._downloads, self.registry_settings)

        async with self._registry_client_lock:
            if self._registry_client is None:
                self._registry_client = await run_to_completion(create)
            return self._registry_client

    # Reading

    async def resolve(self, reference_or_id: str) -> LocalImage:
        """Return a local image. Raises NotFound."""
        if reference_or_id in self.writer.temporary_images:
            return self.writer.temporary_images[reference_or_id]
        return self._catalogue.image(self._catalogue.look_up(reference_or_id))

    async def images(self) -> list[pb.Image]:
        return self._catalogue.images()

    async def detailed(self, query: str, *, with_sizes: bool) -> list[pb.Image]:
        """Return the details of the image that `query` names, or of every image if it is empty. Raises NotFound."""
        return await self._catalogue.detailed(query, with_sizes=with_sizes)

    async def layer_sizes(self, reference_or_id: str) -> list[int]:
        """Return the total file size of each layer of an image, lowest first. Raises NotFound."""
        info = self._catalogue.info(self._catalogue.look_up(reference_or_id))
        return await run_to_completion(lambda: list(map(self._layers.size, info.chains, info.diff_ids)))

    async def save(self, references: Sequence[str]) -> AsyncGenerator[bytes]:
        """Yield an archive of images. A name saves that tag, a repository all its tags, and an id no tag.

        Raises NotFound, also for a layer that an earlier version unpacked, and WrongDigest for a damaged layer.
        """
        # A reader may stall for days, so it holds its own layers instead of pausing garbage collection.
        try:
            async with self.writer.hold_layers() as hold:
                async with self._gc_paused():
                    images = await run_to_completion(partial(images_to_save, self._catalogue, references))
                    for image in images:
                        await hold(image.diff_ids)
                with closing(rechunked(save_images(self._layers, images))) as chunks:
                    while chunk := await run_to_completion(partial(next, chunks, b"")):
                        yield chunk
        finally:
            await self._collect_now()

    # Adding

    async def pull(
        self,
        reference: str,
        progress: Progress,
        *,
        with_recipes: bool = False,
        login: pb.RegistryLogin | None = None,
        platform: str = "",
    ) -> LocalImage:
        """Pull an image if necessary, and return it.

        If `with_recipes` is true, a local image is fetched again if it lacks its recipes (tar-split metadata), which
        are not needed just to run it. A tag is always resolved at the registry; a local image that is pinned by digest
        needs no registry. Raises InvalidReference, NotFound, PermissionDenied, Unavailable, WrongDigest,
        ResourceExhausted, BadLayer.
        """
        ref = parse_reference(reference)
        with self._pull_progress.subscribe(str(ref), progress) as publish:
            return await self._pull(ref, publish, with_recipes=with_recipes, login=login, platform=platform)

    async def _pull(
        self,
        ref: ImageReference,
        progress: Progress,
        *,
        with_recipes: bool,
        login: pb.RegistryLogin | None,
        platform: str,
    ) -> LocalImage:
        for_task = bool(ref.digest) and not with_recipes
        async with self._adding_image(), self._pull_locks[str(ref)]:
            digest = self._references.get(str(ref)) if ref.digest and not platform else None
            if digest is not None and not self._is_present(digest, with_recipes):
                digest = None
            if digest is None and ref.digest and self._is_present(ref.digest, with_recipes):
                digest = ref.digest  # it is already present under another name
                self._references.assign_names([str(ref)], digest, for_task=for_task)
            if digest is None:
                progress(pb.PullProgress(status=f"Pulling from {ref.name}"))

                def report_status(status: str) -> None:
                    progress(pb.PullProgress(status=status))

                registries = await self._registries()
                pulled = await registries.pull(
                    ref, progress, login, with_recipes=with_recipes, platform=platform, on_status=report_status
                )
                digest = pulled.digest
                self._references.assign_names([str(ref)], digest, for_task=for_task)
                self._references.origins.add(
                    digest, f"{ref.name}@{pulled.resolved_digest}", nested_indexes=pulled.nested_indexes
                )
            return self._catalogue.image(digest)

    async def fetch(self, reference: str, progress: Progress, login: pb.RegistryLogin, platform: str) -> LocalImage:
        """Pull an image without naming it, so that the name stays with the image that this node can run. The image
        lasts until the next garbage collection. Raises as `pull` does.
        """
        ref = parse_reference(reference)
        async with self._adding_image():
            registries = await self._registries()
            pulled = await registries.pull(ref, progress, login, with_recipes=True, platform=platform)
            return self._catalogue.image(pulled.digest)

    async def pull_copy(self, reference: str, progress: Progress, login: pb.RegistryLogin) -> LocalImage:
        """Pull an image for a caller who may neither move this node's tags nor read its other images by digest.

        The registry is always contacted, and the image is stored as NAME:TAG@DIGEST. Raises as `pull` does.
        """
        ref = parse_reference(reference)
        async with self._adding_image():
            registries = await self._registries()
            pulled = await registries.pull(ref, progress, login, with_recipes=True, platform="")
            self._references.assign_names(
                [str(replace(ref, digest=pulled.resolved_digest))], pulled.digest, for_task=True
            )
            self._references.origins.add(
                pulled.digest, f"{ref.name}@{pulled.resolved_digest}", nested_indexes=pulled.nested_indexes
            )
            return self._catalogue.image(pulled.digest)

    def was_pulled_as(self, image: LocalImage, reference: str) -> bool:
        """Whether an image came from the repository that a reference names, as opposed to being built or loaded."""
        repository, origin = parse_reference(reference).name, self._references.origins.of(image.digest)
        return not origin.is_private and any(name.startswith(f"{repository}@") for name in origin.digests)

    def _is_present(self, digest: str, with_recipes: bool) -> bool:
        return self._catalogue.is_complete(digest) and (not with_recipes or self._catalogue.has_recipes(digest))

    async def resolve_digest(self, reference: str, login: pb.RegistryLogin | None = None) -> str:
        """Return the digest that a reference currently resolves to in its registry, without pulling.

        Raises InvalidReference, NotFound, PermissionDenied, Unavailable.
        """
        ref = parse_reference(reference)
        if ref.digest:
            return ref.digest
        registries = await self._registries()
        return await registries.resolve_tag(ref, login)

    async def describe_remote(self, reference: str, login: pb.RegistryLogin) -> pb.RemoteImage:
        """Describe the image with this name in its registry. Raises the same errors as `resolve_digest`."""
        registries = await self._registries()
        return await registries.describe(parse_reference(reference), login)

    async def remote_tags(self, reference: str, login: pb.RegistryLogin) -> list[str]:
        """Return the tags of a reference's repository. Raises as `resolve_digest` does."""
        registries = await self._registries()
        return await registries.tags(parse_reference(reference), login)

    async def check_in_registry(self, reference: str) -> None:
        """Raise NotFound unless a registry has REPOSITORY@DIGEST; also PermissionDenied, Unavailable."""
        registries = await self._registries()
        await registries.check_manifest_exists(parse_reference(reference))

    async def check_login(self, registry: str, login: str) -> None:
        """Raise PermissionDenied if a registry rejects a login (`user:password` in base64); also Unavailable."""
        registries = await self._registries()
        await registries.check_login(registry, login)

    async def load(self, chunks: AsyncIterator[bytes], *, for_cluster: bool = False) -> list[LocalImage]:
        """Load the images from a `docker save` or OCI layout archive. With `for_cluster`, they get no names.

        Raises InvalidArgument, BadLayer, WrongDigest, ResourceExhausted; images before the faulty one are kept.
        """
        loaded = []
        # Garbage collection goes on during the upload, which may stall.
        async with self._freeing_space(), archive.unpacked(chunks, self._directory) as directory, self._adding_image():
            for saved in await run_to_completion(partial(archive.images, directory)):
                digest = await run_to_completion(
                    partial(archive.import_saved_image, saved, self._content, self._layers)
                )
                names = tuple(str(parse_reference(name)) for name in saved.references)
                self.writer.register(digest, names, for_cluster=for_cluster)
                loaded.append(replace(self._catalogue.image(digest), bare_tag=saved.bare_tag, loaded_as=names))
        if not loaded:
            raise InvalidArgument(
                "the archive contains no image", remedy="Use an archive from `docker save` or an OCI tool."
            )
        return loaded

    async def push(
        self,
        image: str,
        report: "Report",
        *,
        all_tags: bool = False,
        compression: str = "gzip",
        login: pb.RegistryLogin | None = None,
    ) -> list["PushResult"]:
        """Push an image, or all images of a repository, to the registry in its name.

        Afterwards the name points to the manifest that the registry has. Raises InvalidReference, NotFound,
        PermissionDenied, Unavailable, WrongDigest.
        """
        reference = parse_reference(image)
        if reference.digest:
            raise InvalidReference(
                f"cannot push {image}: it is a digest reference", remedy="Push it by its tag instead."
            )
        if compression not in ("gzip", "zstd"):
            raise InvalidArgument(f"layers cannot be compressed with {compression}", remedy="Use gzip or zstd.")
        names = self._references.tagged(reference.name) if all_tags else (str(reference),)
        async with self._gc_paused():
            registries = await self._registries()
            return [await registries.push(name, compression, report, login) for name in names or (str(reference),)]

    async def tag(self, source: str, target: str) -> None:
        """Add a name to an image. If another image has that name, it loses it.

        Raises NotFound, InvalidReference, ResourceExhausted.
        """
        name = image_name(target)
        digest, _ = self._catalogue.find(self._catalogue.pinned(source) or source)
        self._references.assign_names([name], digest)

    @asynccontextmanager
    async def _adding_image(self) -> AsyncIterator[None]:
        """Protect content that has no name yet from garbage collection."""
        async with self._gc_paused():
            try:
                yield
            except asyncio.CancelledError:
                # The completed parts of a failed addition are kept for the next attempt, but none follows this one.
                self._has_garbage = True
                raise

    @asynccontextmanager
    async def _gc_paused(self) -> AsyncIterator[None]:
        """Pause garbage collection. The last holder to exit runs any collection that was postponed."""
        async with self._gc_lock:
            self._gc_pauses += 1
        try:
            async with self._freeing_space():
                yield
        finally:
            self._gc_pauses -= 1
            await self._collect()

    @asynccontextmanager
    async def _freeing_space(self) -> AsyncIterator[None]:
        """If the block runs out of space, collect garbage, including what earlier attempts have left."""
        try:
            yield
        except ResourceExhausted as error:
            if error.reason == Reason.DISK_FULL:
                self.ran_out_of_space.set()
            await self._collect_now()
            raise

    # Removing

    def protect_layers(self, in_use: Callable[[], Iterable[str]]) -> None:
        """Never delete the layer directories that `in_use` returns, whatever happens to their images: a damaged image
        is dropped, but a container may still be running from it.
        """
        self._in_use = in_use

    async def remove(
        self, reference: str, *, force: bool, in_use: Callable[[str], bool]
    ) -> tuple[list[str], list[str]]:
        """Untag an image and, with its last name, delete it. Return (untagged names, deleted ids).

        Raises NotFound. Without `force`, raises FailedPrecondition for an id with several names, and for an image that
        a container uses (`in_use` is called with its id). With `force`, an image in use only loses its names.
        """
        digest, matched = self._catalogue.find(self._catalogue.pinned(reference) or reference)
        image = self._catalogue.info(digest).summary
        manifests, names = self._manifests_and_names(image.id)
        if names and not matched and (pulled := self._catalogue.pulled_as(reference)):
            origins = self._references.origins
            origins.keep_only(digest, (name for name in origins.of(digest).digests if name != pulled[1]))
            return [pulled[1]], []
        if matched and len(names) > 1:
            if len(self._references.names(digest)) > 1:
                self._references.untag([matched])
            else:
                await self._forget([digest])
            return [matched], []
        if not (force or is_one_name(names)):
            raise FailedPrecondition(
                f"image {image.id.removeprefix('sha256:')[:12]} has {len(names)} names",
                remedy=f"Remove it by name ({', '.join(names)}), or use --force to remove them all.",
            )
        if in_use(image.id):
            if not force:
                raise ImageInUse(
                    f"image {reference} is used by a container on this node",
                    remedy="Remove the container first, or use --force to remove the name only.",
                )
            self._references.untag(names)
            return names, []
        await self._forget(manifests)
        return names, [image.id]

    async def remove_unchanged(
        self, image_id: str, expected_names: Collection[str], in_use: Callable[[str], bool]
    ) -> tuple[list[str], list[str]]:
        """Atomically delete an image with all its names. Return (untagged names, deleted ids).

        Raises NotFound, and FailedPrecondition if it has other names than the caller saw or a container uses it.
        """
        manifests, names = self._manifests_and_names(image_id)
        if not manifests:
            raise NotFound(f"no such image on this node: {image_id}", remedy="Give the image's full ID.")
        if names != sorted(expected_names):
            raise FailedPrecondition(
                f"image {image_id} was not removed: it has just been tagged or untagged",
                remedy="Check its names with `pyswarm image ls`, and try again.",
            )
        if in_use(image_id):
            raise ImageInUse(f"image {image_id} is used by a container", remedy="Remove the container first.")
        await self._forget(manifests)
        return names, [image_id]

    def _manifests_and_names(self, image_id: str) -> tuple[list[str], list[str]]:
        """One image may have two manifests, for example one from a registry and one from an archive."""
        manifests = [d for d in self._references.digests() if self._catalogue.info(d).summary.id == image_id]
        return manifests, sorted(name for digest in manifests for name in self._references.names(digest))

    async def remove_all(self, ids: Collection[str]) -> None:
        """Delete images that no container uses, with all their names. Raises ResourceExhausted."""
        await self._forget([d for d in self._references.digests() if self._catalogue.info(d).summary.id in ids])

    @property
    def has_garbage(self) -> bool:
        """Whether a garbage collection is postponed until no image is being added."""
        return self._has_garbage

    async def _forget(self, digests: Sequence[str]) -> None:
        self._has_garbage = True
        try:
            self._references.forget(digests)
        except ResourceExhausted:
            # Images are often removed because the disk is full. Delete their layers first, to make room for the list.
            await self._collect()
            self._references.write()
        await self._collect()

    async def _collect_now(self) -> None:
        self._has_garbage = True
        await self._collect()

    async def _collect(self) -> None:
        """Delete blobs and layers no image needs. If an image is being added, this is postponed until it ends."""
        async with self._gc_lock:
            if self._gc_pauses or not self._has_garbage:
                return
            self._has_garbage = False
            await run_to_completion(partial(self._delete_all_but, *self._referenced_content()), takes_long=True)

    def _referenced_content(self) -> tuple[set[str], set[str], set[str]]:
        """Return the blobs, layers and recipes that images and containers need."""
        blobs: set[str] = set()
        recipes: set[str] = set()
        chains = {f"sha256:{os.path.basename(layer)}" for layer in self._in_use()}
        for digest, info in self._catalogue.info_by_digest().items():
            origin = self._references.origins.of(digest)
            blobs |= {digest, info.summary.id, *origin.indexes, *origin.nested_indexes}
            chains.update(info.chains)
            recipes.update(info.diff_ids)
        _add_stacks((stack for held in self.writer.holds.active.values() for stack in held), chains, recipes)
        return blobs, chains, recipes

    def _delete_all_but(self, blobs: set[str], chains: set[str], recipes: set[str]) -> None:
        _add_stacks((step.stack for _, step, _ in self.writer.holds.all() if step), chains, recipes)
        for digest in self._content.digests() - blobs:
            self._content.remove(digest)
        for chain in self._layers.digests() - chains:
            self._layers.remove(chain)
        for diff_id in self._layers.recipes.digests() - recipes:
            self._layers.recipes.remove(diff_id)


def _add_stacks(stacks: Iterable[Stack], chains: set[str], recipes: set[str]) -> None:
    for stack in stacks:
        chains.update(chain_ids(stack))
        recipes.update(stack)
