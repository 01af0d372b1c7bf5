"""The runtime daemon with one image, `rootfs`, made of a directory: `python runtime_process.py ROOT LAYER`."""

import os
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

from lib.runtime import kill_at_step

from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.kernel import process
from pyswarm.agent_runtime.main import run, serve
from pyswarm.common.node.settings_file import load_startup_settings
from pyswarm.proto.errors import NotFound
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb

OLD_KERNEL = "OLD_KERNEL"
"""Set in the environment: learn how processes ended as on Debian 12's kernel."""


@dataclass(frozen=True)
class DirectoryImage:
    layers: tuple[Path, ...]
    id: str = "sha256:" + "0" * 64
    config: dict[str, Any] = field(default_factory=lambda: {"config": {"Env": ["FROM_IMAGE=yes"], "Cmd": ["sh"]}})


class DirectoryImages(ImageStore):
    """An image store that holds one unpacked directory under the name `rootfs`, and again as `database`, whose config
    declares volumes. The name `layers:A:B` is an image of the directories A and B."""

    def __init__(self, directory: Path, layer: Path) -> None:
        super().__init__(directory)
        self._image = DirectoryImage((layer,))
        declares = {"config": {"Volumes": {"/data": {}, "/etc": {}}}}
        self._database = DirectoryImage((layer,), "sha256:" + "1" * 64, declares)

    async def resolve(self, reference_or_id: str) -> DirectoryImage:
        if reference_or_id.startswith("layers:"):
            return DirectoryImage(tuple(map(Path, reference_or_id.split(":")[1:])), "sha256:" + "2" * 64)
        if reference_or_id in ("database", self._database.id):
            return self._database
        if reference_or_id not in ("rootfs", self._image.id):
            raise NotFound(f"no such image: {reference_or_id}", remedy="Pull it first.")
        return self._image

    async def pull(self, reference: str, progress: Callable[[pb.PullProgress], None], **_: object) -> DirectoryImage:
        progress(pb.PullProgress(status="already here"))
        return await self.resolve(reference)

    async def check_login(self, registry: str, login: str) -> None:
        raise NotFound(f"there is no registry {registry}")

    async def load(self, chunks: AsyncIterator[bytes]) -> list[Any]:
        return [self._image async for _ in chunks][:1]

    async def images(self) -> list[pb.Image]:
        return [pb.Image(id=self._image.id, references=["rootfs"])]

    async def detailed(self, wanted: str, *, with_sizes: bool) -> list[pb.Image]:
        return await self.images()

    async def remove(
        self, reference: str, *, force: bool, in_use: Callable[[str], bool]
    ) -> tuple[list[str], list[str]]:
        return ([], []) if in_use(self._image.id) else ([reference], [self._image.id])


if __name__ == "__main__":
    if kill_at_step.VARIABLE in os.environ:
        kill_at_step.load_runtime_modules()
    kill_at_step.install()
    if OLD_KERNEL in os.environ:
        process.kernel_version = lambda: (6, 1)
    paths = NodePaths(Path(sys.argv[1]))
    settings = load_startup_settings(paths, component="runtime")
    run(serve(paths, settings, lambda: DirectoryImages(paths.runtime, Path(sys.argv[2]))))
