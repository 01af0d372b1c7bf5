"""Base images of a build: resolved locally or pulled, and protected from garbage collection until the build ends."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from pyswarm.agent_runtime.builder.plan.steps import BaseImageRef
from pyswarm.agent_runtime.builder.session import BuildSession, StepProgress
from pyswarm.agent_runtime.image.catalogue import LocalImage
from pyswarm.agent_runtime.image.manifest import Descriptor, this_architecture
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.image.writer import Hold
from pyswarm.common.dockerfile.location import SourceLocation
from pyswarm.common.exception_groups import first_error
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.v1 import runtime_pb2


class BaseImages:
    """Resolves a build's base images. If `always_pull` is true, even images that are present locally are pulled."""

    def __init__(self, store: ImageStore, session: BuildSession, hold: Hold, *, always_pull: bool) -> None:
        self._store = store
        self._session = session
        self._hold_layers = hold
        self._always_pull = always_pull
        self.images: dict[BaseImageRef, LocalImage] = {}
        self.blobs: dict[str, Descriptor] = {}

    async def get(self, bases: Mapping[BaseImageRef, SourceLocation]) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                for base, location in bases.items():
                    tasks.create_task(self._get(base, location))
        except BaseExceptionGroup as failures:
            raise first_error(failures) from None

    async def _get(self, base: BaseImageRef, location: SourceLocation) -> None:
        async with self._session.step(f"[internal] load metadata for {base.reference}") as step:
            try:
                async with self._store.writer.gc_paused():
                    image = await self._find_local(base) or await self._pull(base, step)
                    self.blobs |= self._store.writer.blobs_of(image)
                    await self._hold_layers(tuple(image.config["rootfs"]["diff_ids"]))
            except SwarmError as error:
                step.failure = error.message
                raise type(error)(location.show(error.message), remedy=error.remedy) from error
        self.images[base] = image

    async def _find_local(self, base: BaseImageRef) -> LocalImage | None:
        if "/" not in base.reference:
            return await self._store.resolve(base.reference)  # an image ID, which cannot be pulled
        with suppress(NotFound):
            image = await self._store.resolve(base.reference)
            if not self._always_pull and image.config.get("architecture") in (base.platform.architecture, None, ""):
                return image
        return None

    async def _pull(self, base: BaseImageRef, step: StepProgress) -> LocalImage:
        last_status: dict[str, str] = {}

        def progress(update: runtime_pb2.PullProgress) -> None:
            if last_status.get(update.layer) != update.status:
                last_status[update.layer] = update.status
                step.status(f"{update.layer}: {update.status}" if update.layer else update.status)

        login = (await self._session.request(login=parse_reference(base.reference).registry)).login
        if base.platform.architecture != this_architecture():
            return await self._store.fetch(base.reference, progress, login, str(base.platform))
        return await self._store.pull(base.reference, progress, with_recipes=True, login=login)
