"""Plan what fills each volume of a local path: a seed when it is new, and a merge at each deploy (no I/O).

`volume_contents.py` describes their images, and `plan.py` writes the mounts.
"""

from typing import NamedTuple

from pyswarm.cli.compose.document import FilePosition
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts
from pyswarm.cli.library.projects.mounts.contents import Sources, is_content
from pyswarm.cli.library.projects.mounts.file_images import describe_ignored, env_files_in
from pyswarm.cli.library.projects.mounts.layout import DataVolume, Layout, override_remedy
from pyswarm.cli.library.projects.mounts.model import Merge, MountKind, Upload
from pyswarm.cli.library.projects.mounts.paths import display_path
from pyswarm.cli.library.projects.mounts.volume_contents import VolumeContents
from pyswarm.common.specs.storage.folder_manifest import AUTHOR_LABEL, SOLE_USER_LABEL
from pyswarm.common.specs.storage.image_mounts import OWNER_CONTAINER, OWNER_LABEL, SEED_DIGEST_LABEL
from pyswarm.proto.model.spec import Mount

_EXISTS = "exists, local files are not copied"
_STARTS_EMPTY = "starts empty"
_COPIED_ONCE = "local files are copied once"
_UNANSWERED = (
    "is left as it is in its volume, whose node did not answer whether it may be merged. If the node was down or busy, "
    "run the command again to deploy your edits."
)


class FirstContent(NamedTuple):
    """A data volume's seed image, or "" if it has none, and what the plan says about its content."""

    seed_image: str
    description: str


class DataVolumePlanner:
    """Adds to the project's `builds` and `warnings`, and collects the `uploads` and `merges` of its plan."""

    def __init__(
        self,
        layout: Layout,
        sources: Sources,
        contents: VolumeContents,
        deployed: DeployedMounts,
        *,
        builds: dict[str, ImageBuild],
        warnings: Warnings,
    ) -> None:
        self._layout = layout
        self._sources = sources
        self._contents = contents
        self._deployed = deployed
        self._deployed_mounts: dict[str, list[Mount]] = {}
        for mount in deployed.mounts:
            self._deployed_mounts.setdefault(mount.source, []).append(mount)
        self._builds = builds
        self._warnings = warnings
        self.uploads: list[Upload] = []
        self.merges: dict[tuple[str, str], Merge] = {}

    def plan_first_content(self, volume: DataVolume, at: FilePosition, *, start_empty: bool) -> FirstContent:
        """Call this once for each volume. Raises InvalidStackFile."""
        if volume.name not in self._deployed.volumes:
            return self._plan_seed(volume, at, start_empty=start_empty)

        deployed_mount = self._deployed_mount(volume)
        self._warn_of_undeployed_edits(volume, deployed_mount, at)
        # A volume is listed as soon as its first task is assigned, and that task may still need the seed.
        return FirstContent(deployed_mount.seed_image if deployed_mount else "", _EXISTS)

    def plan_merge(self, path: str, volume: DataVolume, subpath: str, at: FilePosition) -> bool:
        """Add the image with a path's files. Return False if the path needs none. Raises InvalidStackFile."""
        key = (volume.name, subpath)
        deployed_mounts = [mount for mount in self._deployed_mounts.get(volume.name, ()) if mount.subpath == subpath]
        was_merged = key in self._deployed.merged or any(mount.merge_image for mount in deployed_mounts)
        was_private = any(mount.merge_path for mount in deployed_mounts)

        build = self._contents.merge_image(path, at, was_merged=was_merged, was_private=was_private)
        if build is None:
            return False
        self._builds[build.name] = build
        self.merges[key] = Merge(display_path(path), build.name)
        return True

    def merge_reason(self, path: str, first_content: FirstContent) -> str:
        reason = "your edits are merged, and what programs write stays"
        if first_content.description == _COPIED_ONCE:
            reason += "; local data is copied once"

        division = self._contents.division(path)
        omitted = sorted(entry.path for entry in division.omitted if is_content(entry))
        return reason + describe_ignored(env_files=env_files_in(division.sent), omitted=omitted)

    def labels_of(self, volume: DataVolume) -> dict[str, str | bool]:
        deployed_mount = self._deployed_mount(volume)
        labels: dict[str, str | bool] = {OWNER_LABEL: OWNER_CONTAINER}
        if not volume.is_mergeable:
            labels[SEED_DIGEST_LABEL] = self._seed_digest(volume, deployed_mount)
            return labels

        # The first deploy's author stays, so that a deploy from another checkout restarts nothing.
        deployed_labels = deployed_mount.volume.labels if deployed_mount and deployed_mount.volume else {}
        labels[AUTHOR_LABEL] = deployed_labels.get(AUTHOR_LABEL) or ":".join(map(str, self._sources.author))
        writers = {(container.image, container.user) for container in self._layout.writers[volume]}
        labels[SOLE_USER_LABEL] = len(writers) == 1
        return labels

    def _plan_seed(self, volume: DataVolume, at: FilePosition, *, start_empty: bool) -> FirstContent:
        seed = self._contents.seed(volume, at, start_empty=start_empty)
        if seed is None:
            return FirstContent("", _STARTS_EMPTY)

        self._builds[seed.build.name] = seed.build
        if seed.upload is not None:
            self.uploads.append(seed.upload)
        return FirstContent(seed.build.name, _STARTS_EMPTY if seed.is_empty else _COPIED_ONCE)

    def _warn_of_undeployed_edits(self, volume: DataVolume, deployed_mount: Mount | None, at: FilePosition) -> None:
        """Warn if the author's files may differ from those in an existing volume that is not merged."""
        local_digest = self._local_digest(volume)
        if volume.is_mergeable or not local_digest:
            return

        if local_digest != self._seed_digest(volume, deployed_mount):
            predicate = (
                f"has changed, but the change is not deployed: it is data, and the volume {volume.name} is never "
                "overwritten. To deploy your edits and keep what programs write, "
                f"{override_remedy(volume.path, MountKind.MERGE)}."
            )
            self._warnings.add(at, display_path(volume.path), predicate)
        elif deployed_mount is None and volume.name in self._deployed.unanswered:
            self._warnings.add(at, display_path(volume.path), _UNANSWERED)

    def _seed_digest(self, volume: DataVolume, deployed_mount: Mount | None) -> str:
        """Return the digest of the files with which a volume was seeded, or the local one if no mount records it."""
        if volume.name in self._deployed.volumes and deployed_mount and deployed_mount.volume:
            return deployed_mount.volume.labels.get(SEED_DIGEST_LABEL, "")
        return self._local_digest(volume)

    def _local_digest(self, volume: DataVolume) -> str:
        source = self._sources.by_path.get(volume.path)
        return source.digest if source else ""

    def _deployed_mount(self, volume: DataVolume) -> Mount | None:
        return next(iter(self._deployed_mounts.get(volume.name, ())), None)
