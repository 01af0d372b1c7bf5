"""The images that the managers have assigned to this node. Those to retain are written to a file for image GC."""

import asyncio
from collections.abc import Iterable, Mapping
from pathlib import Path

from pyswarm.proto.kept_images import read_kept_images, write_kept_images
from pyswarm.proto.log import get_logger
from pyswarm.proto.v1 import layers_pb2 as pb

log = get_logger(__name__)


class ToldImages:
    """Keyed by digest, or by reference if it has no digest."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._written = read_kept_images(file)
        self.images: dict[str, pb.AssignedImage] = {}
        self.awaited: set[str] = set()
        """Images that this node was instructed to fetch and has not finished fetching."""
        self.changed = asyncio.Event()

    def take(self, images: Mapping[str, pb.AssignedImage]) -> None:
        if images:
            self.awaited.update(id for id, told in images.items() if _is_wanted(told) > _is_wanted(self.images.get(id)))
            self._have({**self.images, **images})

    def keep_only(self, images: Mapping[str, pb.AssignedImage]) -> None:
        self.take(images)
        self._have(dict(images))

    def forget(self, ids: Iterable[str]) -> None:
        gone = set(ids)
        self._have({id: told for id, told in self.images.items() if id not in gone})

    def _have(self, images: dict[str, pb.AssignedImage]) -> None:
        self.images = images
        self.awaited.intersection_update(images)
        self.changed.set()
        kept = {id: told.why for id, told in images.items() if told.why}
        if kept != self._written:
            try:
                write_kept_images(self._file, kept)
                self._written = kept
            except OSError as error:
                log.warning("the list of images to keep cannot be written", file=self._file, reason=error)


def _is_wanted(told: pb.AssignedImage | None) -> bool:
    return told is not None and told.HasField("ticket")
