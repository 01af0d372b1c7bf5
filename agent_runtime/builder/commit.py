"""Implement `commit`, `import`, `export` and `diff`, which convert between containers, archives and images."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from pyswarm.agent_runtime.builder.directories import BuildDirectories
from pyswarm.agent_runtime.builder.files.copying import is_archive
from pyswarm.agent_runtime.builder.files.download import download, spool
from pyswarm.agent_runtime.builder.files.trees import DIRECTORY
from pyswarm.agent_runtime.builder.layer_writer import LayerWriter, flattened
from pyswarm.agent_runtime.builder.markers import PAUSED
from pyswarm.agent_runtime.builder.mount_points import mount_points
from pyswarm.agent_runtime.builder.plan.image_config import (
    ImageState,
    image_config,
    merged,
    state_from_config,
    with_layer,
)
from pyswarm.agent_runtime.builder.plan.stages import LAYERS_MAX
from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.container.record import ContainerRecord, Phase
from pyswarm.agent_runtime.image.catalogue import LocalImage
from pyswarm.agent_runtime.image.config import normalised_settings
from pyswarm.agent_runtime.image.layers.overlay_diff import Change, ChangeKind, changes
from pyswarm.agent_runtime.image.layers.pack_layer import packed
from pyswarm.agent_runtime.image.manifest import read_json, this_architecture
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.image.writer import image_name
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.clock import Clock
from pyswarm.common.dockerfile.flags import Platform, parse_platform
from pyswarm.common.dockerfile.image_config import changed_config
from pyswarm.common.dockerfile.urls import is_web_address, without_login
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1 import build_pb2 as pb

_INHERITED_FIELDS = ("architecture", "variant", "os")


@dataclass(frozen=True)
class Committer:
    store: ImageStore
    web: HttpTransport
    parts: RuntimeComponents
    directories: BuildDirectories
    clock: Clock

    async def changes(self, container_id: str) -> pb.FileChanges:
        """Raises NotFound, OSError."""
        record = self.parts.inventory.record(container_id)
        changed = await run_to_completion(partial(self._changes, record), takes_long=True)
        return pb.FileChanges(
            changes=[
                pb.FileChange(path=os.fsencode(f"/{change.path}"), kind=min(change.kind, ChangeKind.DELETED))
                for change in changed
                if change.kind is not ChangeKind.IGNORED
            ]
        )

    def _changes(self, record: ContainerRecord) -> list[Change]:
        with closing_descriptor(os.open(self._upper(record), DIRECTORY)) as upper:
            return changes(upper, record.created.layers, mount_points(self.parts.state.path(record.id)))

    def _upper(self, record: ContainerRecord) -> str:
        return f"{self.parts.state.writable(record)}/upper"

    async def export(self, container_id: str) -> AsyncGenerator[bytes]:
        """Yield the tar of a container's files. Raises NotFound, OSError."""
        record = self.parts.inventory.record(container_id)
        lower = self.parts.preparer.lower_layers(record, has_started=bool(record.etc_directory))
        layers = (*lower, self._upper(record))
        async with self.directories.scratch() as scratch, aclosing(flattened(layers, scratch)) as chunks:
            async for chunk in chunks:
                yield chunk
        # Missing files are skipped, so fail if the container was removed meanwhile: the archive may be incomplete.
        self.parts.inventory.entry(container_id)

    async def commit(self, request: pb.CommitContainerRequest) -> pb.BuildResult:
        """Raises SwarmError, OSError."""
        names = [image_name(request.name)] if request.name else []
        record = self.parts.inventory.record(request.id)
        requested = normalised_settings(read_json(request.config_json or b"{}", "the config"))
        base_config = merged(merged(record.created.image, _container_config(record)), requested)
        config = await asyncio.to_thread(changed_config, base_config, request.changes)
        async with self.store.writer.hold_layers() as hold, self.directories.scratch() as scratch:
            base = await self.store.resolve(record.created.image_id)
            image_state, blobs = state_from_config(base.config), self.store.writer.blobs_of(base)
            if len(image_state.stack) >= LAYERS_MAX:
                remedy = "Flatten it to one layer: `pyswarm export` the container, and `pyswarm import` the archive."
                raise FailedPrecondition(f"the image would have more than {LAYERS_MAX} layers", remedy=remedy)
            await hold(image_state.stack)
            # Hold the container's lock, so that it is neither started nor removed meanwhile.
            async with self._paused(record, enabled=not request.no_pause), self.parts.locks.locked(record.id):
                await run_to_completion(partial(self._pack, record, scratch / "layer"), takes_long=True)
            stack = await LayerWriter(self.store.writer, hold).unpack(image_state.stack, scratch / "layer")
            command = " ".join(record.to_message().command)
            history = {"created_by": command, "author": request.author, "comment": request.comment}
            document = {name: base.config[name] for name in _INHERITED_FIELDS if name in base.config} | {
                "config": config
            }
            document |= {name: history[name] for name in ("author", "comment") if history[name]}
            image_state = with_layer(image_state, stack[-1], self.clock.now(), **history)
            image = await self.store.writer.add(image_config(document, image_state), names, blobs)
        self.parts.inventory.events.emit("commit", record, comment=request.comment, imageID=image.id)
        self.parts.inventory.events.emit_for("image", "create", image.id, {"name": image.id})
        return self._tagged_result(image, names)

    def _pack(self, record: ContainerRecord, file: Path) -> None:
        changed = self._changes(record)
        upper = os.open(self._upper(record), DIRECTORY)
        with closing_descriptor(upper), file.open("wb") as out:
            out.writelines(chunk.data for chunk in packed(upper, changed))

    @asynccontextmanager
    async def _paused(self, record: ContainerRecord, *, enabled: bool) -> AsyncIterator[None]:
        if not enabled or self.parts.inventory.record(record.id).phase is not Phase.RUNNING:
            yield
            return
        # Lets the next daemon unpause the container if this one is killed meanwhile.
        marker = self.directories.scratches / f"{PAUSED}{record.id}"
        marker.touch()
        try:
            with suppress(FailedPrecondition):  # it has exited meanwhile
                await self.parts.updater.pause(record.id)
            yield
        finally:
            with suppress(FailedPrecondition, NotFound):
                await self.parts.updater.unpause(record.id)
            marker.unlink(missing_ok=True)

    async def import_(self, request: pb.ImportImageInput, chunks: AsyncIterator[bytes]) -> pb.BuildResult:
        """Raises SwarmError, OSError."""
        names = [image_name(request.name)] if request.name else []
        platform = parse_platform(request.platform, Platform(this_architecture()))
        config = await asyncio.to_thread(changed_config, {}, request.changes)
        document = {"architecture": platform.architecture, "os": "linux", "config": config}
        if request.address and not is_web_address(request.address):
            raise InvalidArgument(f"invalid URL {request.address}", remedy="Use an http:// or https:// URL.")
        comment = request.comment or f"Imported from {without_login(request.address) or '-'}"
        document |= {"comment": comment} | ({"variant": platform.variant} if platform.variant else {})
        async with self.store.writer.hold_layers() as hold, self.directories.scratch() as scratch:
            file = scratch / "layer"
            await (
                download(self.web, request.address, file, scratch / "tag") if request.address else spool(chunks, file)
            )
            with file.open("rb") as archive:
                # An empty tar archive consists only of zeros.
                if not is_archive(archive) and (not file.stat().st_size or any(archive.read(512))):
                    raise InvalidArgument(
                        "the file to import is not a tar archive",
                        remedy="Use a tar archive, such as one from `pyswarm export`.",
                    )
            (diff_id,) = await LayerWriter(self.store.writer, hold).unpack((), file)
            image_state = with_layer(ImageState(), diff_id, self.clock.now(), comment=comment)
            image = await self.store.writer.add(image_config(document, image_state), names, {})
        self.parts.inventory.events.emit_for("image", "import", image.id, {"name": image.id})
        return self._tagged_result(image, names)

    def _tagged_result(self, image: LocalImage, names: list[str]) -> pb.BuildResult:
        for name in names:
            self.parts.inventory.events.emit_for("image", "tag", image.id, {"name": name})
        return pb.BuildResult(image_id=image.id, digest=image.digest, names=names)


def _container_config(record: ContainerRecord) -> dict[str, Any]:
    """Return the settings that a container adds to its image's. Labels that identify it as a task are left out."""
    config = record.config
    return {
        "Env": list(config.env),
        "Labels": {name: text for name, text in config.labels.items() if not name.startswith("pyswarm.")},
        "Entrypoint": list(config.entrypoint) or [""] * config.no_entrypoint,
        "Cmd": list(config.args),
        "User": config.user,
        "WorkingDir": config.dir,
        "StopSignal": config.stop_signal,
    }
