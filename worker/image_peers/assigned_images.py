"""The images that the managers have assigned to this node. Pinned images are written to a file for image GC."""

import asyncio
from collections.abc import Iterable, Mapping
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
        self._written = {path: read_kept_images(path) or {} for path in (file, self._cluster_only_file)}
        self.cluster_only = self._written[self._cluster_only_file]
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

    def _set_images(self, images: dict[str, pb.AssignedImage]) -> None:
        self.images = images
        self.awaited.intersection_update(images)
        self.changed.set()
        self.cluster_only = {id: assignment.reference for id, assignment in images.items() if assignment.is_of_cluster}
        self._write(self._file, {id: assignment.why for id, assignment in images.items() if assignment.why})
        self._write(self._cluster_only_file, self.cluster_only)

    def _write(self, file: Path, images: dict[str, str]) -> None:
        if images != self._written[file]:
            # After a power failure, a stale list would let garbage collection remove what may be the only copy.
            has_new_hold = any(why == FOR_THE_CLUSTER != self._written[file].get(id) for id, why in images.items())
            try:
                write_kept_images(file, images, sync=Sync.FULL if has_new_hold else Sync.NONE)
                self._written[file] = images
            except OSError as error:
                log.warning("failed to write a list of images", file=file, reason=error)


def _has_ticket(assignment: pb.AssignedImage | None) -> bool:
    return assignment is not None and assignment.HasField("ticket")
