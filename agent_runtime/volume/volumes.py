"""Named volumes on disk. Blocking.

   <volumes>/<name>/volume.json   creation time, labels, and the file system to mount, if any
                    _data/        what containers mount; if it is missing, the next container's start creates it
                    sealed        the operation that is moving the volume to another node, if any
                    converted     the id of the cluster volume into which its files were copied
                    seeded        exists if its first files came from a seed image
                    merge-state   which of a project's files were merged into it, if any

As in Docker, an empty volume is populated with what its next container's image has at the mount target, so that
non-root programs find the owner and mode that they need. Names with a leading dot are temporary: volumes being created
or removed.
"""

import errno
import os
import threading
import zlib
from collections.abc import Callable, Mapping
from enum import Enum, auto
from itertools import count
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.kernel.files.copying import copy_attributes, copy_directory
from pyswarm.agent_runtime.kernel.files.trees import remove_partial, remove_tree
from pyswarm.agent_runtime.kernel.syscalls import exchange, syncfs
from pyswarm.agent_runtime.volume import DATA
from pyswarm.agent_runtime.volume.origin import VolumeOrigin, has_cluster_driver
from pyswarm.agent_runtime.volume.populate import (
    DEFAULT_MARK,
    finish_move,
    move_into_volume,
    needs_populating,
    populate_mounted,
)
from pyswarm.common.atomic_file import Sync, open_atomic, sync_directory
from pyswarm.common.node.required_volumes import RequiredVolumes
from pyswarm.common.specs.storage.cluster_volumes import CLUSTER
from pyswarm.common.specs.storage.volume_options import is_bind_volume
from pyswarm.common.stored_paths import list_matching, path_exists
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound
from pyswarm.proto.v1 import types_pb2 as types

_RECORD = "volume.json"
SEAL: Final = "sealed"
CONVERTED: Final = "converted"
_SEEDED: Final = "seeded"
DIRECTORY: Final = VolumeOrigin()


class AdoptedUse(Enum):
    """Which containers run on an anonymous volume, and on the named one that it is to become."""

    SOLE = auto()
    """Only the anonymous volume's."""
    BOTH = auto()
    ENDED = auto()
    """Not the anonymous volume's."""


class Volume(Struct, frozen=True):
    name: str
    created_at: float
    labels: dict[str, str]
    options: dict[str, str] = {}
    driver: str = ""

    @property
    def origin(self) -> VolumeOrigin:
        return VolumeOrigin(self.driver, self.options)


class Volumes:
    """Named volumes. `on_event` is called from any thread with "create" or "destroy", the name and the driver."""

    def __init__(
        self,
        root: Path,
        now: Callable[[], float],
        on_event: Callable[[str, str, str], object] = lambda *_: None,
        required: RequiredVolumes | None = None,
    ) -> None:
        self.required = required
        self._on_event = on_event
        self.root = root
        self._now = now
        self._lock = threading.Lock()
        self._populate_lock = threading.Lock()
        self._removal_counter = count()
        # Makes this daemon's temporary names unique: a previous daemon's directories may not have been erased yet.
        self._unique_suffix = os.urandom(4).hex()
        self._origins: dict[str, VolumeOrigin] = {}
        """Cached origins of mounted volumes (`mounted.py`), which every container start needs."""
        self.switching: set[str] = set()
        """The volumes that are being sealed, replaced or retired at this moment (`exclusion.py`)."""
        self._seeding: set[str] = set()

    def prepare(self) -> None:
        """Create the directory and load the existing volumes."""
        self.create_root()
        self._origins = {volume.name: volume.origin for volume in self.all() if volume.origin.is_mounted}

    def create_root(self) -> None:
        """Create the volumes' directory, which may vanish while the daemon runs. `check_not_lost` detects the loss."""
        self.root.mkdir(parents=True, exist_ok=True, mode=0o711)

    def leftovers(self) -> list[str]:
        """Return the temporary directories that a previous daemon left, to be erased."""
        return [str(path) for directory in (self.root, self.copies_root()) for path in list_matching(directory, ".*")]

    def copies_root(self) -> Path:
        """Return the directory that holds volume copies (`copies/store.py`). Renames cannot cross mounts, so if the
        volumes' directory is a separate mount, the copies are inside it, under a name that no volume can have.
        """
        if self.root.is_symlink() or self.root.is_mount():
            return self.root / "_copies"
        return self.root.with_name("volume-copies")

    def directory(self, name: str) -> Path:
        return self.root / name / DATA

    def files_of(self, name: str) -> list[Path]:
        """Return the paths that must be synced for a volume to be durable."""
        return [self.root / name / _RECORD, self.root / name, self.root]

    def all(self) -> list[Volume]:
        names = sorted(path.name for path in list_matching(self.root, "[!.]*"))
        return [volume for name in names if (volume := self.find(name)) is not None]

    def origin_of(self, name: str) -> VolumeOrigin:
        origin = self._origins.get(name, DIRECTORY)
        # `pyswarm migrate finish` exchanges a bind volume for a directory while the daemon runs.
        if is_bind_volume(origin.options) and (volume := self.find(name)) and volume.origin == DIRECTORY:
            self._origins.pop(name, None)
            return DIRECTORY
        return origin

    def is_in_pool(self, mount: types.Mount) -> bool:
        """Return whether a mount refers to a cluster volume, rather than to a volume of a plugin named `cluster`."""
        return has_cluster_driver(mount) and self.origin_of(mount.source).driver != CLUSTER

    def check_unsealed(self, name: str) -> None:
        """Raise FailedPrecondition if a move or a restore needs the volume to stay as it is."""
        if name in self.switching:
            raise FailedPrecondition(f"volume {name} is being moved or restored", remedy="Try again shortly.")
        seal = f"{self.root}/{name}/{SEAL}"
        if os.access(seal, os.F_OK):
            raise FailedPrecondition(
                f"volume {name} is sealed (locked) while it is being moved to another node",
                remedy=f"Wait for the move, or cancel it: `pyswarm volume cancel {name}`. If this node has left the "
                f"cluster, delete {seal}.",
            )

    def check_mountable(self, name: str, *, must_exist: bool) -> None:
        """Raise FailedPrecondition if a container must not be given the volume."""
        self.check_unsealed(name)
        self.check_not_lost(name)
        if name in self._seeding:
            raise FailedPrecondition(f"volume {name} is being filled from its seed image", remedy="Try again shortly.")
        if must_exist and not path_exists(self.root / name):
            raise FailedPrecondition(
                f"volume {name} is no longer on this node",
                remedy=f"`pyswarm volume history {name}` shows whether it was moved. To start with an empty volume, "
                f"run `pyswarm volume create {name}`.",
            )

    def check_not_lost(self, name: str) -> None:
        """Raise FailedPrecondition if a container would get an empty volume instead of a service's lost data."""
        if self.required is not None and (service := self.required.affected_service(name)):
            raise FailedPrecondition(
                f"volume {name} had data of service {service}, and is no longer on this node",
                remedy=f"On a manager, `pyswarm why {service}` lists the ways to get the data back. To start with an "
                f"empty volume, run `pyswarm volume create {name}` here.",
            )

    def mount_points(self) -> dict[str, Path]:
        """Return the mount points of the volumes that are backed by a file system, by name."""
        root = Path(os.path.realpath(self.root))  # as the kernel reports mounts
        return {name: root / name / DATA for name in tuple(self._origins)}

    def create(
        self, name: str, labels: Mapping[str, str], origin: VolumeOrigin = DIRECTORY, *, with_directory: bool = False
    ) -> Volume:
        """Create a volume, or return the existing one. Raises InvalidArgument for an invalid name or options, and
        AlreadyExists if the existing one has different options.

        `with_directory` lets users copy files into a new volume, unless a mounted file system would hide them.
        """
        check_volume_name(name)
        with self._lock:
            volume = self._create(name, labels, origin, with_directory=with_directory and not origin.is_mounted)
        if origin.is_mounted and volume.origin != origin:
            raise AlreadyExists(
                f"volume {name} already exists with different options",
                remedy=f"Remove it first: `pyswarm volume rm {name}`.",
            )
        return volume

    def exists(self, name: str) -> bool:
        return path_exists(self.root / name)

    def create_seeded(self, name: str, labels: Mapping[str, str], fill: Callable[[int], object]) -> None:
        """Create a volume whose directory `fill` has filled, unless it exists. Callers take turns for each name.

        After a power failure the volume is complete or absent. Raises FailedPrecondition if it is lost, and OSError.
        """
        self.create_root()
        temporary = self.root / f".seed-{self._unique_suffix}-{next(self._removal_counter)}"
        self._seeding.add(name)
        try:
            temporary.mkdir(mode=0o711)
            write_volume(temporary, Volume(name, self._now(), dict(labels)))
            (temporary / _SEEDED).touch()
            (temporary / DATA).mkdir()
            with directory_descriptor(temporary / DATA) as data:
                fill(data)
                syncfs(data)
            with self._lock:
                if self.exists(name):
                    return
                self.check_not_lost(name)
                self._seeding.discard(name)
                temporary.rename(self.root / name)
            with directory_descriptor(self.root) as root:
                os.fsync(root)
            self._after_creation(name, "")
        finally:
            self._seeding.discard(name)
            if path_exists(temporary):
                remove_tree(str(temporary))

    def adopt(self, directory: Path, name: str, labels: Mapping[str, str], *, spare_name: str, use: AdoptedUse) -> None:
        """Make an anonymous volume's `directory` the data of a named one. Its mounts follow the rename, and a link
        stays in its place. If both have files, those that are not in use become the volume `spare_name`.

        Raises FailedPrecondition and OSError. A volume that was missing is then still missing.
        """
        check_volume_name(name)
        self.check_unsealed(name)
        if directory.is_symlink():
            if (owner := directory.readlink().parent.name) not in (name, spare_name):
                raise FailedPrecondition(f"its files are already in volume {owner}")
            return

        if _has_files(self.directory(name)) and path_exists(directory):  # otherwise a crash came before the link
            if use is AdoptedUse.SOLE:
                self._rename_into(self.directory(name), spare_name, {})
            elif _has_files(directory):
                name, labels = spare_name, {}
            else:
                return  # there is nothing to carry over

        if path_exists(directory):
            self._move_into(directory, name, labels, may_copy=use is AdoptedUse.ENDED)
        directory.symlink_to(self.directory(name))

    def _move_into(self, directory: Path, name: str, labels: Mapping[str, str], *, may_copy: bool) -> None:
        try:
            self._rename_into(directory, name, labels)
        except OSError as error:
            if error.errno != errno.EXDEV or not may_copy:
                raise
            temporary = self.root / f".copy-{self._unique_suffix}-{next(self._removal_counter)}"
            try:
                temporary.mkdir()
                with directory_descriptor(directory) as source, directory_descriptor(temporary) as target:
                    copy_directory(source, "/", target)
                    syncfs(target)
                self._rename_into(temporary, name, labels)
            finally:
                remove_partial(temporary)
            remove_tree(str(directory))

    def _rename_into(self, directory: Path, name: str, labels: Mapping[str, str]) -> None:
        with self._lock:
            is_new = not self.exists(name)
            self._create(name, labels, DIRECTORY)
            try:
                directory.rename(self.directory(name))
            except OSError:
                if is_new:  # a task that waits for the volume must not get it empty
                    self.erase(self.unlink(name))
                raise
        for parent in (self.root / name, self.root):
            sync_directory(parent)

    def is_seeded(self, name: str) -> bool:
        return path_exists(self.root / name / _SEEDED)

    def set_origin(self, name: str, origin: VolumeOrigin) -> None:
        """Set a volume's origin before it is mounted. A volume that is not currently mounted may change its origin.

        Raises FailedPrecondition if it is a local directory that contains data.
        """
        with self._lock:
            volume = self._create(name, {}, origin)
            directory = self.directory(name)
            directory.mkdir(mode=0o755, exist_ok=True)
            if volume.origin == origin:
                return
            if not volume.origin.is_mounted and any(directory.iterdir()):
                raise FailedPrecondition(
                    f"volume {name} already exists as a local volume that contains data",
                    remedy=f"Use another name, or remove the existing volume: `pyswarm volume rm {name}`.",
                )
            write_volume(self.root / name, replace(volume, options=dict(origin.options), driver=origin.driver))
            if origin.is_mounted:
                self._origins[name] = origin
            else:
                del self._origins[name]

    def unlink(self, name: str) -> Path:
        """Remove a volume with one atomic, non-blocking rename, and return the directory for `erase`. Raises NotFound.

        Call this right after checking that no container uses the volume, before another container can be created.
        """
        check_volume_name(name)
        self.check_unsealed(name)
        if self.origin_of(name).is_mounted:
            self._remove_mount_point(name)
        temporary = self.root / f".removed-{self._unique_suffix}-{next(self._removal_counter)}"
        try:
            (self.root / name).rename(temporary)
        except FileNotFoundError:
            raise NotFound(f"no such volume: {name}", remedy="`pyswarm volume ls` lists this node's volumes.") from None
        self._on_event("destroy", name, self._origins.pop(name, DIRECTORY).driver)
        return temporary

    def move_in(self, directory: Path, name: str) -> None:
        """Make a copy's directory a new volume. Raises OSError if the volume exists."""
        with self._lock:
            self.create_root()
            directory.rename(self.root / name)
        self._after_creation(name, "")

    def move_out(self, name: str, directory: Path) -> None:
        """Turn a volume into the copy `directory`, which must not exist."""
        with self._lock:
            (self.root / name).rename(directory)
        self._on_event("destroy", name, "")

    def swap(self, name: str, directory: Path) -> None:
        """Exchange a volume and a copy. The name is never missing, so no container can get an empty volume."""
        with self._lock:
            exchange(self.root / name, directory)

    def _remove_mount_point(self, name: str) -> None:
        """Remove the mount point of a volume that is to be erased. Raises FailedPrecondition if it is still mounted."""
        try:
            self.directory(name).rmdir()
        except FileNotFoundError:
            return  # no container has mounted it
        except OSError as error:
            if error.errno == errno.EBUSY:
                raise FailedPrecondition(
                    f"volume {name} is still mounted",
                    remedy=f"Try again shortly, or run `umount {self.directory(name)}`.",
                ) from error

    def erase(self, temporary: Path) -> None:
        """Delete a removed volume's files, which may take a long time."""
        remove_tree(str(temporary))

    def populate(self, directory: Path, rootfs: int, target: str, *, copy: bool, sync: bool = False) -> None:
        """Create the `directory` of a named or private volume, which will be mounted at `target` of a rootfs.

        With `copy`, an empty directory is populated with the rootfs's files at that path. With `sync`, a power failure
        cannot leave those files without content. Raises FailedPrecondition if the image has a file there, and OSError
        if the disk fails.
        """
        name = directory.parent.name if directory.parent.parent == self.root else ""
        is_mounted = self.origin_of(name).is_mounted
        mark = self._node_mark(name) if is_mounted else DEFAULT_MARK
        if _is_populated(directory, mark, copy=copy):
            return
        if name:
            self.check_unsealed(name)
        if is_mounted:
            with self._populate_lock:  # this may block on a slow server
                populate_mounted(directory, rootfs, target, mark=mark)
            return
        with self._lock:
            if name:
                self._create(name, {}, DIRECTORY)
            if not _is_populated(directory, mark, copy=copy) and not finish_move(directory, mark):
                self._fill(directory, rootfs, target, copy=copy, sync=sync)

    def _node_mark(self, name: str) -> str:
        """Return an identifier that is unique to this node and stable across daemon restarts."""
        volume = self.find(name)
        identity = f"{os.uname().nodename} {volume.created_at if volume else self._unique_suffix}"
        return f"{zlib.crc32(os.fsencode(identity)):08x}"

    def _fill(self, directory: Path, rootfs: int, target: str, *, copy: bool, sync: bool) -> None:
        temporary = directory.with_name(f".new-{directory.name}")
        if path_exists(temporary):
            remove_tree(str(temporary))
        temporary.mkdir(parents=True)
        temporary.chmod(0o755)
        has_target = copy and _copy(rootfs, target, temporary)
        has_files = has_target and any(temporary.iterdir())
        if sync and has_files:
            with directory_descriptor(temporary) as descriptor:
                syncfs(descriptor)
        if not path_exists(directory):
            temporary.rename(directory)
            return
        # Other containers may have it mounted, so it must remain the same directory.
        if has_target:
            with directory_descriptor(temporary) as source, directory_descriptor(directory) as destination:
                copy_attributes(source, destination)
        if has_files:
            move_into_volume(temporary, directory, DEFAULT_MARK)
        else:
            temporary.rmdir()

    def _create(
        self, name: str, labels: Mapping[str, str], origin: VolumeOrigin, *, with_directory: bool = False
    ) -> Volume:
        if (existing := self.find(name)) is not None:
            return existing
        volume = Volume(name, self._now(), dict(labels), dict(origin.options), origin.driver)
        temporary = self.root / f".new-{self._unique_suffix}"
        self.create_root()
        temporary.mkdir(mode=0o711, exist_ok=True)
        write_volume(temporary, volume)
        if with_directory:
            (temporary / DATA).mkdir(exist_ok=True)
            (temporary / DATA).chmod(0o755)
        temporary.rename(self.root / name)
        if origin.is_mounted:
            self._origins[name] = origin
        self._after_creation(name, origin.driver)
        return volume

    def _after_creation(self, name: str, driver: str) -> None:
        if self.required is not None:
            self.required.forget_removal(name)
        self._on_event("create", name, driver)

    def find(self, name: str) -> Volume | None:
        """Return a volume, or None if it does not exist. It may be removed concurrently."""
        return read_volume(self.root / name)


def _has_files(directory: Path) -> bool:
    return path_exists(directory) and any(directory.iterdir())


def read_volume(directory: Path) -> Volume | None:
    """Return the record in the directory of a volume or of a copy, or None if there is none."""
    record = directory / _RECORD
    try:
        return msgspec.json.decode(record.read_bytes(), type=Volume)
    except FileNotFoundError:
        return None
    # The power failed before the record reached the disk; the volume's data is what matters.
    except msgspec.DecodeError:
        return Volume(directory.name, record.stat().st_mtime, {})


def write_volume(directory: Path, volume: Volume, *, sync: Sync = Sync.NONE) -> None:
    # If a mounted volume lost its record, its containers would write to a local directory instead.
    if volume.origin.is_mounted and sync is Sync.NONE:
        sync = Sync.CONTENT
    with open_atomic(directory / _RECORD, sync=sync, temporary=directory / f".{_RECORD}") as file:
        file.write(msgspec.json.encode(volume))


def _is_populated(directory: Path, mark: str, *, copy: bool) -> bool:
    """Return whether a directory exists and, with `copy`, needs none of the image's files."""
    try:
        return not needs_populating(directory, mark) or not copy
    except FileNotFoundError:
        return False


def _copy(rootfs: int, target: str, into: Path) -> bool:
    """Copy a rootfs's files at `target`, and return whether that path exists. Raises FailedPrecondition, OSError."""
    with directory_descriptor(into) as tree:
        try:
            return copy_directory(rootfs, target, tree)
        except NotADirectoryError:
            raise FailedPrecondition(
                f"a volume cannot be mounted on {target}: the image has a file there",
                remedy="Mount it on the directory that holds the file, or use a config.",
            ) from None
