"""COPY, ADD and WORKDIR: resolve their sources and write them into a new upper directory."""

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import NamedTuple

from pyswarm.agent_runtime.builder.environment import BuildEnvironment
from pyswarm.agent_runtime.builder.files.copying import copy, is_archive, make_directories, owner_of
from pyswarm.agent_runtime.builder.files.selection import Selection, digest_of, select_files
from pyswarm.agent_runtime.builder.files.trees import DIRECTORY, Tree, closing_descriptor, opened, overlay
from pyswarm.agent_runtime.builder.plan.steps import Copy, Directory, Source
from pyswarm.agent_runtime.image.layers.extract import extract
from pyswarm.agent_runtime.image.layers.file_ops import opened_directory
from pyswarm.agent_runtime.image.layers.layer_store import decompressed
from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer
from pyswarm.agent_runtime.kernel.rootfs_files import follow_links
from pyswarm.proto.errors import InvalidArgument


class ResolvedSource(NamedTuple):
    """A resolved source: a pattern in a file tree."""

    tree: Tree
    pattern: str
    unpacks: bool = False


async def resolve_sources(step: Copy, tools: BuildEnvironment) -> list[ResolvedSource]:
    return [await _resolve_source(source, step, tools) for source in step.sources]


async def _resolve_source(source: Source, step: Copy, tools: BuildEnvironment) -> ResolvedSource:
    if source.kind == "files":
        return ResolvedSource(await tools.tree(step.origin), source.value, step.unpacks is not False)
    if source.kind == "git":
        directory = await tools.sources.git(source.value, step.checksum, keeps_git=step.keeps_git)
        return ResolvedSource(Tree([str(directory)]), "/")
    if source.kind == "web":
        return ResolvedSource(
            Tree([str(await tools.sources.web(source.value, step.checksum))]), "*", step.unpacks is True
        )
    file = tools.sources.new_path() / source.name
    file.parent.mkdir()
    file.write_bytes(source.value.encode("utf-8", "surrogateescape"))
    file.chmod(0o644)
    return ResolvedSource(Tree([str(file.parent)]), "*")


@contextmanager
def _chosen(reads: Sequence[ResolvedSource], step: Copy, scratch: Path) -> Iterator[list[list[Selection]]]:
    with ExitStack() as opening:
        roots: dict[tuple[str, ...], int] = {}
        for tree in (read.tree for read in reads):
            if tuple(tree.layers) not in roots:
                roots[tuple(tree.layers)] = opening.enter_context(opened(tree, scratch))
        yield [
            select_files(roots[tuple(tree.layers)], pattern, excludes=step.excludes, keeps_parents=step.keeps_parents)
            for tree, pattern, _ in reads
        ]


def source_digests(reads: Sequence[ResolvedSource], step: Copy, scratch: Path) -> list[str]:
    """Return a digest for each source. Blocks."""
    with _chosen(reads, step, scratch) as chosen:
        return [digest_of(each, remembers=read.tree.remembers) for read, each in zip(reads, chosen, strict=True)]


@contextmanager
def _root(layers: Sequence[str], scratch: Path, upper: Path) -> Iterator[int]:
    """Yield the root to write to. Without lower layers it is the upper directory, which then has no whiteouts."""
    if not layers:
        upper.mkdir()
        upper.chmod(0o755)
    top = overlay(layers, scratch, upper) if layers else os.open(upper, DIRECTORY)
    with closing_descriptor(top), opened_directory(top, ".") as root:
        yield root


def write_directory(step: Directory, layers: Sequence[str], scratch: Path, upper: Path) -> None:
    """Blocks."""
    with _root(layers, scratch, upper) as root:
        make_directories(root, step.path, owner_of(root, step.owner))


def write_copy(step: Copy, reads: Sequence[ResolvedSource], layers: Sequence[str], scratch: Path, upper: Path) -> None:
    """Blocks."""
    with _root(layers, scratch, upper) as root, _chosen(reads, step, scratch) as chosen, ExitStack() as opening:
        owner, plain = owner_of(root, step.owner), []
        for read, each in ((read, each) for read, matches in zip(reads, chosen, strict=True) for each in matches):
            if not (read.unpacks and each.is_file and _is_archive(each)):
                plain.append(each)
            elif owner or step.mode or step.excludes or len(reads) > 1 or len(chosen[0]) > 1:
                staging = opening.enter_context(closing_descriptor(os.open(mkdtemp(dir=scratch), DIRECTORY)))
                _unpack(each, staging, "")
                plain += select_files(staging, "/", excludes=step.excludes)
            else:
                make_directories(root, step.destination, None)
                _unpack(each, root, follow_links(root, step.destination).strip("/"))
        copy(plain, root, step.destination, owner, step.mode)


def _path(file: Selection) -> str:
    return f"/proc/self/fd/{file.root}/{file.items[0].path}"


def _is_archive(file: Selection) -> bool:
    if not file.items[0].status.st_size or os.path.islink(_path(file)):
        return False  # this also ensures that a FIFO or a device is never opened
    with open(_path(file), "rb") as reading:
        return is_archive(reading)


def _unpack(file: Selection, root: int, directory: str) -> None:
    try:
        with open(_path(file), "rb") as archive, decompressed(archive) as source:
            extract(source, root, into=directory)
    except BadLayer as error:
        why = f"{file.items[0].name} cannot be unpacked: {error.message}"
        raise InvalidArgument(why, remedy="Use COPY to add the file without unpacking it.") from error
