"""Seal volumes, and turn copies into volumes and back. Blocking; `jobs.py` locks out containers meanwhile.

Each step is durable when it returns, and can be repeated after a crash at any point and after its success.

   <volume>/sealed          the ids of the operation that reads the volume and of the copy that it will become
            activated       the id that this directory had as a copy; tells the new data from the old after a swap
   <copies>/_retired/<id>   a marker: no volume may be turned into this copy again, even if the copy is gone
"""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.agent_runtime.volume import DATA
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies
from pyswarm.agent_runtime.volume.volumes import SEAL, Volume, Volumes, read_volume, write_volume
from pyswarm.common.atomic_file import Sync, atomic_write, sync_directory
from pyswarm.common.stored_paths import list_matching, path_exists, remove_oldest_files
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound

RETIRED_MARKS_MIN = 1000
"""At least this many recent markers are kept. No job arrives late by so many moves and restores."""

_ACTIVATED = "activated"
_RETIRED = "_retired"


class Seal(NamedTuple):
    operation_id: str
    copy_id: str


class VolumeSwitch:
    """Switches between volumes and copies. The caller must have validated all names and ids."""

    def __init__(self, volumes: Volumes, copies: VolumeCopies) -> None:
        self._volumes = volumes
        self._copies = copies

    def seal_of(self, name: str) -> Seal:
        """Return a volume's seal; its fields are empty if there is none."""
        operation_id, _, copy_id = _read(self._volumes.root / name / SEAL).partition(" ")
        return Seal(operation_id, copy_id)

    def check_sealable(self, name: str) -> None:
        if self._local_volume(name) is None:
            raise NotFound(
                f"no such volume on the source node: {name}",
                remedy="`pyswarm volume ls --nodes` shows which nodes have it.",
            )

    def seal(self, name: str, seal: Seal) -> None:
        """Seal a volume. An earlier seal is replaced: operations never overlap, so its operation has ended."""
        self.check_sealable(name)
        directory = self._volumes.root / name
        with suppress(FileExistsError):  # the directory exists only once a container has mounted the volume
            (directory / DATA).mkdir()
            (directory / DATA).chmod(0o755)
        atomic_write(directory / SEAL, " ".join(seal), sync=Sync.FULL)

    def unseal(self, name: str, operation_id: str) -> None:
        """Remove a seal, unless it is another operation's."""
        directory = self._volumes.root / name
        if self.seal_of(name).operation_id == operation_id:
            (directory / SEAL).unlink()
        with suppress(FileNotFoundError):
            sync_directory(directory)

    def copy_to_activate(self, name: str, copy_id: str, replaced_copy_id: str) -> Path | None:
        """Return the directory that `activate` would turn into the volume; None if already done. Raises SwarmError."""
        source = self._copies.path(copy_id)
        replaced = self._copies.path(replaced_copy_id) if replaced_copy_id else None
        if not path_exists(source):
            if replaced is not None and _read(replaced / _ACTIVATED) == copy_id:
                source = replaced  # interrupted before the exchange
            elif self._was_activated(name, copy_id):
                return None
            else:
                raise missing_copy(copy_id)
        cannot_keep_old = replaced is None or (replaced != source and path_exists(replaced))
        if self._local_volume(name) is not None and cannot_keep_old:
            raise AlreadyExists(
                f"volume {name} already exists on the destination node",
                remedy=f"Choose another name, or remove it there: `pyswarm volume rm {name}`.",
            )
        return source

    def activate(self, name: str, copy_id: str, replaced_copy_id: str) -> None:
        """Turn a copy into the volume `name`. An existing volume of that name becomes the copy `replaced_copy_id`."""
        if (source := self.copy_to_activate(name, copy_id, replaced_copy_id)) is not None:
            previous = self._volumes.find(name)
            _make_volume(source, name, copy_id, previous)
            # A volume may move back before its earlier data was retired. That late job must not retire the new data.
            self._mark_retired(replaced_copy_id, self.seal_of(name).copy_id)
            self._retired_mark(copy_id).unlink(missing_ok=True)  # retiring into this id undoes the activation
            if previous is None:
                self._volumes.move_in(source, name)
            else:
                # Renamed first, so that the old data is never under the new copy's id, where it could be discarded.
                replaced = source.rename(self._copies.path(replaced_copy_id))
                sync_directory(self._copies.root)
                self._volumes.swap(name, replaced)
        self._sync()

    def is_active(self, name: str, copy_id: str) -> bool:
        return _read(self._volumes.root / name / _ACTIVATED) == copy_id

    def needs_retiring(self, name: str, copy_id: str) -> bool:
        if path_exists(self._copies.path(copy_id)) or path_exists(self._retired_mark(copy_id)):
            return False
        volume = self._volumes.find(name)
        return volume is not None and not volume.origin.is_mounted

    def retire(self, name: str, copy_id: str) -> None:
        """Turn a volume, sealed or not, into the copy `copy_id`. Repeated calls for the same id do nothing."""
        if self.needs_retiring(name, copy_id):
            self._copies.prepare()
            self._volumes.move_out(name, self._copies.path(copy_id))
        self.finish_retiring(copy_id)

    def finish_retiring(self, copy_id: str) -> None:
        """Record that a volume has become this copy, or that there was nothing to retire."""
        self._copies.prepare()
        self._volumes.create_root()
        self._sync()
        self._mark_retired(copy_id)

    def _local_volume(self, name: str) -> Volume | None:
        volume = self._volumes.find(name)
        if volume is not None and volume.origin.is_mounted:
            raise FailedPrecondition(
                f"volume {name} is a mounted file system or belongs to a plugin, so it cannot be moved or replaced",
                remedy="Use the tools of its storage, or restore under another name with --as.",
            )
        return volume

    def _was_activated(self, name: str, copy_id: str) -> bool:
        """Whether the copy was ever activated. The volume may have been replaced or retired since."""
        directories = (self._volumes.root / name, *list_matching(self._copies.root, "[!._]*"))
        return any(_read(directory / _ACTIVATED) == copy_id for directory in directories)

    def _retired_mark(self, copy_id: str) -> Path:
        return self._copies.root / _RETIRED / copy_id

    def _mark_retired(self, *copy_ids: str) -> None:
        remove_oldest_files(self._copies.root / _RETIRED, keep=RETIRED_MARKS_MIN)
        for mark in map(self._retired_mark, filter(None, copy_ids)):
            mark.parent.mkdir(exist_ok=True)
            mark.touch()
            sync_directory(mark.parent)
            sync_directory(self._copies.root)

    def _sync(self) -> None:
        sync_directory(self._copies.root)
        sync_directory(self._volumes.root)


def missing_copy(copy_id: str) -> NotFound:
    return NotFound(
        f"copy {copy_id} is missing from its node's disk",
        remedy="Restore a backup or another copy: `pyswarm volume history NAME` lists them.",
    )


def _make_volume(directory: Path, name: str, copy_id: str, previous: Volume | None) -> None:
    """Give a copy its volume name. A restored copy has no labels, and inherits those of the volume it replaces."""
    volume = read_volume(directory)
    if volume is None:
        raise missing_copy(copy_id)
    labels = volume.labels or (previous.labels if previous else {})
    write_volume(directory, replace(volume, name=name, labels=labels), sync=Sync.CONTENT)
    (directory / SEAL).unlink(missing_ok=True)
    atomic_write(directory / _ACTIVATED, copy_id, sync=Sync.FULL)


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except FileNotFoundError:
        return ""
