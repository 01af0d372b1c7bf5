"""The image store interface that containers depend on. `image/store.py` implements it; tests have fakes."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from pyswarm.proto.v1 import runtime_pb2 as pb


class LocalImage(Protocol):
    """An image whose layers are unpacked on this node."""

    @property
    def id(self) -> str: ...

    @property
    def config(self) -> Mapping[str, Any]:
        """The OCI image config, with its `config` object."""

    @property
    def layers(self) -> tuple[Path, ...]:
        """Unpacked directories, lowest first."""


class ImageStore(Protocol):
    async def resolve(self, reference_or_id: str) -> LocalImage:
        """Raises NotFound when the image is not on this node."""

    async def pull(
        self,
        reference: str,
        progress: Callable[[pb.PullProgress], None],
        *,
        with_recipes: bool = False,
        login: pb.RegistryLogin | None = None,
        platform: str = "",
    ) -> LocalImage: ...

    async def resolve_digest(self, reference: str, login: pb.RegistryLogin | None = None) -> str:
        """Return the digest that a reference currently resolves to in its registry."""

    async def describe_remote(self, reference: str, login: pb.RegistryLogin) -> pb.RemoteImage: ...

    async def remote_tags(self, reference: str, login: pb.RegistryLogin) -> list[str]: ...

    async def detailed(self, reference: str, *, with_sizes: bool) -> list[pb.Image]:
        """Return the details of the image `reference`, or of every image if it is empty."""

    async def check_login(self, registry: str, login: str) -> None:
        """Raise PermissionDenied if the registry rejects the credentials."""

    async def load(self, chunks: AsyncIterator[bytes]) -> list[Any]: ...

    async def layer_sizes(self, reference_or_id: str) -> list[int]:
        """Return the total file size of each layer of an image."""

    def save(self, references: Sequence[str]) -> AsyncGenerator[bytes]:
        """Yield an archive of images."""

    async def push(
        self,
        reference: str,
        report: Callable[[pb.PushProgress], None],
        *,
        all_tags: bool = False,
        compression: str = "",
        login: pb.RegistryLogin | None = None,
    ) -> Sequence[Any]:
        """Push an image to its registry. Return the digest of each pushed tag."""

    async def tag(self, source: str, target: str) -> None:
        """Add a tag to an image."""

    async def images(self) -> list[pb.Image]: ...

    def protect_layers(self, in_use: Callable[[], Iterable[str]], /) -> None:
        """Never delete the layer directories that `in_use` returns, even if their images are removed."""

    async def remove(
        self, reference: str, *, force: bool, in_use: Callable[[str], bool]
    ) -> tuple[list[str], list[str]]: ...
