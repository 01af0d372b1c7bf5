"""Container state on disk: one directory per container, created and removed atomically.

    <containers>/<id>/
        config.pb            the request
        container.json       what was fixed at creation
        process.json         written by the spawner when it clones the process
        exit.json            written by the spawner when the process exits
        outcome.json         the final outcome, written by the daemon
        limits.pb            updated limits
        tuning.pb            updated tuning
        oom-kills            how many OOM kills were reported
        config.json          the OCI spec that it was started from
        hosts hostname resolv.conf   mounted in its /etc (`mounts/etc_mounts.py`)
        docker/              hard links to those three, at the path that Docker has
        upper/ work/         its writable layer
        image-mounts/        the writable layers of its image mounts (`mounts/image_mounts.py`)
        layer/               with a limit, a file system that has these layers instead (`mounts/limited_layer.py`)
        has-files            it has its replica's files (`file_transfer.py`)
        files-settled        they were set aside or discarded (`file_settlement.py`)
        stdin stdout stderr  FIFOs
        log/                 its output

A restartable container has more files (`runs/files.py`); those of one run are deleted when the next run starts.

Names with a leading dot are temporary directories, being created or removed. The next daemon erases them.
"""

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from google.protobuf.message import DecodeError

from pyswarm.agent_runtime.bundle.spec_inputs import writable_directory
from pyswarm.agent_runtime.container.mounts import etc_mounts
from pyswarm.agent_runtime.container.mounts.limited_layer import LimitedLayer
from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Created, ExitRecord
from pyswarm.agent_runtime.container.runs import files as run_files
from pyswarm.agent_runtime.container.spawner.protocol import EXIT_FILE, PROCESS_FILE, publish_record, rewrite_record
from pyswarm.agent_runtime.image.config import normalised_settings
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.calls import SyscallBatch
from pyswarm.agent_runtime.kernel.files import small_files
from pyswarm.agent_runtime.kernel.files.top_directory import mark_top_directory
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.agent_runtime.volume import CONTAINER_VOLUMES
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import list_matching, path_exists
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

log = get_logger(__name__)

T = TypeVar("T")

SPEC_FILE = "config.json"
HAS_FILES_MARKER = "has-files"
_LIMITS_FILE = "limits.pb"
_TUNING_FILE = "tuning.pb"


class ProcessRecord(msgspec.Struct, frozen=True):
    """The spawner's record of the container's process. `machine` is the host's `machine_identity()` at that time."""

    pid: int
    start_ticks: int
    started_at: float
    machine: str

    @property
    def process(self) -> ProcessId:
        return ProcessId(self.pid, self.start_ticks)


class _SpecProcess(msgspec.Struct, frozen=True, rename="camel"):
    apparmor_profile: str = ""


class _SpecExcerpt(msgspec.Struct, frozen=True):
    """The part of config.json that the container's record repeats."""

    process: _SpecProcess = _SpecProcess()


_TORN_PROCESS_RECORD = ProcessRecord(pid=0, start_ticks=0, started_at=0.0, machine="")
"""Stands in for a torn process.json: the container was started, and only a host crash can have torn the file."""


@dataclass(frozen=True)
class StoredContainer:
    """A container as loaded from disk."""

    record: ContainerRecord
    process: ProcessRecord | None
    exit: ExitRecord | None


@dataclass(frozen=True)
class StateDirectory:
    root: Path
    _discarded: Iterator[int] = field(default_factory=count, init=False, compare=False)
    """Numbers the discarded directories: an ID may be reused before its previous container has been erased."""
    _instance_tag: str = field(default_factory=lambda: os.urandom(4).hex(), init=False, compare=False)
    """Part of our temporary names, to distinguish them from a previous daemon's, which may still be being erased."""

    def path(self, container_id: str) -> Path:
        return self.root / container_id

    def writable(self, record: ContainerRecord) -> str:
        """Return the directory with the container's `upper` and `work`."""
        return writable_directory(f"{self.root}/{record.id}", record.config)

    def limited_layer(self, record: ContainerRecord) -> LimitedLayer | None:
        return LimitedLayer(self.path(record.id), record) if record.config.layer_limit_bytes else None

    def _file(self, container_id: str, name: str) -> str:
        return f"{self.root}/{container_id}/{name}"

    def prepare(self) -> None:
        self.root.mkdir(parents=True, exist_ok=True, mode=0o711)
        mark_top_directory(self.root)

    def create(self, record: ContainerRecord) -> None:
        """Write a new container; it exists once its directory is renamed into place. Raises FailedPrecondition."""
        temporary = f"{self.root}/.new-{self._instance_tag}-{record.id}"
        try:
            try:
                self._create(record, temporary.encode())
            except FileExistsError:
                remove_tree(temporary)
                self._create(record, temporary.encode())
        except OSError as error:
            with suppress(OSError):
                remove_tree(temporary)
            raise FailedPrecondition(
                f"failed to write container {record.id} to this node's disk: {error.strerror}",
                remedy=f"Free disk space, or repair the disk: `df -h {self.root}`, `df -i {self.root}`.",
            ) from error

    def _create(self, record: ContainerRecord, temporary: bytes) -> None:
        calls = SyscallBatch()
        calls.call("mkdirat", n.AT_FDCWD, temporary, 0o700)
        directory = calls.call("openat", n.AT_FDCWD, temporary, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        calls.write_file(directory, b"config.pb", record.config.SerializeToString(), flags=os.O_CREAT, mode=0o644)
        calls.write_file(
            directory, b"container.json", msgspec.json.encode(record.created), flags=os.O_CREAT, mode=0o644
        )
        for name in (b"upper", b"work"):
            calls.call("mkdirat", directory, name, 0o755)
        # Overlayfs takes the owner and mode of / from the upper layer, so copy the image's, ignoring the umask.
        owner, group, mode = _root_of(record.created.layers)
        if owner or group:
            calls.call("fchownat", directory, b"upper", owner, group, 0)
        calls.call("fchmodat", directory, b"upper", mode)
        for name in (b"stdout", b"stderr", *((b"stdin",) if record.config.open_stdin else ())):
            calls.call("mknodat", directory, name, stat.S_IFIFO | 0o600, 0)
        if record.has_files:
            calls.call("mknodat", directory, HAS_FILES_MARKER.encode(), stat.S_IFREG | 0o600, 0)
        calls.close(directory)
        calls.call("renameat2", n.AT_FDCWD, temporary, n.AT_FDCWD, f"{self.root}/{record.id}".encode(), 0)
        calls.make()

    def sync(self, container_id: str) -> None:
        """Fsync a new container. Raises OSError."""
        directory = self.path(container_id)
        run_files.sync([directory / "config.pb", directory / "container.json", directory, self.root])

    def write_outcome(self, container_id: str, outcome: ContainerOutcome) -> None:
        self._replace(container_id, run_files.OUTCOME_FILE, msgspec.json.encode(outcome))

    def write_limits(self, container_id: str, limits: types.Resources, tuning: types.Tuning | None = None) -> None:
        if tuning is not None:
            self._replace(container_id, _TUNING_FILE, tuning.SerializeToString())
        self._replace(container_id, _LIMITS_FILE, limits.SerializeToString())

    def write_oom_kills(self, container_id: str, oom_kills: int) -> None:
        self._replace(container_id, run_files.OOM_KILLS_FILE, str(oom_kills).encode())

    def _replace(self, container_id: str, name: str, content: bytes) -> None:
        path = self._file(container_id, name)
        temporary = f"{path}.new"
        small_files.write_new(temporary, content)
        os.rename(temporary, path)

    def exit_record(self, container_id: str) -> ExitRecord | None:
        return _read(self._file(container_id, EXIT_FILE), ExitRecord)

    def publish_process(self, container_id: str) -> None:
        """Publish the process record that the spawner prepared for a held container. Raises OSError."""
        publish_record(self._file(container_id, PROCESS_FILE))

    def rewrite_process(self, container_id: str, process: dict[str, Any]) -> None:
        """Write the actual start time into a process record that was prepared earlier. Raises OSError."""
        rewrite_record(self._file(container_id, PROCESS_FILE), process)

    def process_record(self, container_id: str) -> ProcessRecord | None:
        return _read(self._file(container_id, PROCESS_FILE), ProcessRecord)

    def discard(self, container_id: str) -> str:
        """Remove a container atomically, by renaming its directory. Return the new path, to be erased."""
        temporary = f"{self.root}/.dead-{self._instance_tag}-{next(self._discarded)}"
        os.rename(f"{self.root}/{container_id}", temporary)
        return temporary

    def leftovers(self) -> list[str]:
        """Return the directories of containers that are damaged, or that a previous daemon was creating or removing."""
        return [str(path) for path in list_matching(self.root, ".*")]

    def load_all(self) -> list[StoredContainer]:
        """Return every container. A damaged one is discarded; one that cannot be read is left to the next daemon."""
        containers = []
        for path in sorted(list_matching(self.root, "[!.]*")):
            try:
                container = self._load(path)
                if container is None:
                    self.discard(path.name)
                else:
                    containers.append(container)
            except OSError as error:
                log.error("skipping a container whose state cannot be read", directory=path.name, error=error)
        return containers

    def _load(self, path: Path) -> StoredContainer | None:
        """Return a container; None if it is damaged. Raises OSError."""
        try:
            config = pb.ContainerConfig.FromString((path / "config.pb").read_bytes())
            created = msgspec.json.decode((path / "container.json").read_bytes(), type=Created)
            created = msgspec.structs.replace(created, image=normalised_settings(created.image))
            limits_pb, tuning_pb = path / _LIMITS_FILE, path / _TUNING_FILE
            limits = types.Resources.FromString(limits_pb.read_bytes()) if path_exists(limits_pb) else None
            tuning = (
                types.Tuning.FromString(tuning_pb.read_bytes())
                if limits is not None and path_exists(tuning_pb)
                else None
            )
        except (FileNotFoundError, DecodeError, msgspec.DecodeError) as error:
            log.error("discarding a damaged container", directory=path.name, error=error)
            return None
        process = _read(path / PROCESS_FILE, ProcessRecord)
        if process is None and path_exists(path / PROCESS_FILE):
            process = _TORN_PROCESS_RECORD
        outcome = _read(path / run_files.OUTCOME_FILE, ContainerOutcome)
        record = ContainerRecord(
            path.name,
            config,
            created,
            process=process.process if process else None,
            started_at=process.started_at if process else 0.0,
            outcome=outcome,
            limits=limits,
            tuning=tuning,
            oom_kills=_read(path / run_files.OOM_KILLS_FILE, int) or 0,
            apparmor_profile=(_read(path / SPEC_FILE, _SpecExcerpt) or _SpecExcerpt()).process.apparmor_profile,
            has_files=(config.keeps_files or config.sets_files_aside) and path_exists(path / HAS_FILES_MARKER),
            adopted_volumes=_adopted_volumes(path / CONTAINER_VOLUMES),
        )
        if config.restartable:
            record = run_files.load_into(path, record)
        record = msgspec.structs.replace(record, etc_directory=etc_mounts.existing_directory(self.root, record))
        return StoredContainer(record, process, _read(path / EXIT_FILE, ExitRecord))


def _adopted_volumes(directory: Path) -> frozenset[str]:
    """An adopted volume has left a link to its new place (`Volumes.adopt`)."""
    return frozenset(link.readlink().parent.name for link in directory.glob("*") if link.is_symlink())


def _root_of(layers: Sequence[str]) -> tuple[int, int, int]:
    """Return the owner, group and mode that an image gives the directory /.

    Archives of a temporary directory have mode 700. Docker uses 755 regardless, so that such images run as any user.
    """
    try:
        status = os.stat(layers[-1])
    except (IndexError, FileNotFoundError):
        return 0, 0, 0o755  # an image without layers, or a missing layer, which the start reports
    mode = stat.S_IMODE(status.st_mode)
    return status.st_uid, status.st_gid, mode if mode & stat.S_IXOTH else mode | 0o055


def _read(path: Path | str, kind: type[T]) -> T | None:
    """Return a record, or None if it is missing or was torn by a power failure."""
    try:
        return msgspec.json.decode(small_files.read(path), type=kind)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        log.warning("ignoring a torn record", path=path, error=error)
        return None
