"""Where images came from and when they were last tagged, stored in a small file beside the image list.

Only three things depend on it: what is shown to users; names like `x@sha256:…`, which a pull restores; and which images
garbage collection may remove (fewer without it). So the file is not synced, and a failure to read or write it is not
fatal. It is synced only while it marks an image as private.
"""

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

import msgspec
from msgspec.structs import replace

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger

log = get_logger(__name__)


class ImageOrigin(msgspec.Struct, frozen=True, omit_defaults=True):
    """`digests` are the image's REPOSITORY@DIGEST names, latest last. The digest is the index's if there is one."""

    digests: tuple[str, ...] = ()
    tagged_at: float = 0.0
    used_at: float = 0.0
    is_copy: bool = False
    """The image was fetched for a task, and has not been pulled, loaded, built or tagged here since."""
    is_private: bool = False
    """The copy is of a stack's cluster image, which tasks and relayed builds get only by its pinned name."""
    nested_indexes: tuple[str, ...] = ()
    """Digests of the intermediate indexes between those in `digests` and the manifest. They are kept as blobs."""

    @property
    def indexes(self) -> set[str]:
        """The bare digests. Any that is not the manifest's belongs to an index, which is kept as a blob."""
        return {name.partition("@")[2] for name in self.digests}


_UNKNOWN = ImageOrigin()
_USED_AT_RESOLUTION_SECONDS = 3600.0


class Origins:
    """Image origins, keyed by manifest digest."""

    def __init__(self, file: Path, images: Collection[str]) -> None:
        self._file = file
        try:
            stored = msgspec.json.decode(file.read_bytes(), type=dict[str, ImageOrigin])
        except FileNotFoundError:
            stored = {}
        except (OSError, msgspec.DecodeError) as error:
            log.warning("failed to read image origins; starting without them", file=str(file), error=error)
            stored = {}
        self._origins = {image: origin for image, origin in stored.items() if image in images}

    def of(self, image: str) -> ImageOrigin:
        return self._origins.get(image, _UNKNOWN)

    def find(self, name: str) -> str | None:
        """Return the image known as REPOSITORY@DIGEST."""
        return next((image for image, origin in self._origins.items() if name in origin.digests), None)

    def add(self, image: str, name: str, *, nested_indexes: Iterable[str] = ()) -> None:
        """Record that an image is available as REPOSITORY@DIGEST."""
        origin = self.of(image)
        digests = (*(other for other in origin.digests if other != name), name)
        nested = tuple(sorted({*origin.nested_indexes, *nested_indexes}))
        self._set(image, replace(origin, digests=digests, nested_indexes=nested))

    def keep_only(self, image: str, names: Iterable[str]) -> None:
        self._set(image, replace(self.of(image), digests=tuple(names)))

    def tagged(self, image: str, now: float) -> None:
        self._set(image, replace(self.of(image), tagged_at=now))

    def set_is_copy(self, image: str, *, is_copy: bool, is_private: bool = False) -> None:
        self._set(image, replace(self.of(image), is_copy=is_copy, is_private=is_private))

    def used(self, times: Mapping[str, float]) -> None:
        stale = {i: at for i, at in times.items() if abs(at - self.of(i).used_at) >= _USED_AT_RESOLUTION_SECONDS}
        if stale:
            self._origins |= {image: replace(self.of(image), used_at=at) for image, at in stale.items()}
            self._write()

    def forget(self, image: str) -> None:
        self._set(image, _UNKNOWN)

    def _set(self, image: str, origin: ImageOrigin) -> None:
        if origin == self.of(image):
            return
        if origin == _UNKNOWN:
            del self._origins[image]
        else:
            self._origins[image] = origin
        self._write()

    def _write(self) -> None:
        # An unsynced replacement can be empty after a power failure, so every write must protect the marks.
        sync = Sync.FULL if any(origin.is_private for origin in self._origins.values()) else Sync.NONE
        try:
            atomic_write(self._file, msgspec.json.encode(self._origins), sync=sync)
        except OSError as error:
            log.warning("failed to write image origins", error=error)
