"""A project in a real folder, and the mounts and images that `up` plans for it."""

import json
import stat
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from pyswarm.cli.library.projects.building.build_inputs import read_inputs, read_recipe
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.cli.library.projects.mounts import DeployedMounts, inspect_sources, plan_mounts
from pyswarm.cli.library.projects.pipeline import with_volume_images
from pyswarm.common.specs.storage.folder_manifest import AUTHOR_LABEL, MANIFEST_NAME, FileVersion, decode_manifest
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import MountType


class Planned:
    def __init__(self, folder: Path, deployed: DeployedMounts, *, start_empty: bool) -> None:
        project = load_project(ProjectOptions(files=(str(folder / "compose.yaml"),)))
        self.plan = plan_mounts(project, inspect_sources(project, deployed), deployed, start_empty=start_empty)
        stack = parse_project(self.plan.project)
        self.stack = replace(stack, services=with_volume_images(stack.services, self.plan))
        self.mounts = {
            f"{spec.name.removeprefix('shop_')}:{mount.target}": mount
            for spec in self.stack.services
            for mount in mounts_of(spec.task_template)
        }
        self.kinds = [row.kind for row in self.plan.rows]

    def running(self) -> DeployedMounts:
        mounts = tuple(mount for mount in self.mounts.values() if mount.type is MountType.VOLUME and mount.source)
        mergeable = frozenset(mount.source for mount in mounts if mount.volume and AUTHOR_LABEL in mount.volume.labels)
        return DeployedMounts(frozenset(mount.source for mount in mounts), mounts, mergeable)

    def after_down(self) -> DeployedMounts:
        merged = {key: frozenset({merge.image}) for key, merge in self.plan.merges.items()}
        return replace(self.running(), mounts=(), merged=merged)

    def build(self, key: str) -> ImageBuild:
        """Return the image that a mount shows or merges, or else its seed."""
        mount = self.mounts[key]
        return self._build(mount.source if mount.type is MountType.IMAGE else mount.merge_image or mount.seed_image)

    def digest(self, key: str) -> str:
        return read_inputs(read_recipe(self.build(key)), {}).digest

    def manifest(self, key: str) -> dict[str, FileVersion]:
        files = decode_manifest(read_inputs(read_recipe(self.build(key)), {}).manifest).files
        return {path.decode(): version for path, version in files.items()}

    def sent(self, key: str) -> set[str]:
        """Return the files in the image that a mount shows or merges."""
        mount = self.mounts[key]
        return _files_in(self.build(key)) if mount.merge_image or mount.type is MountType.IMAGE else set()

    def seeded(self, key: str) -> set[str]:
        return _files_in(self._build(image)) if (image := self.mounts[key].seed_image) else set()

    def _build(self, name: str) -> ImageBuild:
        return next(build for build in self.plan.builds if build.name == name)


def _files_in(build: ImageBuild) -> set[str]:
    recipe = read_recipe(build)
    entries = read_inputs(recipe, {}).directories[""].listing(recipe.patterns[""]) if "" in recipe.patterns else []
    return {entry.path.decode() for entry in entries if not stat.S_ISDIR(entry.mode)} - {MANIFEST_NAME}


class Folder:
    def __init__(self, path: Path) -> None:
        self.path = path
        path.mkdir()

    def write(self, files: Mapping[str, str]) -> None:
        """A name that ends with a slash is an empty directory."""
        for name, text in files.items():
            (self.path / name if name.endswith("/") else (self.path / name).parent).mkdir(parents=True, exist_ok=True)
            if not name.endswith("/"):
                (self.path / name).write_text(text)

    def track(self, files: Mapping[str, str]) -> None:
        self.write(files)
        for arguments in (["init", "-q"], ["add", "-f", *files]):
            subprocess.run(["git", *arguments], cwd=self.path, check=True)

    def plan(
        self,
        deployed: DeployedMounts | None = None,
        *,
        start_empty: bool = False,
        top: Mapping[str, Any] | None = None,
        **services: list[Any] | dict[str, Any],
    ) -> Planned:
        """Each service is its list of mounts, or its keys. Without services, the file is left as it is."""
        if services:
            entries = {
                name: {"image": "registry.test/app", **({"volumes": keys} if isinstance(keys, list) else keys)}
                for name, keys in services.items()
            }
            self.write({"compose.yaml": json.dumps({"services": entries, **(top or {})})})
        return Planned(self.path, deployed or DeployedMounts(), start_empty=start_empty)
