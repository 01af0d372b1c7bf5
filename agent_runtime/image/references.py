"""Mapping from image names to manifest digests, stored in one small file that is replaced atomically.

An image that loses its last name to another image stays under an internal placeholder name until it is removed, because
a container may still be running from it.
"""

import json
from collections.abc import Callable, Iterable
from pathlib import Path

from pyswarm.agent_runtime.image.content import disk_error
from pyswarm.agent_runtime.image.origins import Origins
from pyswarm.common.atomic_file import Sync, open_atomic
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.values.image_reference import parse_reference

log = get_logger(__name__)

_NAMELESS = "<none>@"


class References:
    def __init__(self, file: Path, is_complete: Callable[[str], bool]) -> None:
        """Read `file`. Incomplete images are dropped, so that they are pulled again."""
        self._file = file
        stored: dict[str, str] = json.loads(file.read_text()) if path_exists(file) else {}
        lost = {digest for digest in set(stored.values()) if not is_complete(digest)}
        self._digests = {name: digest for name, digest in stored.items() if digest not in lost}
        for digest in sorted(lost):
            log.warning("dropping an image whose content is missing or damaged", digest=digest)
        self.origins = Origins(file.with_name("origins.json"), self.digests())

    def get(self, name: str) -> str | None:
        return self._digests.get(name)

    def digests(self) -> set[str]:
        return set(self._digests.values())

    def by_digest(self) -> dict[str, list[str]]:
        """Return every image with its names, placeholders excluded."""
        names: dict[str, list[str]] = {digest: [] for digest in self._digests.values()}
        for name, digest in self._digests.items():
            if not name.startswith(_NAMELESS):
                names[digest].append(name)
        return names

    def names(self, digest: str) -> tuple[str, ...]:
        """Return an image's names, placeholders excluded."""
        return tuple(sorted(n for n, d in self._digests.items() if d == digest and not n.startswith(_NAMELESS)))

    def pinned(self, name: str) -> tuple[str, ...]:
        """Return the stored names of the form `name`@DIGEST."""
        return tuple(sorted(stored for stored in self._digests if stored.startswith(f"{name}@")))

    def tagged(self, repository: str) -> tuple[str, ...]:
        """Return the names of a repository that have a tag and no digest."""
        return tuple(sorted(name for name in self._digests if name.startswith(f"{repository}:") and "@" not in name))

    def assign_names(
        self, names: Iterable[str], digest: str, *, for_task: bool = False, is_private: bool = False
    ) -> None:
        """Point names at an image. The images that they pointed to before are kept, with or without a name.

        `is_private` applies only to a copy that is new on this node: tasks may rely on an image that it already has.
        """
        is_new, origin = digest not in self._digests.values(), self.origins.of(digest)
        is_copy = for_task and (is_new or origin.is_copy)
        is_private = is_copy and (is_private if is_new else origin.is_private)
        self.origins.set_is_copy(digest, is_copy=is_copy, is_private=is_private)
        assigned = dict.fromkeys(names, digest)
        mapping = self._digests | assigned | {_NAMELESS + digest: digest}
        is_retagged = any(self._digests.get(name) != digest for name in assigned)
        self._replace(_prune_placeholders(mapping | {_NAMELESS + d: d for d in self.digests()}))
        if is_retagged:
            self.origins.tagged(digest, SYSTEM_CLOCK.now())

    def untag(self, names: Iterable[str]) -> None:
        """Remove names but keep their images. A REPOSITORY@DIGEST is removed with the last name in its repository."""
        removed = set(names)
        images = {self._digests[name] for name in removed if name in self._digests}
        mapping = {n: d for n, d in self._digests.items() if n not in removed}
        self._replace(_prune_placeholders(mapping | {_NAMELESS + d: d for d in self.digests()}))
        for image in sorted(images):
            repositories = {parse_reference(name).name for name in self.names(image)}
            self.origins.keep_only(
                image, (n for n in self.origins.of(image).digests if n.partition("@")[0] in repositories)
            )

    def forget(self, digests: Iterable[str]) -> None:
        """Drop images with all their names. Raises ResourceExhausted if that cannot be written.

        They are dropped from memory regardless. `write` persists that once there is space, and a daemon that starts
        without their content drops them too.
        """
        removed = set(digests)
        self._digests = {n: d for n, d in self._digests.items() if d not in removed}
        for image in sorted(removed):
            self.origins.forget(image)
        self.write()

    def write(self) -> None:
        """Persist the current mapping. Raises ResourceExhausted."""
        self._write(self._digests)

    def _replace(self, mapping: dict[str, str]) -> None:
        if mapping != self._digests:
            self._write(mapping)
            self._digests = mapping

    def _write(self, mapping: dict[str, str]) -> None:
        try:
            with open_atomic(self._file, sync=Sync.FULL, temporary=self._file.with_suffix(".new")) as file:
                file.write(json.dumps(mapping, indent=1, sort_keys=True).encode())
        except OSError as error:
            raise disk_error(error, "the list of images", self._file.parent) from error


def _prune_placeholders(references: dict[str, str]) -> dict[str, str]:
    """Return the references without the placeholders of images that have a real name."""
    named = {digest for name, digest in references.items() if not name.startswith(_NAMELESS)}
    return {n: d for n, d in references.items() if not (n.startswith(_NAMELESS) and d in named)}
