"""Implementation of `pyswarm build`: turn the options into a request, show progress, and write the outputs."""

import asyncio
import json
import os
import re
import shutil
import sys
import tarfile
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

import click

from pyswarm.cli.client.build import Offered, build_image
from pyswarm.cli.client.run import run
from pyswarm.cli.client.runtime import CHUNK_BYTES, connect_runtime
from pyswarm.cli.flags import build as flags
from pyswarm.cli.output import write_raw
from pyswarm.cli.progress.build import BuildLines
from pyswarm.cli.settings import Settings
from pyswarm.cli.whole_file import written_whole
from pyswarm.proto.clock import SYSTEM_CLOCK
from pyswarm.proto.codec.dockerfile.addresses import repository_of
from pyswarm.proto.codec.dockerfile.flags import extra_host
from pyswarm.proto.codec.dockerfile.lines import BYTES_MAX
from pyswarm.proto.codec.units import parse_bytes
from pyswarm.proto.codec.validate_surroundings import parse_ulimit
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.printable import escape_line, escape_message
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

_COLOUR = re.compile(r"\x1b\[[0-9;]*+m")
_FRAME_SECONDS = 0.1


@dataclass(frozen=True)
class Wishes:
    """The options as they were typed."""

    context: str
    file: str
    contexts: Sequence[str]
    tags: Sequence[str]
    target: str
    arguments: Sequence[str]
    labels: Sequence[str]
    platforms: Sequence[str]
    no_cache: bool
    fresh_stages: Sequence[str]
    pull: bool
    network: str
    allow: Sequence[str]
    hosts: Sequence[str]
    memory: str
    shm_size: str
    ulimits: Sequence[str]
    secrets: Sequence[str]
    agents: Sequence[str]
    outputs: Sequence[str]
    load: bool
    push: bool
    progress: str
    quiet: bool
    iidfile: str
    metadata_file: str


def build_with(settings: Settings, wishes: Wishes) -> None:
    outputs = flags.outputs_of(wishes.outputs)
    request, pushes = _request(wishes, outputs), wishes.push or any(each.pushes for each in outputs)
    if pushes and not request.tags:
        raise InvalidArgument("only an image with a name can be pushed", remedy="Add --tag REGISTRY/NAME.")
    offered = _offered(wishes, request)
    mode = "quiet" if wishes.quiet else wishes.progress
    screen = _Screen(("tty" if sys.stderr.isatty() else "plain") if mode == "auto" else mode)
    with ExitStack() as files:
        archives = {each: files.enter_context(_archive(each)) for each in outputs if each.destination}
        of_files = [archive for each, archive in archives.items() if each.kind != "docker"]
        result = run(_build(settings, request, offered, screen, of_files))
        for output, archive in archives.items():
            if output.kind == "local":
                _unpack(archive, Path(output.destination))
            elif output.kind == "docker":
                run(_save(settings, result, archive))
            archive.flush()
    digest = run(_push(settings, result.names, screen)) if pushes else result.digest
    if wishes.iidfile and result.image_id:
        Path(wishes.iidfile).write_text(result.image_id)
    if wishes.metadata_file:
        told = {"containerimage.config.digest": result.image_id, "containerimage.digest": digest}
        told["image.name"] = ",".join(result.names)
        Path(wishes.metadata_file).write_text(json.dumps({key: text for key, text in told.items() if text}, indent=2))
    if wishes.quiet and result.image_id and all(each.destination != "-" for each in outputs):
        click.echo(result.image_id)


def _archive(output: flags.Output) -> AbstractContextManager[IO[bytes]]:
    if output.kind == "local":
        return TemporaryFile()
    return nullcontext(sys.stdout.buffer) if output.destination == "-" else written_whole(Path(output.destination))


def _request(wishes: Wishes, outputs: Sequence[flags.Output]) -> pb.BuildRequest:
    kinds = {each.kind for each in outputs}
    limits = map(parse_ulimit, wishes.ulimits)
    return pb.BuildRequest(
        tags=(*wishes.tags, *(name for each in outputs for name in each.names)),
        target=wishes.target,
        arguments=flags.arguments_of(wishes.arguments, os.environ),
        labels=dict(text.partition("=")[::2] for text in wishes.labels),
        platform=",".join(wishes.platforms),
        no_cache=wishes.no_cache,
        no_cache_stages=[name for text in wishes.fresh_stages for name in text.split(",")],
        pull=wishes.pull,
        network=wishes.network if wishes.network in ("none", "host") else "",
        allows_host_network=bool(wishes.allow),
        extra_hosts=[extra_host(each) for text in wishes.hosts for each in text.split(",")],
        shm_bytes=parse_bytes(wishes.shm_size),
        ulimits=[types.Ulimit(name=limit.name, soft=limit.soft, hard=limit.hard) for limit in limits],
        limits=types.Resources(memory_bytes=parse_bytes(wishes.memory)),
        no_image=not (wishes.load or wishes.push or kinds & {"image", "docker"}),
        exports_files=bool(kinds & {"local", "tar"}),
    )


def _offered(wishes: Wishes, request: pb.BuildRequest) -> Offered:
    """Return the inputs that the build may request, and declare them in `request`."""
    offered = _main_context(wishes, request)
    directories = dict(offered.directories)
    for name, _, source in (text.partition("=") for text in wishes.contexts):
        if not name or not source:
            raise InvalidArgument(f"invalid --build-context {name}", remedy="Write NAME=DIRECTORY or NAME=ADDRESS.")
        if flags.is_address(source):
            request.named_contexts[name].address = source
        else:
            directories[name] = flags.directory_of(source)
            request.named_contexts[name].directory = ascii(str(directories[name].path))[1:-1]
    secrets, agents = flags.secrets_of(wishes.secrets, os.environ), flags.agents_of(wishes.agents, os.environ)
    if (
        repository_of(wishes.context)
        and os.environ.get("SSH_AUTH_SOCK")
        and not wishes.context.startswith(("http", "git:"))
    ):
        agents.setdefault("default", os.environ["SSH_AUTH_SOCK"])
    request.secrets.extend(secrets)
    request.ssh.extend(agents)
    network = "" if wishes.network == "default" else wishes.network
    return replace(offered, directories=directories, secrets=secrets, agents=agents, network=network)


def _main_context(wishes: Wishes, request: pb.BuildRequest) -> Offered:
    if wishes.file == "-":
        if wishes.context == "-":
            raise InvalidArgument("standard input cannot be both context and Dockerfile", remedy="Leave out -f -.")
        request.dockerfile_text = sys.stdin.buffer.read(BYTES_MAX + 1)
    else:
        request.dockerfile = wishes.file
    if wishes.context == "-":
        beginning = sys.stdin.buffer.read(CHUNK_BYTES)
        if flags.is_archive(beginning):
            request.context.archive = True
            return Offered(archive=(beginning, sys.stdin.buffer))
        if wishes.file:
            raise InvalidArgument("standard input is a Dockerfile, and --file names another", remedy="Give one.")
        request.dockerfile_text = beginning + sys.stdin.buffer.read(BYTES_MAX)
        return Offered()
    if flags.is_address(wishes.context):
        request.context.address = wishes.context
        return Offered()
    path = None
    if wishes.file != "-" and Path(wishes.context).is_dir():
        path, request.dockerfile_text = flags.dockerfile_of(wishes.context, wishes.file)
        request.dockerfile = wishes.file or path.name
    directory = flags.directory_of(wishes.context, path)
    request.context.directory = ascii(str(directory.path))[1:-1]
    return Offered(directories={"": directory})


class _Screen:
    """Shows build progress on standard error. `mode` is plain, tty or quiet."""

    def __init__(self, mode: str) -> None:
        self.mode = mode
        self._lines = BuildLines()
        self._warnings: list[str] = []
        self._drawn = 0

    def hear(self, output: pb.BuildOutput) -> None:
        if output.warning:
            self._warnings.append(f"warning: {output.warning}")
        elif lines := self._lines.plain(output.news):
            self.say(lines if self.mode == "plain" else ())

    def say(self, lines: Sequence[str]) -> None:
        if lines:
            click.echo("\n".join(map(_plain_line, lines)), err=True)

    def draw(self, *, has_ended: bool = False) -> None:
        size = shutil.get_terminal_size() if not sys.stderr.isatty() else os.get_terminal_size(sys.stderr.fileno())
        columns, rows = size.columns or 80, size.lines or 24
        picture = self._lines.picture(SYSTEM_CLOCK.now(), columns=columns, rows=rows, has_ended=has_ended)
        up = f"\x1b[{self._drawn}A" if self._drawn else ""
        lines = "".join(f"{escape_line(line)[: columns - 1]}\x1b[K\n" for line in picture)
        write_raw(sys.stderr, f"{up}{lines}\x1b[J")
        self._drawn = len(picture)

    def end(self) -> None:
        if self.mode == "tty":
            self.draw(has_ended=True)
        self.say([*self._warnings, *self._lines.last_words()])


def _plain_line(line: str) -> str:
    """Drop the colours of a step's output, and put each state of a progress meter after the one before it."""
    return escape_message(_COLOUR.sub("", line).rstrip("\r").replace("\r", " "))


async def _build(
    settings: Settings, request: pb.BuildRequest, offered: Offered, screen: _Screen, archives: Sequence[IO[bytes]]
) -> pb.BuildResult:
    def hear(output: pb.BuildOutput) -> None:
        if output.exported:
            for archive in archives:
                archive.write(output.exported)
        else:
            screen.hear(output)

    try:
        async with asyncio.TaskGroup() as tasks:
            building = tasks.create_task(build_image(settings, request, offered, hear))
            while screen.mode == "tty" and not (await asyncio.wait([building], timeout=_FRAME_SECONDS))[0]:
                screen.draw()
        return building.result()
    finally:
        screen.end()


async def _save(settings: Settings, result: pb.BuildResult, archive: IO[bytes]) -> None:
    async with connect_runtime(settings) as runtime:
        async for piece in runtime.save(result.names or [result.image_id]):
            archive.write(piece)


async def _push(settings: Settings, names: Sequence[str], screen: _Screen) -> str:
    digest = ""
    async with connect_runtime(settings) as runtime:
        for name in names:
            async for step in runtime.push(name, all_tags=False, compression="gzip"):
                digest = step.digest or digest
            screen.say([f"pushed {name}@{digest}"] if screen.mode != "quiet" else ())
    return digest


def _unpack(archive: IO[bytes], folder: Path) -> None:
    """Extract the runtime's archive, in which every entry follows its parent directory. The caller owns the files."""

    def members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
        for entry in tar:
            path = folder / entry.name
            # Do not follow a link that an earlier export left here.
            if path.is_symlink() or (path.exists() and not path.is_dir()):
                path.unlink()
            entry.uid, entry.gid, entry.mode = os.getuid(), os.getgid(), entry.mode & 0o1777
            if not entry.isdev():
                yield entry

    archive.seek(0)
    folder.mkdir(parents=True, exist_ok=True)
    with tarfile.open(fileobj=archive, mode="r:") as tar:
        tar.extraction_filter = lambda entry, _: entry  # images contain links to absolute paths
        tar.extractall(folder, members(tar), numeric_owner=True)
