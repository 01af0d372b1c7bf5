"""Queries on local images by name, id and digest. `store.py` adds and removes images."""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec import Struct

from pyswarm.agent_runtime.image.config import normalised
from pyswarm.agent_runtime.image.content import ContentStore, WrongDigest
from pyswarm.agent_runtime.image.info import ImageInfo, read_image_info
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.manifest import Descriptor, Manifest, read_json, read_manifest
from pyswarm.agent_runtime.image.references import References
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.rules.names.image_lookup import match_images
from pyswarm.common.values.image_reference import ImageReference, parse_reference
from pyswarm.proto.errors import InvalidArgument, InvalidReference, NotFound, Reason
from pyswarm.proto.v1 import runtime_pb2 as pb


class LocalImage(Struct, frozen=True):
    """An image whose layers are unpacked on this node. `layers` are directories, lowest first."""

    id: str
    digest: str
    references: tuple[str, ...]
    config: Mapping[str, Any]
    layers: tuple[Path, ...]
    bare_tag: str = ""
    """The archive's tag for the image, if it had no repository and so is not a valid name."""
    loaded_as: tuple[str, ...] = ()
    """The names under which the image was loaded from an archive."""


class Catalogue:
    """An `ImageIndex` whose keys are manifest digests."""

    def __init__(self, directory: Path, content: ContentStore, layers: LayerStore) -> None:
        self.empty_layer = directory / "no-layers"
        """The lower directory for an image without layers: overlayfs requires one."""
        self.empty_layer.mkdir(exist_ok=True)
        self._content = content
        self._layers = layers
        self._info: dict[str, ImageInfo] = {}
        """Cached image metadata, keyed by manifest digest."""
        self._sizes: dict[str, int] = {}
        """Total size of each layer's files, by chain id."""
        self.references = References(directory / "images.json", self.is_complete)

    def images(self) -> list[pb.Image]:
        by_id: dict[str, tuple[pb.Image, set[str]]] = {}
        public_ids = set()
        for digest, names in sorted(self.references.by_digest().items()):
            image = self.info(digest).summary
            # One image may have two manifests, for example one from a registry and one from an archive.
            by_id.setdefault(image.id, (image, set()))[1].update(names)
            if not self.references.origins.of(digest).is_private:
                public_ids.add(image.id)
        images = []
        for _, (image, all_names) in sorted(by_id.items()):
            images.append(pb.Image(references=sorted(all_names), is_private=image.id not in public_ids))
            images[-1].MergeFrom(image)
        return images

    async def detailed(self, query: str, *, with_sizes: bool) -> list[pb.Image]:
        """Return the details of the image that `query` names, or of every image if it is empty. Raises NotFound."""
        only_id = self.info(self.look_up(query)).summary.id if query else ""
        images = [image for image in self.images() if only_id in ("", image.id)]
        info: dict[str, ImageInfo] = {}
        digests, tagged_times = defaultdict[str, list[str]](list), defaultdict[str, list[float]](list)
        for digest in sorted(self.references.digests()):
            origin, image_id = self.references.origins.of(digest), self.info(digest).summary.id
            info[image_id] = self.info(digest)
            digests[image_id] += origin.digests
            tagged_times[image_id].append(origin.tagged_at)
        sizes = await self.layer_sizes([info[image.id] for image in images]) if with_sizes else {}
        users = Counter(chain for entry in info.values() for chain in entry.chains)
        for image in images:
            image_info = info[image.id]
            details = pb.ImageDetails(
                digests=digests[image.id],
                tagged_at=max(tagged_times[image.id]),
                labels=image_info.labels,
                exposed_ports=image_info.exposed_ports,
                unpacked_bytes=sum(sizes.get(chain, 0) for chain in image_info.chains),
                shared_bytes=sum(sizes.get(chain, 0) for chain in image_info.chains if users[chain] > 1),
                chains=image_info.chains,
                layer_bytes=[sizes.get(chain, 0) for chain in image_info.chains],
            )
            image.details.CopyFrom(details)
        return images

    async def layer_sizes(self, images: Collection[ImageInfo]) -> Mapping[str, int]:
        """Return the size of the files in these images' layers, by chain id. The result may include other layers."""
        layers = {chain: diff for image in images for chain, diff in zip(image.chains, image.diff_ids, strict=True)}
        unknown = {chain: diff for chain, diff in layers.items() if chain not in self._sizes}

        def measure() -> dict[str, int]:
            sizes = {}
            for chain, diff_id in unknown.items():
                with suppress(NotFound, FileNotFoundError):  # its image is being removed
                    sizes[chain] = self._layers.size(chain, diff_id)
            return sizes

        if unknown:
            measured = await run_to_completion(measure)
            self._sizes |= measured
        return self._sizes

    def look_up(self, query: str) -> str:
        """Return the manifest digest of the image with this name or id. Raises NotFound, InvalidArgument."""
        return self.find(query)[0]

    def find(self, query: str) -> tuple[str, str]:
        """Return the manifest digest, and the stored name if `query` is one. Raises NotFound, InvalidArgument."""
        matches = match_images(query, self)
        if len(matches) > 1:
            raise InvalidArgument(
                f"{query} is ambiguous: it matches {len(matches)} image IDs", remedy="Use a longer prefix of the ID."
            )
        if not matches:
            error = NotFound(
                f"no such image on this node: {query}",
                remedy=f"Pull it: `pyswarm image pull {query}`.",
                reason=Reason.IMAGE_NOT_FOUND,
            )
            error.subject = f"image {query}"
            raise error
        return matches[0]

    def key_of_name(self, name: str) -> str | None:
        return self.references.get(name)

    def key_of_repo_digest(self, name: str) -> str | None:
        return self.references.origins.find(name)

    def pinned_versions(self, tag: str) -> dict[str, float]:
        digests = filter(None, map(self.references.get, self.references.pinned(tag)))
        return {digest: self.references.origins.of(digest).tagged_at for digest in digests}

    def keys_by_id(self) -> dict[str, str]:
        # If an image has two manifests, prefer the registry's: it keeps its digest when pushed elsewhere.
        names = self.references.by_digest()
        ranked = sorted(names, key=lambda digest: (bool(names[digest]), self.info(digest).is_compressed, digest))
        return {self.info(digest).summary.id: digest for digest in ranked}

    def pulled_as(self, query: str) -> tuple[str, str] | None:
        """Return (manifest digest, REPOSITORY@DIGEST) for a name with a digest, if a tag of that image was pulled."""
        try:
            reference = parse_reference(query)
        except InvalidReference:
            return None
        name = f"{reference.name}@{reference.digest}"
        digest = self.references.origins.find(name) if reference.digest else None
        return None if digest is None else (digest, name)

    def pinned(self, query: str) -> str:
        """Return the single digest-pinned name under which a tag is stored. Services pull by resolved digest."""
        names = self._pinned_names(query)
        if len(names) > 1:
            raise InvalidArgument(
                f"{query} is ambiguous: it matches {len(names)} local images",
                remedy="Remove each by its id: `pyswarm image ls` lists them.",
            )
        return names[0] if names else ""

    def _pinned_names(self, query: str) -> tuple[str, ...]:
        try:
            tagged = str(parse_reference(query))
        except InvalidReference:
            return ()
        return self.references.pinned(tagged) if self.references.get(tagged) is None else ()

    def image(self, digest: str) -> LocalImage:
        manifest, config = self._documents(digest)
        return LocalImage(
            id=manifest.config.digest,
            digest=digest,
            references=self.references.names(digest),
            config=config,
            layers=tuple(map(self._layers.path, self._info[digest].chains)) or (self.empty_layer,),
        )

    def _documents(self, digest: str) -> tuple[Manifest, dict[str, Any]]:
        manifest = read_manifest(self._content.read(digest), digest)
        config = normalised(read_json(self._content.read(manifest.config.digest), f"the config of {digest}"))
        if digest not in self._info:
            self._info[digest] = read_image_info(digest, manifest, config)
        return manifest, config

    def repositories(self, blobs: Collection[str], *, by_any_name: bool) -> list[ImageReference]:
        """Return the repositories that images with these blobs were pulled from or pushed to, best match first.

        With `by_any_name`, also include repositories that such an image is only tagged with.
        """
        match_counts = Counter[ImageReference]()
        for digest, names in self.references.by_digest().items():
            count = len({*self.info(digest).blobs} & {*blobs})
            eligible = [name for name in names if by_any_name or "@" in name]
            for name in (*eligible, *self.references.origins.of(digest).digests) if count else ():
                reference = parse_reference(name)
                repository = ImageReference(reference.registry, reference.repository)
                match_counts[repository] = max(match_counts[repository], count)
        return sorted(match_counts, key=lambda repository: (-match_counts[repository], repository.name))

    def compressed_blobs(self, diff_ids: Collection[str]) -> dict[str, list[Descriptor]]:
        """Return the compressed blobs of these layers in registries, according to the manifests of all local images."""
        blobs_by_diff_id: dict[str, dict[str, Descriptor]] = {diff_id: {} for diff_id in diff_ids}
        for digest in sorted(self.references.digests()):
            info = self.info(digest)
            pairs = zip(info.diff_ids, info.blobs, strict=True)
            if any(
                diff_id in blobs_by_diff_id and blob != diff_id and blob not in blobs_by_diff_id[diff_id]
                for diff_id, blob in pairs
            ):
                with suppress(OSError, WrongDigest):  # another image's corruption must not affect this one
                    for diff_id, blob in zip(info.diff_ids, self._documents(digest)[0].layers, strict=True):
                        if diff_id in blobs_by_diff_id and blob.digest != diff_id:
                            blobs_by_diff_id[diff_id].setdefault(blob.digest, blob)
        return {diff_id: list(blobs.values()) for diff_id, blobs in blobs_by_diff_id.items()}

    def manifest_of(self, digest: str) -> bytes:
        """Return an image's manifest. Raises WrongDigest."""
        return self._content.read(digest)

    def config_of(self, digest: str) -> bytes:
        """Return an image's original config bytes. Raises WrongDigest."""
        return self._content.read(self.info(digest).summary.id)

    def info(self, digest: str) -> ImageInfo:
        if digest not in self._info:
            self._documents(digest)
        return self._info[digest]

    def is_complete(self, digest: str) -> bool:
        """Return whether a manifest, its config and all its layers are present and intact."""
        try:
            self._documents(digest)
        except (OSError, WrongDigest, InvalidArgument):  # InvalidArgument: the blob is an index
            return False
        return all(self._layers.has(chain) for chain in self._info[digest].chains)

    def has_recipes(self, digest: str) -> bool:
        """Return whether the layer archives of a complete image can be reproduced."""
        return all(map(self._layers.recipes.has, self._info[digest].diff_ids))

    def info_by_digest(self) -> dict[str, ImageInfo]:
        """Return every image's info by manifest digest, and drop cached data of removed images."""
        self._info = {digest: self.info(digest) for digest in self.references.digests()}
        chains = {chain for info in self._info.values() for chain in info.chains}
        self._sizes = {chain: size for chain, size in self._sizes.items() if chain in chains}
        return self._info
