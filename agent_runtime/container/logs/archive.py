"""Keep the logs of removed tasks on the node, for a week and within a budget (`retention.py`).

    log-archive/CONTAINER_ID/      the container's `log` directory, renamed, with `owner.json` added
    log-archive/from-HASH/         a log that another node has handed over
    log-archive/evictions.json     for each service, up to when logs were deleted before their week had passed

The directories are the only record, and are listed when the runtime starts. Names with a leading dot are being written
or erased. Removing a container costs one small write and a rename; everything else happens in the background.
"""

import asyncio
import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.agent_runtime.container.logs.drivers import details_of
from pyswarm.agent_runtime.container.logs.file import ContainerLog, time_range
from pyswarm.agent_runtime.container.logs.log_end import copy_end
from pyswarm.agent_runtime.container.logs.retention import ArchivedLog, LogOwner, budget_bytes, plan_evictions
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.kernel.files import small_files
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.clock import Clock
from pyswarm.common.concurrency.retry import wait_for_event
from pyswarm.common.log import get_logger
from pyswarm.common.rules.tasks.log_search import RETENTION_SECONDS
from pyswarm.common.values.container_name import CONTAINER_LABEL
from pyswarm.proto.model.objects import STACK_LABEL

log = get_logger(__name__)

OWNER_FILE: Final = "owner.json"
_EVICTIONS_FILE: Final = "evictions.json"
_EVICTIONS_MAX: Final = 1000
_CHECK_SECONDS: Final = 30.0
"""The disk also fills up, and logs expire, while no container is removed."""
_BATCH_SECONDS: Final = 1.0
_BLOCK_BYTES: Final = 4096
_OVERHEAD_BYTES: Final = 5 * _BLOCK_BYTES
"""Of a shortened log: its directory, its owner, and the last blocks of its three files."""


class Eviction(Struct, frozen=True):
    """Logs of the owner's service with lines up to `until` were deleted for space."""

    owner: LogOwner
    until: float
    expires_at: float


def eviction_until(owner: LogOwner, until: float) -> Eviction:
    return Eviction(owner, until, until + RETENTION_SECONDS)


def owner_of(record: ContainerRecord) -> LogOwner | None:
    """Return None unless the container is a task's."""
    config = record.config
    task_id = config.labels.get("pyswarm.task", "")
    if not task_id:
        return None
    return LogOwner(
        task_id=task_id,
        container=config.labels.get(CONTAINER_LABEL, ""),
        task_name=config.labels.get("pyswarm.task.name", "").removesuffix(f".{task_id}"),
        service_id=config.labels.get("pyswarm.service", ""),
        service_name=config.labels.get("pyswarm.service.name", ""),
        stack=config.stack or config.labels.get(STACK_LABEL, ""),
        release=config.release,
        task_created_at=config.task_created_at or record.created.created_at,
        details=details_of(record),
    )


class LogArchive:
    """`size_bytes` is the configured budget, or None for a share of the disk. Use it only from the event loop."""

    def __init__(self, root: Path, size_bytes: int | None, clock: Clock) -> None:
        self.root = root
        self._size_bytes = size_bytes
        self._clock = clock
        self._logs: dict[str, ArchivedLog] = {}
        self._evictions: list[Eviction] = []
        self._added: list[str] = []
        """The directories that are not in `_logs` yet."""
        self._has_grown = asyncio.Event()
        self._is_loaded = False
        self._lock = asyncio.Lock()

    def keep(self, record: ContainerRecord, container_log: ContainerLog | None) -> None:
        """Take the log of a task's container that is about to be removed. A failure does not prevent the removal."""
        if container_log is None or (owner := owner_of(record)) is None:
            return
        container_log.stop_compressing()
        try:
            self.add(container_log.directory, record.id, ArchivedLog(owner, self._clock.now()))
        except FileNotFoundError:
            return  # it wrote nothing
        except OSError as error:
            log.warning("failed to archive the log of a removed container", container=record.id, error=error)
            self._evictions = _with_evictions(self._evictions, [eviction_until(owner, self._clock.now())])

    def add(self, directory: Path, name: str, archived: ArchivedLog) -> None:
        """Move a log's directory into the archive. Raises OSError."""
        small_files.write_new(f"{directory}/{OWNER_FILE}", msgspec.json.encode(archived))
        if name in self._logs or name in self._added:
            name = f"{name}.{os.urandom(4).hex()}"  # a task's container can be created again
        try:
            os.rename(directory, f"{self.root}/{name}")
        except FileNotFoundError:
            self.root.mkdir(mode=0o700)
            os.rename(directory, f"{self.root}/{name}")
        self._added.append(name)
        self._has_grown.set()

    async def note_evictions(self, evictions: Iterable[Eviction]) -> None:
        """Record what another node had deleted before it handed over its logs. Raises OSError."""
        async with self._lock:
            await self._load()
            await self._store_evictions(_with_evictions(self._evictions, evictions))

    async def contents(self) -> tuple[list[ArchivedLog], list[Eviction]]:
        """Return all logs, also the one that was added last, and the evictions. Raises OSError."""
        async with self._lock:
            await self._load()
            return list(self._logs.values()), self._evictions

    async def run(self) -> None:
        """Delete what has expired or exceeds the budget, until cancelled."""
        while True:
            self._has_grown.clear()
            try:
                await self.collect()
            except OSError as error:
                log.warning("failed to clean up the log archive", directory=self.root, error=error)
            await wait_for_event(self._has_grown, seconds=_CHECK_SECONDS)
            await asyncio.sleep(_BATCH_SECONDS)

    async def collect(self) -> None:
        """Raises OSError."""
        async with self._lock:
            await self._load()
            if not self._logs and not self._evictions:
                return

            now, logs = self._clock.now(), list(self._logs.values())
            expired = [each for each in logs if each.archived_at + RETENTION_SECONDS <= now]
            current = [each for each in logs if each.archived_at + RETENTION_SECONDS > now]
            plan = await run_to_completion(partial(plan_evictions, current, max_bytes=self.max_bytes()))
            await self._erase([*expired, *plan.deleted])
            lost_until = {each: each.last_at for each in plan.deleted}
            for each, size_bytes in plan.shortened.items():
                lost_until[each] = await self._shorten(each, size_bytes)

            evictions = [each for each in self._evictions if each.expires_at > now]
            if lost_until or evictions != self._evictions:
                added = (
                    Eviction(each.owner, until, each.archived_at + RETENTION_SECONDS)
                    for each, until in lost_until.items()
                )
                await self._store_evictions(_with_evictions(evictions, added))

    async def erase(self, names: Collection[str] | None = None) -> None:
        """Delete these logs, or everything, without a trace. Raises OSError."""
        async with self._lock:
            await self._load()
            await self._erase([each for each in self._logs.values() if names is None or each.name in names])
            if names is None and self._evictions:
                await self._store_evictions([])

    def max_bytes(self) -> int:
        """Raises OSError."""
        disk = os.statvfs(self.root.parent)
        return budget_bytes(
            self._size_bytes,
            total_bytes=disk.f_blocks * disk.f_frsize,
            free_bytes=disk.f_bavail * disk.f_frsize,
            archive_bytes=sum(each.size_bytes for each in self._logs.values()),
        )

    async def _shorten(self, archived: ArchivedLog, size_bytes: int) -> float:
        """Replace a log with its end, and return the time up to which it has lost lines. Raises OSError."""
        end = self.root / f".new-{os.urandom(8).hex()}"
        try:
            await run_to_completion(partial(copy_end, self.root / archived.name, end, size_bytes - _OVERHEAD_BYTES))
            first_at, _ = time_range(end)
            # Under another name, so that a search which is reading the log notices.
            name = f"{archived.name.partition('.')[0]}.{os.urandom(4).hex()}"
            self.add(end, name, ArchivedLog(archived.owner, archived.archived_at))
        except OSError as error:
            log.warning("failed to keep the end of an archived log", directory=self.root / archived.name, error=error)
            first_at = 0.0
            if os.path.exists(end):
                await run_to_completion(partial(remove_tree, str(end)))
        await self._erase([archived])
        return first_at or archived.last_at

    async def _erase(self, logs: Collection[ArchivedLog]) -> None:
        if logs:
            await run_to_completion(partial(_erase, [self.root / each.name for each in logs]))
        for each in logs:
            del self._logs[each.name]

    async def _store_evictions(self, evictions: list[Eviction]) -> None:
        self._evictions = evictions
        path, content = self.root / _EVICTIONS_FILE, msgspec.json.encode(evictions)
        await run_to_completion(partial(atomic_write, path, content, sync=Sync.NONE))

    async def _load(self) -> None:
        if not self._is_loaded and os.path.exists(self.root):
            names, self._evictions = await run_to_completion(partial(_list, self.root))
            self._added += names
        self._is_loaded = True

        while names := self._added[:]:
            for each in await run_to_completion(partial(_read_logs, self.root, names)):
                self._logs[each.name] = each
            del self._added[: len(names)]


def _with_evictions(evictions: Iterable[Eviction], added: Iterable[Eviction]) -> list[Eviction]:
    """Keep the latest for each service."""
    latest = {each.owner.service_id: each for each in sorted((*evictions, *added), key=lambda each: each.until)}
    return sorted(latest.values(), key=lambda each: each.until)[-_EVICTIONS_MAX:]


def _list(root: Path) -> tuple[list[str], list[Eviction]]:
    """Return the names of the logs, and the evictions. Erases what a previous daemon has left unfinished."""
    names = []
    for entry in os.scandir(root):
        if entry.is_dir() and entry.name.startswith("."):
            remove_tree(entry.path)
        elif entry.is_dir():
            names.append(entry.name)

    evictions: list[Eviction] = []
    with suppress(FileNotFoundError, msgspec.DecodeError):  # none yet, or torn by a power failure
        evictions = msgspec.json.decode((root / _EVICTIONS_FILE).read_bytes(), type=list[Eviction])
    return names, evictions


def _read_logs(root: Path, names: Iterable[str]) -> list[ArchivedLog]:
    logs = []
    for name in names:
        directory = root / name
        try:
            archived = msgspec.json.decode((directory / OWNER_FILE).read_bytes(), type=ArchivedLog)
        except (FileNotFoundError, msgspec.DecodeError) as error:
            log.warning("deleting an archived log whose owner is unknown", directory=directory, error=error)
            _erase([directory])
            continue

        sizes = (entry.stat().st_size for entry in os.scandir(directory))
        size_bytes = _BLOCK_BYTES + sum(size + -size % _BLOCK_BYTES for size in sizes)
        first_at, last_at = time_range(directory)
        logs.append(replace(archived, name=name, size_bytes=size_bytes, first_at=first_at, last_at=last_at))
    return logs


def _erase(directories: Iterable[Path]) -> None:
    for directory in directories:
        with suppress(FileNotFoundError):  # somebody has made room by hand
            remove_tree(str(directory.rename(directory.with_name(f".{directory.name}"))))
