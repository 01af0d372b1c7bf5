"""Keep a volume's file system mounted for as long as any running container uses it, as Docker does.

Each volume has a lock, and each mount or unmount runs in its own thread, so an unresponsive server blocks only the
users of its volume. The users are derived from the running containers, so a restarted daemon recovers the same state.
"""

import asyncio
import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import filterfalse
from pathlib import Path
from weakref import WeakValueDictionary

from pyswarm.agent_runtime.volume.file_system import FileSystem, file_system_of
from pyswarm.agent_runtime.volume.mounter import Mounter, address_of
from pyswarm.agent_runtime.volume.origin import VolumeOrigin, origin_of
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.concurrency.dedicated_thread import run_in_dedicated_thread
from pyswarm.common.log import get_logger
from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.storage.volume_options import volume_problems
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.v1 import types_pb2 as types

log = get_logger(__name__)

MOUNT_SECONDS = 30.0
"""How long a container waits for a mount: half of its start timeout."""


class MountedVolumes:
    """Reference-counted volume mounts. Mount operations run in `tasks`. Use this class only in the event loop."""

    def __init__(
        self,
        volumes: Volumes,
        mounter: Mounter,
        plugins: Plugins,
        tasks: asyncio.TaskGroup,
        *,
        look_up: Callable[[str], str] = address_of,
        seconds: float = MOUNT_SECONDS,
    ) -> None:
        self._volumes = volumes
        self._mounter = mounter
        self._plugins = plugins
        self._tasks = tasks
        self._resolve = look_up
        self._seconds = seconds
        self._holders: defaultdict[str, set[str]] = defaultdict(set)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._operations: set[asyncio.Task[SwarmError | None]] = set()

    def volumes_to_mount(self, mounts: Iterable[types.Mount]) -> dict[str, VolumeOrigin]:
        """Return the origins of the volumes that must be mounted first, by name."""
        mounts = filterfalse(self._volumes.is_in_pool, mounts)
        requested = {m.source: origin_of(m.volume) for m in mounts if m.type == types.VOLUME and m.source}
        origins = {name: new if new.is_mounted else self._volumes.origin_of(name) for name, new in requested.items()}
        return {name: origin for name, origin in origins.items() if origin.is_mounted}

    def adopt(self, running: Mapping[str, Iterable[types.Mount]]) -> None:
        """Keep the mounts that the `running` containers use from a previous daemon, and unmount the rest."""
        for container_id, mounts in running.items():
            for name in self.volumes_to_mount(mounts):
                self._holders[name].add(container_id)
        mounted = self._mounter.mounted(self._volumes.root)
        for name, point in self._volumes.mount_points().items():
            if point in mounted and name not in self._holders:
                log.info("unmounting a volume that no container uses", volume=name)
                self._start_operation(name, partial(self._unmount, name))

    async def hold(self, container_id: str, mounts: Iterable[types.Mount]) -> None:
        """Create a container's volumes and keep them mounted until `release`. On SwarmError, all are released."""
        mounts = list(filterfalse(self._volumes.is_in_pool, mounts))
        try:
            for mount in mounts:
                if mount.type == types.VOLUME and mount.source and mount.HasField("volume"):
                    raise_if_any(f"volume {mount.source}", volume_problems(mount.volume.driver, mount.volume.options))
                    await asyncio.to_thread(self._volumes.create, mount.source, mount.volume.labels)
            for name, origin in self.volumes_to_mount(mounts).items():
                self._holders[name].add(container_id)
                work = self._start_operation(name, partial(self._mount, name, origin, container_id))
                await asyncio.wait({work}, timeout=self._seconds)
                if not work.done():
                    raise FailedPrecondition(
                        f"volume {name}: {origin.options.get('device') or origin.driver} was not mounted within "
                        f"{self._seconds:g} s",
                        remedy="Check that its server is running and reachable from this node.",
                    )
                if (error := work.result()) is not None:
                    raise error
        except SwarmError as error:
            self._drop_holder(container_id)
            # A task's status has no field for a remedy, so it goes into the message.
            raise FailedPrecondition(" ".join((f"{error.message}.", error.remedy)), remedy="") from error
        except BaseException:
            self._drop_holder(container_id)
            raise

    async def release(self, container_id: str) -> None:
        """Unmount a container's volumes that no other container uses."""
        if work := self._drop_holder(container_id):
            await asyncio.wait(work, timeout=self._seconds)

    def close(self) -> None:
        """Leave all mounts in place for the next daemon to adopt."""
        for work in self._operations:
            work.cancel()

    def _drop_holder(self, container_id: str) -> list[asyncio.Task[SwarmError | None]]:
        released = [name for name, holders in self._holders.items() if container_id in holders]
        for name in released:
            self._holders[name].discard(container_id)
        unused = [name for name in released if not self._holders[name]]
        for name in unused:
            del self._holders[name]
        return [self._start_operation(name, partial(self._unmount, name)) for name in unused]

    def _start_operation(self, name: str, operation: Callable[[], None]) -> asyncio.Task[SwarmError | None]:
        work = self._tasks.create_task(self._run_locked(name, operation))
        self._operations.add(work)
        work.add_done_callback(self._operations.discard)
        return work

    async def _run_locked(self, name: str, operation: Callable[[], None]) -> SwarmError | None:
        """Run `operation` under the volume's lock. Errors are returned, since the caller may have timed out."""
        async with self._locks.setdefault(name, asyncio.Lock()):
            try:
                await run_in_dedicated_thread(operation, name=f"volume {name}")
            except SwarmError as error:
                return error
            except OSError as error:
                log.error("cannot mount or unmount a volume", volume=name, error=error)
                return FailedPrecondition(f"volume {name}: {error}", remedy="See this node's runtime.log.")
        return None

    # In threads

    def _mount(self, name: str, origin: VolumeOrigin, container_id: str) -> None:
        holders = self._holders.get(name, set())
        if container_id not in holders:
            return  # the caller has timed out
        others = sorted(holders - {container_id})
        origin_changed = self._volumes.origin_of(name) != origin
        point = self._mounted_at(name)
        if point is not None and others:
            if origin_changed:
                raise FailedPrecondition(
                    f"volume {name} is mounted with other options for {', '.join(others)}",
                    remedy="Stop those containers first, or give the volume another name.",
                )
            # A dead server blocks only this thread. `stat` is not enough, since it may be answered from a cache.
            os.statvfs(point)
            return
        if point is not None:
            self._detach(name, point)
        was_used = path_exists(self._volumes.directory(name))
        former_origin = self._volumes.origin_of(name) if was_used else origin
        self._volumes.set_origin(name, origin)
        try:
            self._mounter.mount(self._file_system(name, origin), self._volumes.directory(name))
        except FailedPrecondition as error:
            self._volumes.set_origin(name, former_origin)  # for the rollback of the update that has brought the options
            raise FailedPrecondition(f"volume {name}: {error.message}", remedy=error.remedy) from error

    def _file_system(self, name: str, origin: VolumeOrigin) -> FileSystem:
        if origin.driver:
            return FileSystem("", self._plugins.mount(name, origin), recursive=True)
        return file_system_of(origin.options, self._resolve)

    def _unmount(self, name: str) -> None:
        point = self._mounted_at(name)
        if point is not None and name not in self._holders:
            self._detach(name, point)

    def _detach(self, name: str, point: Path) -> None:
        self._mounter.unmount(point)
        if driver := self._volumes.origin_of(name).driver:
            self._plugins.unmount(name, driver)

    def _mounted_at(self, name: str) -> Path | None:
        point = self._volumes.mount_points().get(name)
        return point if point in self._mounter.mounted(self._volumes.root) else None
