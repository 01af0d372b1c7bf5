"""Parse manifests, indexes and image configs to find an image's layers and platform. Pure."""

import hashlib
import platform
import re
from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import Any

from msgspec import Struct, json

from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, Reason

MANIFEST_TYPES = (
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
INDEX_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
)
INDEX_DEPTH_MAX = 4
INDEXES_MAX = 16
"""Maximum total number of indexes that are read to find one manifest."""
_MALFORMED = (KeyError, TypeError, ValueError, AttributeError)
"""The exceptions that parsing a malformed document raises."""
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}
_VARIANTS = {"amd64": ("", "v1", "v2", "v3", "v4"), "arm64": ("", "v8"), "arm": ("v7", "", "v6", "v5")}
"""CPU variants in order of preference: the baseline first, except on 32-bit ARM, where the newest comes first."""


class Descriptor(Struct, frozen=True):
    """An OCI content descriptor. `size` is -1 if it was not given."""

    digest: str
    size: int = -1
    media_type: str = ""


class Manifest(Struct, frozen=True):
    config: Descriptor
    layers: tuple[Descriptor, ...]


def digest_of(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def is_digest(text: str) -> bool:
    return _DIGEST.fullmatch(text) is not None


def check_digest(text: object) -> str:
    """Return the digest if it is valid SHA-256, and so safe as a file name. Raises InvalidArgument."""
    if not isinstance(text, str) or not is_digest(text):
        raise InvalidArgument(
            f"{str(text)[:80]!r} is not a sha256 digest", remedy="Only SHA-256 digests are supported."
        )
    return text


def is_index(document: Mapping[str, Any]) -> bool:
    return document.get("mediaType") in INDEX_TYPES or ("manifests" in document and "layers" not in document)


def read_json(data: bytes, subject: str) -> dict[str, Any]:
    try:
        document = json.decode(data)
    except ValueError as error:
        raise InvalidArgument(f"{subject} is not JSON: {error}") from error
    if not isinstance(document, dict):
        raise InvalidArgument(f"{subject} is not a JSON object")
    return document


def this_architecture() -> str:
    """Return this machine's architecture as OCI names it."""
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


def follow_indexes(digest: str, documents: Mapping[str, bytes], image: str, platform_name: str = "") -> list[str]:
    """Search from the document `digest` for the manifest of this machine, or of linux/ARCHITECTURE[/VARIANT].

    Return the digests of the indexes that were read, followed by the manifest's. If the last digest is not in
    `documents`, it may be another index: the caller adds that document and calls again. Raises InvalidArgument, and
    NotFound listing the available platforms.
    """
    indexes: list[str] = []
    offered: set[str] = set()
    pending = [(digest, 0)]
    while pending:
        digest, depth = pending.pop()
        if digest in indexes:
            continue
        if digest not in documents or not is_index(index := read_json(documents[digest], f"the manifest of {image}")):
            return [*indexes, digest]
        if depth >= INDEX_DEPTH_MAX or len(indexes) >= INDEXES_MAX:
            raise InvalidArgument(
                f"the indexes of {image} are nested too deeply: the limit is {INDEX_DEPTH_MAX} levels "
                f"and {INDEXES_MAX} indexes",
                remedy="Name the image by the digest of its manifest.",
            )
        indexes.append(digest)
        matching, platforms = _matching_entries(index, image, platform_name)
        offered |= platforms
        pending += [(entry.digest, depth + 1) for entry in reversed(matching)]
    raise NotFound(
        f"{image} is not built for linux/{_architecture_and_variant(platform_name)[0]}",
        remedy=f"It is available for {', '.join(sorted(offered))} only.",
        reason=Reason.NO_MATCHING_PLATFORM,
    )


def _matching_entries(index: Mapping[str, Any], image: str, platform_name: str) -> tuple[list[Descriptor], set[str]]:
    """Return the entries that match a platform, best first, and all platforms in the index."""
    architecture, requested_variant = _architecture_and_variant(platform_name)
    preferred = (*([requested_variant] if requested_variant else []), *_VARIANTS.get(architecture, ()))
    offered, matching = set(), []
    try:
        for entry in index["manifests"] or ():
            target = entry.get("platform") or {}
            if target:
                offered.add(f"{target.get('os', '?')}/{target.get('architecture', '?')}")
            if target.get("os", "linux") == "linux" and target.get("architecture", architecture) == architecture:
                variant = target.get("variant") or ""
                rank = preferred.index(variant) if variant in preferred else len(preferred)
                matching.append(((not target, rank), entry))
        return [_descriptor(entry) for _, entry in sorted(matching, key=itemgetter(0))], offered
    except _MALFORMED as error:
        raise InvalidArgument(f"the index of {image} is malformed: {error!r}") from error


def _architecture_and_variant(platform_name: str) -> tuple[str, str]:
    architecture, _, variant = platform_name.partition("/")[2].partition("/")
    return architecture or this_architecture(), variant


def read_manifest(data: bytes, image: str) -> Manifest:
    """Return an image manifest. Raises InvalidArgument, and FailedPrecondition for the obsolete schema 1."""
    document = read_json(data, f"the manifest of {image}")
    if document.get("schemaVersion") != 2:
        raise FailedPrecondition(f"the manifest of {image} is of an unsupported schema", remedy="Push the image again.")
    try:
        return Manifest(
            _descriptor(document["config"]), tuple(_descriptor(entry) for entry in document["layers"] or ())
        )
    except _MALFORMED as error:
        raise InvalidArgument(f"the manifest of {image} is malformed: {error!r}") from error


def _descriptor(entry: Mapping[str, Any]) -> Descriptor:
    return Descriptor(check_digest(entry["digest"]), int(entry.get("size", -1)), str(entry.get("mediaType", "")))


def chain_ids(diff_ids: Sequence[str]) -> list[str]:
    """Return the chain id of each prefix of a stack of layers (OCI image-spec, config.md)."""
    chain: list[str] = []
    for diff_id in diff_ids:
        check_digest(diff_id)
        chain.append(diff_id if not chain else digest_of(f"{chain[-1]} {diff_id}".encode()))
    return chain


def diff_ids(config: Mapping[str, Any], image: str) -> list[str]:
    try:
        return [check_digest(diff_id) for diff_id in config["rootfs"]["diff_ids"] or ()]
    except _MALFORMED as error:
        raise InvalidArgument(f"the config of {image} lists no layers") from error
