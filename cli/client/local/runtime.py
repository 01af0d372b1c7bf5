"""Client for this node's images and volumes, over the runtime's unix socket.

It does not import the object model, which `ps` and `images` do not need.
"""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, BinaryIO, cast

from msgspec.structs import asdict

from pyswarm.cli.client.local.local_only import reaches_node, require_local_node, require_own_runtime
from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.worker import have_served
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import open_local_channel
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.images.local_images import StoredImage, listed_names
from pyswarm.cli.view.volumes.local_volumes import StoredVolume, stored_volume
from pyswarm.common.docker_api import image_list
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Reason,
    SwarmError,
    Unavailable,
)
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.v1 import runtime_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.model.spec import VolumeSpec
    from pyswarm.proto.v1 import runtime_pb2_grpc

CALL_TIMEOUT_SECONDS = 30.0
_VERSION_TIMEOUT_SECONDS = 3.0
CHUNK_BYTES = 1 << 20


class RuntimeClient:
    def __init__(self, channel: Any) -> None:
        self._stub: runtime_pb2_grpc.RuntimeAsyncStub = service_stub(channel, pb, "Runtime")

    async def kernel_lacks(self) -> Sequence[str]:
        return (await self._stub.GetVersion(pb.GetVersionRequest(), timeout=CALL_TIMEOUT_SECONDS)).lacks

    async def images(self) -> list[StoredImage]:
        response = await self._stub.ListImages(pb.ListImagesRequest(), timeout=CALL_TIMEOUT_SECONDS)
        return [_image(message) for message in response.images]

    async def image_details(self) -> list[pb.Image]:
        """Return the images with their labels and layers, as filters need them."""
        request = pb.ListImagesRequest(with_details=True)
        return list((await self._stub.ListImages(request, timeout=CALL_TIMEOUT_SECONDS)).images)

    async def matching_images(self, filters: Filters, *, now: float) -> list[StoredImage]:
        """Return the matching images, each with only its matching names. Raises InvalidArgument, NotFound."""
        images = await self.image_details()
        for image, names in zip(images, listed_names(images), strict=True):
            image.references[:] = names
        return [_image(image) for image in image_list.filter_images(images, filters, now)]

    async def image_config(self, image_id: str) -> dict[str, Any]:
        """Return the config that an image was pushed with."""
        request = pb.GetImageConfigRequest(reference=image_id)
        response = await self._stub.GetImageConfig(request, timeout=CALL_TIMEOUT_SECONDS)
        return cast("dict[str, Any]", json.loads(response.json))

    async def history(self, reference: str) -> tuple[dict[str, Any], list[int]]:
        """Return an image's config and the unpacked size of each layer."""
        request = pb.GetImageConfigRequest(reference=reference, with_layer_sizes=True)
        response = await self._stub.GetImageConfig(request, timeout=CALL_TIMEOUT_SECONDS)
        return json.loads(response.json), list(response.layer_sizes)

    async def save(self, references: Sequence[str]) -> AsyncIterator[bytes]:
        """Yield an archive of images. There is no deadline: the reader sets the pace."""
        async for chunk in self._stub.SaveImages(pb.SaveImagesRequest(references=references)):
            yield chunk.data

    def pull(self, reference: str, *, platform: str = "") -> AsyncIterator[pb.PullProgress]:
        """Yield progress until the image is pulled. There is no deadline."""
        request = pb.PullImageRequest(reference=reference, with_recipes=True, platform=platform)
        return aiter(self._stub.PullImage(request))

    def push(self, reference: str, *, all_tags: bool, compression: str) -> AsyncIterator[pb.PushProgress]:
        """Yield progress until the image is pushed, then the digest of each tag in the registry."""
        request = pb.PushImageRequest(reference=reference, all_tags=all_tags, compression=compression)
        return aiter(self._stub.PushImage(request))

    async def digest_of(self, reference: str, *, timeout_seconds: float, login: Login = ANONYMOUS) -> str:
        """Resolve a reference to its current digest in the registry. An empty login uses the node's own."""
        request = pb.ResolveImageRequest(reference=reference, login=pb.RegistryLogin(**asdict(login)))
        response = await self._stub.ResolveImage(request, timeout=timeout_seconds)
        return response.digest

    async def remote_tags(self, reference: str) -> Sequence[str]:
        """Return a repository's tags in its registry."""
        return (await self._stub.ListRemoteTags(pb.ResolveImageRequest(reference=reference))).tags

    async def check_login(self, registry: str, login: str) -> None:
        """Raise PermissionDenied if the registry rejects `login`, which is `user:password` in base64."""
        await self._stub.CheckLogin(pb.CheckLoginRequest(registry=registry, login=login), timeout=CALL_TIMEOUT_SECONDS)

    async def load(self, archive: BinaryIO) -> tuple[list[StoredImage], dict[str, str]]:
        """Return the loaded images, and a map from image id to tag for the images that have a tag but no repository."""

        async def chunks() -> AsyncIterator[pb.LoadImageChunk]:
            while data := archive.read(CHUNK_BYTES):
                yield pb.LoadImageChunk(data=data)

        response = await self._stub.LoadImage(chunks())
        return [_image(message) for message in response.images], dict(response.lone_tags)

    async def tag(self, source: str, target: str) -> None:
        await self._stub.TagImage(pb.TagImageRequest(source=source, target=target), timeout=CALL_TIMEOUT_SECONDS)

    async def disk_usage(self) -> pb.DiskUsage:
        """Return disk usage. This walks every file, so there is no deadline."""
        return await self._stub.GetDiskUsage(pb.GetDiskUsageRequest(with_leaving=True))

    async def remove(self, reference: str, *, force: bool) -> tuple[list[str], list[str]]:
        """Remove a name, and the image if it was the last name; return (names untagged, digests deleted)."""
        response = await self.remove_and_measure(reference, force=force)
        return list(response.untagged), list(response.deleted)

    async def remove_and_measure(self, reference: str, *, force: bool) -> pb.RemoveImageResponse:
        """Like `remove`, but the result also has the bytes that were freed."""
        return await self.send_removal(pb.RemoveImageRequest(reference=reference, force=force))

    async def send_removal(self, request: pb.RemoveImageRequest) -> pb.RemoveImageResponse:
        return await self._stub.RemoveImage(request, timeout=CALL_TIMEOUT_SECONDS)

    async def collect_garbage(self) -> pb.CollectGarbageResponse:
        """Remove what can be built or fetched again. This deletes many files, so there is no deadline."""
        return await self._stub.CollectGarbage(pb.CollectGarbageRequest())

    async def volumes(self, filters: Filters | None = None) -> list[StoredVolume]:
        from pyswarm.common.docker_api.volume_json import filter_volumes

        return [stored_volume(message) for message in filter_volumes(await self.volume_details(), filters or Filters())]

    async def volume_details(self) -> list[pb.Volume]:
        return list((await self._stub.ListVolumes(pb.ListVolumesRequest(), timeout=CALL_TIMEOUT_SECONDS)).volumes)

    async def add_event(self, event: pb.ContainerEvent) -> None:
        await self._stub.TellEvent(event, timeout=CALL_TIMEOUT_SECONDS)

    async def create_volume(self, name: str, volume: "VolumeSpec") -> None:
        request = pb.CreateVolumeRequest(name=name, labels=volume.labels, driver=volume.driver, options=volume.options)
        await self._stub.CreateVolume(request, timeout=CALL_TIMEOUT_SECONDS)

    async def remove_volume(self, name: str) -> None:
        """Return once the volume's files are deleted; there is no deadline."""
        await self._stub.RemoveVolume(pb.RemoveVolumeRequest(name=name))


@asynccontextmanager
async def connect_runtime(settings: Settings, *, starts: bool = False) -> AsyncIterator[RuntimeClient]:
    """Yield a client of this node's runtime. Raises Unavailable when it is not up; see `runtime_channel`."""
    async with runtime_channel(settings, starts=starts) as channel:
        yield RuntimeClient(channel)


@asynccontextmanager
async def runtime_channel(settings: Settings, *, starts: bool = False) -> AsyncIterator[Any]:
    """Yield a channel to this node's runtime. Raises Unavailable if it is down, FailedPrecondition with --host.

    Commands that add something to the node pass `starts` to start pyswarmd if needed; read-only commands do not.
    """
    require_local_node(settings)
    socket = settings.paths.runtime_socket
    if starts:
        await have_served(settings, socket)
    if not is_served(socket):
        from pyswarm.cli.contexts.labs import lab_advice

        require_own_runtime(settings)
        raise Unavailable(
            "this node's runtime is not running",
            remedy=lab_advice(settings.paths)
            or "Check the daemons with `pyswarm info`. `systemctl start pyswarmd` starts it.",
        )
    async with open_local_channel(socket) as channel:
        try:
            yield channel
        except PermissionDenied as error:
            if error.reason == Reason.UNKNOWN_METHOD:
                raise FailedPrecondition(
                    "this node's runtime is an older version that does not support this operation",
                    remedy="Run `systemctl restart pyswarmd` to start the new version; containers keep running.",
                ) from error
            raise


async def runtime_version(settings: Settings) -> str:
    """Return the version of this node's runtime, or "" if it does not respond."""
    try:
        async with runtime_channel(settings) as channel:
            stub: runtime_pb2_grpc.RuntimeAsyncStub = service_stub(channel, pb, "Runtime")
            return (await stub.GetVersion(pb.GetVersionRequest(), timeout=_VERSION_TIMEOUT_SECONDS)).version
    except SwarmError:
        return ""


async def report_event(settings: Settings, event: pb.ContainerEvent) -> None:
    """Record an event on this node, if its runtime is up."""
    if reaches_node(settings):
        with suppress(Unavailable):
            async with connect_runtime(settings) as runtime:
                await runtime.add_event(event)


def find_image(images: Sequence[pb.Image], name: str) -> pb.Image:
    """Return the image with this name, id or unique id prefix. Raises NotFound, InvalidArgument."""
    matches = image_list.images_matching(name, images)
    if len(matches) > 1:
        raise InvalidArgument(
            f"ambiguous ID prefix {name}: it matches {len(matches)} images", remedy="Use a longer prefix."
        )
    if not matches:
        parse_reference(name)  # explains a malformed name
        raise NotFound(f"no such image: {name}", remedy="Run `pyswarm image ls` to list this node's images.")
    return matches[0]


def _image(message: pb.Image) -> StoredImage:
    platform = message.platform
    return StoredImage(
        message.id,
        message.digest,
        tuple(message.references),
        message.size_bytes,
        message.created_at,
        platform.architecture,
        platform.os,
    )
