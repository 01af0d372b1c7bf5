"""Base images of a build: resolved locally or pulled, and protected from garbage collection until the build ends."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from pyswarm.agent_runtime.builder.conversation import Conversation, Told
from pyswarm.agent_runtime.builder.plan.steps import Wish
from pyswarm.agent_runtime.image.catalogue import LocalImage
from pyswarm.agent_runtime.image.making import Hold
from pyswarm.agent_runtime.image.manifest import Descriptor, this_architecture
from pyswarm.agent_runtime.image.pull import first_of
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.codec.dockerfile.place import Place
from pyswarm.proto.codec.image_reference import parse_reference
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.v1 import runtime_pb2


class Bases:
    """With `pulls`, the registry is contacted even for images that are present locally."""

    def __init__(self, store: ImageStore, talk: Conversation, hold: Hold, *, pulls: bool) -> None:
        self._store = store
        self._talk = talk
        self._hold = hold
        self._pulls = pulls
        self.images: dict[Wish, LocalImage] = {}
        self.blobs: dict[str, Descriptor] = {}

    async def get(self, wanted: Mapping[Wish, Place]) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                for wish, place in wanted.items():
                    tasks.create_task(self._get(wish, place))
        except BaseExceptionGroup as failures:
            raise first_of(failures) from None

    async def _get(self, wish: Wish, place: Place) -> None:
        async with self._talk.step(f"[internal] load metadata for {wish.reference}") as told:
            try:
                async with self._store.making.uncollected():
                    image = await self._here(wish) or await self._pulled(wish, told)
                    self.blobs |= self._store.making.blobs_of(image)
                    await self._hold(tuple(image.config["rootfs"]["diff_ids"]))
            except SwarmError as error:
                told.failure = error.message
                raise type(error)(place.show(error.message), remedy=error.remedy) from error
        self.images[wish] = image

    async def _here(self, wish: Wish) -> LocalImage | None:
        if "/" not in wish.reference:
            return await self._store.resolve(wish.reference)  # an id, which no registry knows
        with suppress(NotFound):
            image = await self._store.resolve(self._store.making.known.pinned(wish.reference) or wish.reference)
            if not self._pulls and image.config.get("architecture") in (wish.platform.architecture, None, ""):
                return image
        return None

    async def _pulled(self, wish: Wish, told: Told) -> LocalImage:
        said: dict[str, str] = {}

        def progress(news: runtime_pb2.PullProgress) -> None:
            if said.get(news.layer) != news.status:
                said[news.layer] = news.status
                told.status(f"{news.layer}: {news.status}" if news.layer else news.status)

        login = (await self._talk.answer_to(login=parse_reference(wish.reference).registry)).login
        if wish.platform.architecture != this_architecture():
            return await self._store.fetch(wish.reference, progress, login, str(wish.platform))
        return await self._store.pull(wish.reference, progress, with_recipes=True, login=login)
