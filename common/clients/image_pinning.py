"""Pin a service's images to digests when the service is created or updated. Shared by the CLI and the engine.

All replicas then run the same image, whenever and wherever they start, and deploying again after the tag has moved
triggers an update. This node's runtime queries the registry, because it knows how to reach it. If that fails, the user
gets a warning and the command continues. Cluster images take precedence over the registry's, and an image that only
this node has becomes a cluster image (image_offers.py). The images' platforms are recorded with their digests, by the
rules of common/rules/node_support/platforms.py.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from pyswarm.common.clients.image_offers import ImageOffers, ResolvedImage
from pyswarm.common.clients.stored_logins import StoredLogins
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.printable import escape_message
from pyswarm.common.rules.node_support.platforms import (
    Platforms,
    common_platforms,
    parse_platforms,
    reusable_platforms,
    with_platforms,
    without_stale_platforms,
)
from pyswarm.common.values.image_reference import is_pinned_from, parse_reference, pinned, without_digest
from pyswarm.proto.errors import NotFound, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.model.resources import LINUX
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, container_images_of, image_of_mount
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2, runtime_pb2_grpc

T = TypeVar("T")

RESOLVE_TIMEOUT_SECONDS = 10.0
"""Short, because the user is waiting. Nodes use a longer timeout when they pull."""

ALWAYS: Final = "always"
CHANGED: Final = "changed"
NEVER: Final = "never"
RELOADED: Final = "reloaded"
"""For `service update --force`, which users run to roll out an image that was reloaded or rebuilt under its tag."""
LOCAL: Final = "local"
"""Pin only images that the cluster or this node has: Docker's clients query registries themselves, if at all."""


class PinnedSpecs(NamedTuple):
    """`notes` tell the user where an image was found, and `warnings` which images could not be resolved.

    `resolved` has the result for each tag that was looked up.
    """

    specs: tuple[ServiceSpec, ...]
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    resolved: Mapping[str, ResolvedImage] = MappingProxyType({})


class ImagePinner:
    """`open_runtime` yields a channel to this node's runtime, and `manager` is a channel to a manager.

    For a client that is not on a node, `open_runtime` yields None, and the leader queries the registries.
    With `queries_on_leader` it does so in any case, and the runtime only offers its own images.
    Credentials are tried in this order: `logins` (keyed by registry), this node's logins, and the managers' logins.
    """

    def __init__(
        self,
        *,
        open_runtime: Callable[[], AbstractAsyncContextManager[Any]],
        manager: Any,
        node_id: Callable[[], str],
        logins: Mapping[str, runtime_pb2.RegistryLogin],
        queries_on_leader: bool = False,
    ) -> None:
        self._queries_on_leader = queries_on_leader
        self._open_runtime = open_runtime
        self._manager = manager
        self._node_id = node_id
        self._logins = logins

    async def pin(
        self,
        specs: Sequence[ServiceSpec],
        *,
        deployed: Sequence[ServiceSpec],
        when: str,
        dry_run: bool = False,
        adds_platforms: bool = True,
    ) -> PinnedSpecs:
        """Return the specs with images pinned by digest, and with their platforms. `deployed` are the current specs.

        An image that is not resolved, or cannot be, keeps its digest if the service already has the same tag.
        Without `adds_platforms`, a service that has no platforms gets them only with a new image.

        Raises InvalidReference, and InvalidArgument if a service's images have no platform in common.
        """
        images, previous = images_by_container(specs), images_by_container(deployed)
        if when == RELOADED:
            previous = images
            tags = {name: tag for name, image in images.items() if (tag := await self._reloadable_tag(image))}
        else:
            tags = {name: image for name, image in images.items() if not parse_reference(image).digest}
        if when == LOCAL:
            tags = {name: tag for name, tag in tags.items() if await self._lookup(tag) != (None, None)}
        current = {name: old for name, tag in tags.items() if (old := previous.get(name)) and is_pinned_from(old, tag)}
        services: dict[str, list[str]] = {}
        for name, tag in tags.items():
            if when != NEVER and not (when == CHANGED and name in current):
                services.setdefault(tag, []).append(name.partition(" ")[0].partition("/")[0])
        resolved = await self._resolve_all(dict(sorted(services.items())), dry_run=dry_run) if services else {}
        pinned_specs = _with_digests(specs, tags, current, resolved)
        by_name, resolve_missing = {spec.name: spec for spec in deployed}, adds_platforms and when == ALWAYS
        return await self._with_platforms(pinned_specs, by_name, resolved, when=when, resolve_missing=resolve_missing)

    async def _with_platforms(
        self,
        result: PinnedSpecs,
        deployed: Mapping[str, ServiceSpec],
        resolved: Mapping[str, ResolvedImage],
        *,
        when: str,
        resolve_missing: bool,
    ) -> PinnedSpecs:
        retained = {
            spec.name: reusable_platforms(spec, deployed.get(spec.name), resolve_missing=resolve_missing)
            for spec in result.specs
        }
        by_image = {
            item.image: _linux_platforms(item.architecture)
            for item in resolved.values()
            if isinstance(item.image, str) and item.architecture is not None
        }
        # A registry that has just failed is not asked again.
        failed = {tag for tag, item in resolved.items() if not isinstance(item.image, str)}
        services: dict[str, list[str]] = {}
        for spec in result.specs:
            for image in (
                container_images_of(spec.task_template) if retained[spec.name] is None and when != NEVER else ()
            ):
                if "@" in image and image not in by_image and without_digest(image) not in failed:
                    services.setdefault(image, []).append(spec.name)
        warnings, use_registry = list(result.warnings), when in (ALWAYS, CHANGED)
        lookups = (self._platforms(image, names, use_registry=use_registry) for image, names in services.items())
        for (image, names), platforms in zip(services.items(), await asyncio.gather(*lookups), strict=True):
            if not isinstance(platforms, SwarmError):
                by_image[image] = platforms
            else:
                warnings.append(
                    f"failed to look up the platforms of {without_digest(image)}, so {', '.join(names)} may be placed "
                    f"on nodes that cannot run it: {escape_message(platforms.message)}"
                )
        specs = []
        for spec in result.specs:
            if (recorded := retained[spec.name]) is None:
                recorded = common_platforms(spec, by_image)
            if when != LOCAL or recorded:
                spec = with_platforms(spec, recorded)
            elif spec.name in deployed:  # Docker's client has looked them up, or has copied the old ones
                spec = without_stale_platforms(spec, deployed[spec.name])
            specs.append(spec)
        return PinnedSpecs(tuple(specs), result.notes, tuple(warnings), resolved)

    async def _platforms(self, image: str, services: Sequence[str], *, use_registry: bool) -> Platforms | SwarmError:
        """Return the platforms of a reference with a digest."""
        registry, leader = parse_reference(image).registry, StoredLogins(self._manager)
        if (architecture := await self._offers(None).stored_architecture(image)) is not None:
            return _linux_platforms(architecture)
        if not use_registry:
            return ()
        try:
            async with self._open_runtime() as runtime, time_limit(RESOLVE_TIMEOUT_SECONDS):
                if runtime is None or self._queries_on_leader:
                    remote = await leader.describe_on_leader(image, self._logins.get(registry), services=services)
                else:
                    describe = runtime_pb2_grpc.RuntimeStub(runtime).DescribeRemoteImage
                    remote = await leader.describe(image, partial(self._query, describe, image), services=services)
        except TimeoutError:
            return _no_response(registry)
        except SwarmError as error:
            return error
        return parse_platforms(remote.platforms)

    async def _query(self, method: Callable[..., Awaitable[T]], reference: str) -> T:
        """Have the runtime query a registry: with the caller's login, and then with the node's own."""
        login, timeout = self._logins.get(parse_reference(reference).registry), 2 * RESOLVE_TIMEOUT_SECONDS
        if login is not None and login.ByteSize():
            with suppress(NotFound, PermissionDenied):
                return await method(runtime_pb2.ResolveImageRequest(reference=reference, login=login), timeout=timeout)
        return await method(runtime_pb2.ResolveImageRequest(reference=reference), timeout=timeout)

    async def _reloadable_tag(self, image: str) -> str:
        """Return the tag if `image` is the cluster's current image and this node has a local image with that tag.

        Otherwise return "", so that a forced update queries no registry and a rollback stays in effect.
        """
        tag = without_digest(image)
        if tag == image:
            return ""
        cluster_image, offer = await self._lookup(tag)
        return tag if cluster_image is not None and offer is not None and cluster_image.reference == image else ""

    async def _lookup(self, tag: str) -> tuple[Any, Any]:
        with suppress(Unavailable):  # a machine without a runtime has no images of its own
            async with self._open_runtime() as runtime:
                return await self._offers(runtime).lookup(tag)
        return None, None

    async def _resolve_all(self, services: Mapping[str, Sequence[str]], *, dry_run: bool) -> dict[str, ResolvedImage]:
        """Resolve each tag; `services` has the names of the services that use it."""
        try:
            async with self._open_runtime() as runtime:
                offers = self._offers(runtime)

                async def resolve(tag: str) -> ResolvedImage:
                    query_registry = partial(
                        self._resolve_in_registry, runtime, tag, list(dict.fromkeys(services[tag]))
                    )
                    return await offers.resolve(tag, await offers.lookup(tag), query_registry, dry_run=dry_run)

                return dict(zip(services, await asyncio.gather(*map(resolve, services)), strict=True))
        except SwarmError as error:
            return dict.fromkeys(services, ResolvedImage(error))

    async def _resolve_in_registry(self, runtime: Any, tag: str, services: Sequence[str]) -> str | SwarmError:
        registry, leader = parse_reference(tag).registry, StoredLogins(self._manager)

        async def resolve_locally() -> str:
            stub: runtime_pb2_grpc.RuntimeAsyncStub = runtime_pb2_grpc.RuntimeStub(runtime)
            return (await self._query(stub.ResolveImage, tag)).digest

        try:
            # This timeout expires first, so that the error blames the registry and not the runtime that waits for it.
            async with time_limit(RESOLVE_TIMEOUT_SECONDS):
                if runtime is None or self._queries_on_leader:
                    digest = await leader.resolve_on_leader(tag, self._logins.get(registry), services=services)
                else:
                    digest = await leader.resolve_digest(tag, resolve_locally, services=services)
        except TimeoutError:
            return _no_response(registry)
        except SwarmError as error:
            return error
        return pinned(tag, digest)

    def _offers(self, runtime: Any) -> ImageOffers:
        return ImageOffers(runtime=runtime, manager=self._manager, node_id=self._node_id())


def images_by_container(specs: Iterable[ServiceSpec]) -> dict[str, str]:
    """Return the images by SERVICE for main containers, and by SERVICE/CONTAINER for companions.

    The images of their mounts have keys such as `SERVICE (mount at /app)`.
    """
    images = {}
    for spec in specs:
        containers = {spec.name: spec.task_template.container_spec}
        containers |= {f"{spec.name}/{item.name}": item.container_spec for item in spec.task_template.companions}
        for key, container in containers.items():
            images[key] = container.image
            images |= {_mount_key(key, mount): image for mount in container.mounts if (image := image_of_mount(mount))}
    return images


def _mount_key(container_key: str, mount: Mount) -> str:
    return f"{container_key} (mount at {mount.target})"


def _no_response(registry: str) -> Unavailable:
    return Unavailable(f"registry {registry} did not respond within {RESOLVE_TIMEOUT_SECONDS:g} s")


def _linux_platforms(architecture: str) -> Platforms:
    """Return a cluster image's platform. It is always Linux, because only Linux nodes push images to the cluster."""
    return parse_platforms([f"{LINUX}/{architecture}"])


def _with_digests(
    specs: Sequence[ServiceSpec],
    tags: Mapping[str, str],
    current_pins: Mapping[str, str],
    resolved: Mapping[str, ResolvedImage],
) -> PinnedSpecs:
    """Apply the digests. `resolved` is keyed by tag, and the other mappings as in `images_by_container`."""
    images, warnings = dict(current_pins), []
    for name, tag in tags.items():
        result = resolved[tag].image if tag in resolved else None
        if isinstance(result, str):
            images[name] = result
        elif result is not None:
            effect = "keeps its current image" if name in images else "may run different images on different nodes"
            reason = escape_message(result.message)
            warnings.append(f"failed to resolve {tag} to a digest, so {name} {effect}: {reason}")
    return PinnedSpecs(
        tuple(_with_images(spec, images) for spec in specs),
        tuple(result.note for result in resolved.values() if result.note),
        tuple(warnings),
    )


def _with_mount_image(mount: Mount, image: str) -> Mount:
    if not image:
        return mount
    return replace(mount, source=image) if mount.type is MountType.IMAGE else replace(mount, seed_image=image)


def _with_images(spec: ServiceSpec, images: Mapping[str, str]) -> ServiceSpec:
    def with_image(container: ContainerSpec, key: str) -> ContainerSpec:
        mounts = tuple(_with_mount_image(mount, images.get(_mount_key(key, mount), "")) for mount in container.mounts)
        return replace(container, image=images.get(key, container.image), mounts=mounts)

    template = spec.task_template
    companions = tuple(
        replace(item, container_spec=with_image(item.container_spec, f"{spec.name}/{item.name}"))
        for item in template.companions
    )
    main = with_image(template.container_spec, spec.name)
    return replace(spec, task_template=replace(template, container_spec=main, companions=companions))
