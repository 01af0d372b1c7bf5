"""The image store's requests to registries, each with the right login and through the node's mirrors.

The store (`image/store.py`) documents the errors, names pulled images, and pauses garbage collection meanwhile.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TypeVar

from pyswarm.agent_runtime.image.catalogue import Catalogue
from pyswarm.agent_runtime.image.content import ContentStore
from pyswarm.agent_runtime.image.downloads import ActiveDownloads
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.manifest import digest_of
from pyswarm.agent_runtime.image.registry import inspect
from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.agent_runtime.image.registry.logins import ANONYMOUS, Login, callers_login, node_login
from pyswarm.agent_runtime.image.registry.mirrors import Mirror, Mirrors
from pyswarm.agent_runtime.image.registry.pull import Progress, Puller, PullResult
from pyswarm.agent_runtime.image.registry.push import Pusher, PushResult, Report
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.concurrency.retry import StatusCallback
from pyswarm.common.log import get_logger
from pyswarm.common.values.image_reference import ImageReference, parse_reference
from pyswarm.proto.errors import NotFound, Reason
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)

T = TypeVar("T")


class Registries:
    def __init__(
        self,
        content: ContentStore,
        layers: LayerStore,
        catalogue: Catalogue,
        downloads: ActiveDownloads,
        settings: RegistrySettings,
    ) -> None:
        self._content = content
        self._layers = layers
        self._catalogue = catalogue
        self._web = HttpTransport(settings)
        self._logins = settings.logins
        self._mirrors = Mirrors(settings.mirrors)
        self._puller = Puller(content, layers, downloads, catalogue.is_complete, catalogue.has_recipes)
        self._remote_images = inspect.RemoteImages()

    async def pull(
        self,
        ref: ImageReference,
        progress: Progress,
        login: pb.RegistryLogin | None,
        *,
        with_recipes: bool,
        platform: str,
        on_status: StatusCallback = log.info,
    ) -> PullResult:
        pull = partial(self._puller.pull, ref=ref, progress=progress, with_recipes=with_recipes, platform=platform)
        return await self._read_remote(ref, pull, login, on_status)

    async def resolve_tag(self, ref: ImageReference, login: pb.RegistryLogin | None) -> str:
        return await self._read_remote(ref, partial(inspect.resolve_tag, ref=ref), login, is_lookup=True)

    async def describe(self, ref: ImageReference, login: pb.RegistryLogin) -> pb.RemoteImage:
        return await self._read_remote(ref, partial(self._remote_images.describe, ref=ref), login, is_lookup=True)

    async def tags(self, ref: ImageReference, login: pb.RegistryLogin) -> list[str]:
        return await self._read_remote(ref, partial(inspect.tags, ref=ref), login, is_lookup=True)

    async def check_manifest_exists(self, ref: ImageReference) -> None:
        await self._read_remote(ref, lambda registry: registry.check_manifest_exists(ref.digest), is_lookup=True)

    async def check_login(self, registry: str, login: str) -> None:
        async with Registry(ImageReference(registry, ""), self._web, login=Login(login), is_lookup=True) as client:
            await client.check_login()

    async def push(self, name: str, compression: str, report: Report, login: pb.RegistryLogin | None) -> PushResult:
        """Push the image with this name, and point the name to the manifest that the registry then has."""
        target = parse_reference(name)
        old_digest = self._catalogue.references.get(self._catalogue.pinned(name) or name)
        if old_digest is None:
            raise NotFound(
                f"no such image on this node: {target.familiar}",
                remedy=f"Tag an image with this name first: `pyswarm image tag IMAGE {target.familiar}`.",
                reason=Reason.IMAGE_NOT_FOUND,
            )

        async def connect(ref: ImageReference, *, pull_scopes: Iterable[str] = ()) -> Registry:
            # Layers may be fetched from other registries, which must not see the caller's login.
            return await self._registry(
                ref, pull_scopes=pull_scopes, login=login if ref.registry == target.registry else None, is_push=True
            )

        manifest = await Pusher(self._catalogue, self._layers, connect).push(target, old_digest, compression, report)
        digest = digest_of(manifest)
        if digest != old_digest:
            await run_to_completion(partial(self._content.put, manifest))
            self._catalogue.references.assign_names([name], digest)
        self._catalogue.references.origins.add(digest, f"{target.name}@{digest}")
        return PushResult(target.tag, digest, len(manifest), old_digest)

    async def _read_remote(
        self,
        ref: ImageReference,
        read: Callable[[Registry], Awaitable[T]],
        login: pb.RegistryLogin | None = None,
        on_status: StatusCallback = log.info,
        *,
        is_lookup: bool = False,
    ) -> T:
        """Run `read` on the mirrors of a reference's registry and on the registry itself, until it succeeds."""

        async def read_from(mirror: Mirror | None) -> T:
            if mirror is None:
                registry = await self._registry(ref, on_status, login=login, is_lookup=is_lookup)
            else:
                # The caller's login is for the registry. A mirror only gets what the node has stored for its host.
                registry = Registry(ref, self._web, login=await node_login(mirror.host, self._logins), mirror=mirror)
            async with registry:
                return await read(registry)

        return await self._mirrors.first_success(ref, read_from, is_lookup=is_lookup)

    async def _registry(
        self,
        ref: ImageReference,
        on_status: StatusCallback = log.info,
        *,
        pull_scopes: Iterable[str] = (),
        login: pb.RegistryLogin | None = None,
        is_push: bool = False,
        is_lookup: bool = False,
    ) -> Registry:
        credentials = callers_login(login)
        if credentials == ANONYMOUS:
            credentials = await node_login(ref.registry, self._logins)
        return Registry(
            ref,
            self._web,
            login=credentials,
            on_status=on_status,
            pull_scopes=tuple(pull_scopes),
            is_push=is_push,
            is_lookup=is_lookup,
        )
