"""The images that the managers have assigned to this node. Pinned images are written to a file for image GC."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from pyswarm.common.atomic_file import Sync
from pyswarm.common.log import get_logger
from pyswarm.common.node.kept_images import read_kept_images, write_kept_images
from pyswarm.common.rules.image_retention import FOR_THE_CLUSTER
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.v1 import layers_pb2 as pb

log = get_logger(__name__)


class SourcesUnreachable(Unavailable):
    """A cluster image is unavailable because none of its sources can be reached."""


class NotPinned(NotFound):
    """A task names an image that the cluster built by its tag alone, which only a registry could resolve."""


class AssignedImages:
    """Images are keyed by digest, or by reference if they have no digest."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._cluster_only_file = file.with_name(f"cluster-only-{file.name}")
        self._written = {path: read_kept_images(path) for path in (file, self._cluster_only_file)}
        self._lists: dict[Path, dict[str, str]] = {}
        self.cluster_only = self._written[self._cluster_only_file] or {}
        """The images for which no registry may be asked. After a restart, tasks resume before a manager answers."""
        self.images: dict[str, pb.AssignedImage] = {}
        self.awaited: set[str] = set()
        """Images that this node was instructed to fetch and has not finished fetching."""
        self.changed = asyncio.Event()
        self.ticket_key = b""
        """The public key that peers' tickets are verified with, once the managers have sent one."""

    def take(self, images: Mapping[str, pb.AssignedImage]) -> None:
        if images:
            self.ticket_key = next((image.ticket_key for image in images.values() if image.ticket_key), self.ticket_key)
            self.awaited.update(
                id for id, assignment in images.items() if _has_ticket(assignment) > _has_ticket(self.images.get(id))
            )
            self._set_images({**self.images, **images})

    def keep_only(self, images: Mapping[str, pb.AssignedImage]) -> None:
        self.take(images)
        self._set_images(dict(images))

    def forget(self, ids: Iterable[str]) -> None:
        removed = set(ids)
        self._set_images({id: assignment for id, assignment in self.images.items() if id not in removed})

    def flush(self) -> bool:
        """Write the lists that are outdated on disk; return whether that succeeded."""
        results = [self._write(file, images) for file, images in self._lists.items() if images != self._written[file]]
        return all(results)

    def _set_images(self, images: dict[str, pb.AssignedImage]) -> None:
        self.images = images
        self.awaited.intersection_update(images)
        self.changed.set()
        self.cluster_only = {id: assignment.reference for id, assignment in images.items() if assignment.is_of_cluster}
        reasons = {id: assignment.why for id, assignment in images.items() if assignment.why}
        self._lists = {self._file: reasons, self._cluster_only_file: self.cluster_only}
        self.flush()

    def _write(self, file: Path, images: dict[str, str]) -> bool:
        # A list that lacks a held image, after a power failure or on a full disk, would let garbage collection remove
        # what may be the only copy. Without a list it removes no image of the cluster.
        written = self._written[file] or {}
        has_new_hold = any(written.get(id) != why for id, why in images.items() if why == FOR_THE_CLUSTER)
        try:
            write_kept_images(file, images, sync=Sync.FULL if has_new_hold else Sync.NONE)
        except OSError as error:
            log.warning("failed to write a list of images", file=file, reason=error)
            if has_new_hold:
                self._written[file] = None
                with suppress(OSError):  # it is gone already, or nothing can be deleted from this disk
                    file.unlink()
            return False
        self._written[file] = images
        return True


def _has_ticket(assignment: pb.AssignedImage | None) -> bool:
    return assignment is not None and assignment.HasField("ticket")
