"""Read the inputs of an image build, and compute the digest that tells whether it must run again.

The digest covers the Dockerfile, the options that affect the image, the base images that the cluster stores, and the
files that the Dockerfile reads. It leaves out names, times, owners, the project's location and the values of secrets.
The builder is served from the same listing, so an image never has other files than its digest says.
"""

import hashlib
import os
import re
import stat
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec

from pyswarm.cli.client.builds.build import Directory, list_entries
from pyswarm.cli.flags.build import directory_of
from pyswarm.cli.library.projects.building.builds import ImageBuild, normalized_image
from pyswarm.cli.library.projects.building.dockerfile_reads import EVERYTHING, covers, predict_reads
from pyswarm.cli.library.projects.building.file_hashes import add_hashes
from pyswarm.cli.library.projects.building.folder_listing import FolderFiles, FolderListing, read_folder
from pyswarm.common.dockerfile.instructions import parse_dockerfile
from pyswarm.common.dockerfile.lines import BYTES_MAX
from pyswarm.common.dockerfile.patterns import matches_at_or_below, walk
from pyswarm.common.dockerfile.urls import without_login
from pyswarm.common.specs.storage.folder_manifest import MANIFEST_NAME, USUAL_UMASK, Manifest, with_usual_umask
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import build_pb2 as pb

USED_FILES, WHOLE_CONTEXT = "files:", "context:"
"""The prefixes of a digest that covers the files which the Dockerfile names, and of one that covers all files."""

_DOCKERFILE_NAMES = ("Dockerfile", "dockerfile", "Containerfile")


class UnexpectedRead(Exception):
    """The builder asked for files that the digest does not cover, as a base image's ONBUILD trigger can cause."""


@dataclass(frozen=True)
class Recipe:
    """A build with its Dockerfile. `text` is None if the Dockerfile is in a remote context.

    `patterns` are the paths that it reads from each context, and `images` the images that it names.
    """

    build: ImageBuild
    path: Path | None
    text: bytes | None
    patterns: Mapping[str, tuple[str, ...]]
    images: tuple[str, ...]


@dataclass(frozen=True)
class Inputs:
    """Only the image of a mounted folder has `files`, a manifest, and `equivalents`: digests of the same files."""

    digest: str
    directories: Mapping[str, Directory]
    files: FolderFiles | None = None
    equivalents: tuple[str, ...] = ()

    @property
    def manifest(self) -> bytes:
        return b"" if self.files is None else self.files.encoded_manifest


def read_recipe(build: ImageBuild) -> Recipe:
    """Raises SwarmError, OSError."""
    if isinstance(build.context, Path) and not build.context.is_dir():
        raise NotFound(f"the build context {build.context} is not a directory", remedy="Correct `context`.")
    path = _dockerfile_path(build)
    if path is not None:
        with path.open("rb") as file:
            text = file.read(BYTES_MAX + 1)
    elif build.dockerfile_text is not None:
        text = build.dockerfile_text.encode(errors="surrogateescape")
    else:
        return Recipe(build, None, None, dict.fromkeys(build.named_contexts, EVERYTHING), ())
    dockerfile = parse_dockerfile(text.decode(errors="replace"), dockerfile_name(build, path))
    contexts = {normalized_image(name): name for name in build.named_contexts} | {"": ""}
    patterns: dict[str, tuple[str, ...]] = {}
    images = set()
    for source, paths in predict_reads(dockerfile, target=build.target, arguments=build.arguments).items():
        if (name := contexts.get(normalized_image(source))) is not None:
            patterns[name] = (*patterns.get(name, ()), *paths)
        elif source != "scratch":
            images.add(source)
    return Recipe(build, path, text, patterns, tuple(sorted(images)))


def dockerfile_name(build: ImageBuild, path: Path | None) -> str:
    """Return the Dockerfile's name for error messages, which is also its path in a remote context."""
    return "dockerfile_inline" if build.dockerfile_text is not None else build.dockerfile or (path.name if path else "")


def _dockerfile_path(build: ImageBuild) -> Path | None:
    if build.dockerfile_text is not None or not isinstance(build.context, Path):
        return None
    paths = [build.context / name for name in ((build.dockerfile,) if build.dockerfile else _DOCKERFILE_NAMES)]
    for path in filter(Path.is_file, paths):
        return path
    raise NotFound(f"{paths[0]} does not exist", remedy="Create it, or set `dockerfile` to a path in the context.")


def read_inputs(recipe: Recipe, addresses: Mapping[str, str], *, whole_context: bool = False) -> Inputs:
    """List and hash a build's files. `addresses` are its named contexts that are not directories.

    Raises SwarmError, OSError.
    """
    build = recipe.build
    if build.folder is not None and isinstance(build.context, Path):
        return _read_folder(build.context, build.folder)
    directories, file_digests = {}, {}
    for name, path in {"": build.context, **build.named_contexts}.items():
        if isinstance(path, Path):
            directory = _main_directory(recipe, path) if not name else directory_of(str(path))
            patterns, entries = _list(directory, EVERYTHING if whole_context else recipe.patterns.get(name, ()))
            add_hashes(directory.path, entries)
            directories[name] = Directory(directory.path, listing=partial(_select, entries, patterns))
            file_digests[name] = _digest_of_files(entries)
    sources = {"": build.context, **addresses}
    description = (
        recipe.text if recipe.text is not None else build.dockerfile,
        file_digests,
        {name: without_login(source) for name, source in sources.items() if isinstance(source, str)},
        (build.arguments, build.target, build.labels, build.platform, build.network, build.extra_hosts),
        (sorted(secret.id for secret in build.secrets), sorted(agent.partition("=")[0] for agent in build.ssh)),
    )
    digest = hashlib.sha256(msgspec.json.encode(description, order="deterministic")).hexdigest()
    return Inputs((WHOLE_CONTEXT if whole_context else USED_FILES) + digest, directories)


def _read_folder(context: Path, folder: FolderListing) -> Inputs:
    files = read_folder(context, folder)
    generated = {MANIFEST_NAME.encode(): files.encoded_manifest}
    directory = Directory(context, listing=lambda _: files.entries(files.records), generated=generated)
    usual = _digest_of_manifest(with_usual_umask(files.manifest))
    # The suffix keeps these apart from the digests of earlier releases, which covered the modes as they are.
    converted = f"{usual}+umask"
    if files.manifest.umask == USUAL_UMASK:
        return Inputs(usual, {"": directory}, files, (usual, converted))
    released = _digest_of_manifest(msgspec.structs.replace(files.manifest, umask=USUAL_UMASK))
    return Inputs(converted, {"": directory}, files, (usual, converted, released))


def _digest_of_manifest(manifest: Manifest) -> str:
    return USED_FILES + hashlib.sha256(msgspec.msgpack.encode(manifest)).hexdigest()


def _main_directory(recipe: Recipe, path: Path) -> Directory:
    build = recipe.build
    ignored = directory_of(str(path), recipe.path).ignored if build.ignored is None else build.ignored
    return Directory(path.resolve(), ignored)


def literal_pattern(path: str) -> str:
    """Return the pattern that matches exactly this path."""
    return re.sub(r"[*?\[ ]", r"[\g<0>]", path.replace("\\", "\\\\"))


def _list(directory: Directory, patterns: Sequence[str]) -> tuple[Sequence[str], list[pb.ContextEntry]]:
    """Return the patterns that were listed, and their entries. Sockets and devices are never copied."""
    entries = [entry for entry in list_entries(directory, patterns) if _is_copied(entry.mode)] if patterns else []
    links = (os.fsdecode(entry.path) for entry in entries if stat.S_ISLNK(entry.mode))
    if "/" not in patterns and matches_at_or_below(links, patterns):
        return _list(directory, EVERYTHING)  # the builder does the same, since the link may lead to any file
    return patterns, entries


def _is_copied(mode: int) -> bool:
    return stat.S_IFMT(mode) in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO)


def _digest_of_files(entries: Sequence[pb.ContextEntry]) -> str:
    records = [(entry.path, _significant_mode(entry.mode), entry.link, entry.sha256) for entry in entries]
    return hashlib.sha256(msgspec.msgpack.encode(records)).hexdigest()


def _significant_mode(mode: int) -> int:
    """Drop the bits that differ between checkouts: group write (umask 002 or 022), inherited setgid, a link's mode."""
    if stat.S_ISLNK(mode):
        return stat.S_IFLNK
    return mode & ~(stat.S_IWGRP | (stat.S_ISGID if stat.S_ISDIR(mode) else 0))


def _select(entries: Sequence[pb.ContextEntry], patterns: Sequence[str], only: Sequence[str]) -> list[pb.ContextEntry]:
    """Return the listed entries that the builder asks for. Raises UnexpectedRead."""
    if not covers(patterns, only):
        raise UnexpectedRead
    by_path = {os.fsdecode(entry.path): entry for entry in entries}
    children: dict[str, list[tuple[str, bool]]] = {}
    for path, entry in by_path.items():
        parent, _, name = path.rpartition("/")
        children.setdefault(parent, []).append((name, stat.S_ISDIR(entry.mode)))
    return [by_path[path] for path in walk(lambda parent: children.get(parent, ()), only=only)]
