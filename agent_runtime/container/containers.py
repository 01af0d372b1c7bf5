"""Create, start, wait for and remove containers, each operation under the container's lock.

`inventory.py` holds their records, `exits.py` handles their exits and `stopping.py` stops them. `lifecycle.py` decides
which operation is allowed in which phase.
"""

import asyncio
from dataclasses import dataclass

from msgspec.structs import replace

from pyswarm.agent_runtime.container.changes import Started
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.exits import ExitHandler
from pyswarm.agent_runtime.container.file_settlement import FileSettlement
from pyswarm.agent_runtime.container.file_transfer import FileTransfers
from pyswarm.agent_runtime.container.inventory import Inventory, not_found
from pyswarm.agent_runtime.container.launch import CannotStart, Launcher
from pyswarm.agent_runtime.container.lifecycle import Action, Request, action_for
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.container.logs.archive import LogArchive
from pyswarm.agent_runtime.container.logs.drivers import settings_of, with_default_log_driver
from pyswarm.agent_runtime.container.mounts import etc_mounts, limited_layer
from pyswarm.agent_runtime.container.mounts.database_journals import DatabaseJournals
from pyswarm.agent_runtime.container.mounts.persistent_volumes import PersistentVolumes
from pyswarm.agent_runtime.container.mounts.seeds import VolumeSeeder
from pyswarm.agent_runtime.container.mounts.written_files import WrittenFileKeeper
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.record import (
    ContainerOutcome,
    ContainerRecord,
    Created,
    MountedImage,
    check_id,
    fingerprint,
    parse_signal,
)
from pyswarm.agent_runtime.container.removal import BackgroundEraser
from pyswarm.agent_runtime.container.runs import transitions
from pyswarm.agent_runtime.container.stopping import ContainerStopper
from pyswarm.agent_runtime.container.user_namespaces import choose_first_id
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.kernel.process import open_pidfd
from pyswarm.common.clock import Clock
from pyswarm.common.specs.storage.untracked_files import untracked_files
from pyswarm.common.values.container_name import is_attached_job_config
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, Reason
from pyswarm.proto.model.spec import LogDriver
from pyswarm.proto.v1 import runtime_pb2 as pb

_TASK_CONFIG_SOURCE = "the service's spec"
_START_FAILED_EXIT_CODE = 128
"""Docker's exit code for a start that failed before the program was looked up."""


@dataclass(frozen=True, kw_only=True)
class Containers:
    """Container lifecycle operations. Background work runs in `tasks`, which must outlive every call."""

    inventory: Inventory
    locks: ContainerLocks
    stopping: ContainerStopper
    exit_handler: ExitHandler
    launcher: Launcher
    preparer: Preparer
    images: ImageStore
    seeder: VolumeSeeder
    eraser: BackgroundEraser
    log_archive: LogArchive
    written_files: WrittenFileKeeper
    settlement: FileSettlement
    journals: DatabaseJournals
    persistent_volumes: PersistentVolumes
    clock: Clock
    tasks: asyncio.TaskGroup
    default_log_driver: LogDriver

    async def create(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        """Create a container and its process, which waits to be started. If the container already exists with the same
        config, return it. A restartable container gets no process until it is started.
        """
        check_id(container_id)
        if (existing := self._existing(container_id, config)) is not None:
            return existing.record.to_message()
        if config.restartable:
            return await self.locks.run_shielded(self._create_restartable(container_id, config))
        entry = await self._create(container_id, config)
        if config.keeps_files:
            await self.locks.run_shielded(self._sync_new(entry))
        return await self.locks.run_shielded(self._hold_locked(entry))

    async def _create_restartable(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        entry = await self._create(container_id, config)
        entry.spec = None  # each start gets a new network namespace
        async with entry.lock:
            self.inventory.check_present(entry)
            await self.persistent_volumes.fill(entry.record)
        if config.keeps_files or not config.volatile:
            await self._sync_new(entry)
        return entry.record.to_message()

    async def _sync_new(self, entry: Entry) -> None:
        """Make a new container's record durable, or remove the container and raise FailedPrecondition."""
        container_id = entry.record.id
        async with entry.lock:
            self.inventory.check_present(entry)
            try:
                await asyncio.to_thread(self.preparer.state.sync, container_id)
                return
            except OSError as error:
                failure = error
        await self._remove_locked(entry, Request.REMOVE_BY_FORCE, with_volumes=True)
        raise FailedPrecondition(
            f"failed to write container {container_id} to this node's disk: {failure.strerror}",
            remedy=f"Free disk space, or repair the disk: `df -h {self.preparer.state.root}`.",
        ) from failure

    async def _create(self, container_id: str, config: pb.ContainerConfig) -> Entry:
        self.preparer.check_root(config)
        merged = with_default_log_driver(config, self.default_log_driver)
        is_config_modified = merged is not config or config.restartable or config.keeps_volumes or config.volumes_from
        await self.seeder.seed(config.mounts)
        mounted_images = {mount.source: await self._mounted(mount.source) for mount in config.mounts if mount.is_image}
        image = await self.images.resolve(config.image)
        self.inventory.record_image_use(image.id)
        created = Created(
            created_at=self.clock.now(),
            image_id=image.id,
            layers=tuple(str(layer) for layer in image.layers),
            image=dict(image.config.get("config") or {}),
            request=fingerprint(config) if is_config_modified else "",
            mounted_images=mounted_images,
        )
        has_files = (config.keeps_files or config.sets_files_aside) and not config.files_from
        record = ContainerRecord(container_id, merged, created, has_files=has_files)
        record = self.persistent_volumes.with_resolved_mounts(record)
        spec = self.preparer.spec_of(container_id, record.config, created.image)
        if config.stop_signal:
            parse_signal(config.stop_signal)
        settings_of(merged)
        if config.layer_limit_bytes:
            limited_layer.check_config(config.layer_limit_bytes)
        await self.persistent_volumes.make(record)
        # Another caller may have created it while the image was resolved. There is no await from here on.
        if (existing := self._existing(container_id, config)) is not None:
            return existing
        if config.user_namespace:
            first_id = choose_first_id(config.user_namespace, (entry.record for entry in self.inventory))
            record = replace(record, created=replace(record.created, first_id=first_id))
        self.preparer.state.create(record)
        entry = Entry(
            self.persistent_volumes.with_mount_details(record), self.preparer.state.path(container_id), self.tasks
        )
        entry.spec = spec
        self.inventory.add(entry)
        if layer := self.preparer.state.limited_layer(record):
            await self.locks.run_shielded(self._create_layer(entry, layer))
        return entry

    async def _create_layer(self, entry: Entry, layer: limited_layer.LimitedLayer) -> None:
        try:
            async with entry.lock:
                self.inventory.check_present(entry)
                await asyncio.to_thread(layer.mount)
        except FailedPrecondition:
            await self._remove_locked(entry, Request.REMOVE_BY_FORCE, with_volumes=True)
            raise

    async def _mounted(self, reference: str) -> MountedImage:
        image = await self.images.resolve(reference)
        self.inventory.record_image_use(image.id)
        return MountedImage(image.id, tuple(map(str, image.layers)), tuple(untracked_files(image.config)))

    def _existing(self, container_id: str, config: pb.ContainerConfig) -> Entry | None:
        entry = self.inventory.find(container_id)
        if entry is not None and not entry.record.matches_request(config):
            raise AlreadyExists(
                f"container {container_id} already exists with a different configuration",
                remedy="Remove it first, or use another id.",
            )
        return entry

    async def _hold_locked(self, entry: Entry) -> pb.Container:
        async with entry.lock:
            self.inventory.check_present(entry)
            if entry.record.state == pb.CREATED and entry.held is None:
                await self.launcher.hold(entry)
            return entry.record.to_message()

    async def take_files(self, container_id: str) -> bool:
        """See `FileTransfers.take`."""
        transfers = FileTransfers(
            inventory=self.inventory,
            locks=self.locks,
            launcher=self.launcher,
            state=self.preparer.state,
            written_files=self.written_files,
        )
        return await transfers.take(container_id)

    async def start(self, container_id: str, network: pb.StartContainerInRequest | None = None) -> pb.Container:
        """Start a created container; return once its program has been executed. A running one is left alone.

        A container that cannot be started is stopped permanently, with the reason in `error`; the same reason is raised
        as FailedPrecondition. A restartable one stays created instead. It may also be started after it has stopped, and
        with a different `network`.
        """
        entry = self.inventory.entry(container_id)
        if network is not None and not entry.record.config.restartable:
            raise FailedPrecondition(
                f"container {container_id} cannot change its network after creation",
                remedy="Start it without a network.",
            )
        await self.locks.wait_for_thaw(entry)  # not shielded: a caller that gives up has started nothing
        return (await self.locks.run_shielded(self._start_locked(entry, network))).to_message()

    async def _start_locked(self, entry: Entry, network: pb.StartContainerInRequest | None = None) -> ContainerRecord:
        async with self.locks.locked_for_start(entry):
            self.inventory.check_present(entry)
            if action_for(entry.record, Request.START) is Action.LAUNCH:
                if entry.record.config.restartable:
                    await transitions.prepare_next_run(self.inventory, entry, network)
                if await self.journals.prepare(entry.record, (other.record for other in self.inventory)):
                    await self.launcher.discard_held(entry)
                    await self.journals.restore(entry.record)
                await self._start(entry, has_health_check=network is not None and network.has_health_check)
            return entry.record

    async def _start(self, entry: Entry, *, has_health_check: bool) -> None:
        is_restartable = entry.record.config.restartable
        entry.is_starting = True
        try:
            started = await self.launcher.start(entry)
        except CannotStart as error:
            entry.close_output()
            outcome = ContainerOutcome(error.exit_code, self.clock.now(), error=error.reason)
            if is_restartable:
                if entry.record.exited is not None:
                    self.exit_handler.release(entry.record.id)
                transitions.record_failed_start(self.inventory, entry, outcome)
            else:
                self.exit_handler.finish_without_cleanup(entry, outcome)
            default_remedy = f"Correct {'its command' if is_restartable else _TASK_CONFIG_SOURCE} or its image."
            raise FailedPrecondition(
                error.reason,
                remedy=default_remedy if error.remedy is None else error.remedy,
                reason=Reason.COMMAND_NOT_FOUND if error.exit_code == 127 else "",
            ) from error
        finally:
            entry.is_starting = False
        if is_restartable:
            entry.attached_clients.begin(started.process.pid)
        if entry.pidfd is None:
            entry.pidfd = open_pidfd(started.process)
        root = self.preparer.state.root
        etc_directory = etc_mounts.owner_directory(root, entry.record.config) or f"{root}/{entry.record.id}"
        health = pb.ContainerHealth(status="starting") if has_health_check else None
        change = Started(started.process, started.at, etc_directory, health, entry.prepared_apparmor_profile)
        self.exit_handler.follow_up(entry, self.inventory.apply(entry, change))

    async def note_failed_start(self, container_id: str, reason: str) -> pb.Container:
        """Record a start that failed for `reason` on a restartable container that is not running."""

        async def fail(entry: Entry) -> None:
            if entry.record.config.restartable and action_for(entry.record, Request.START) is Action.LAUNCH:
                await transitions.prepare_next_run(self.inventory, entry, None)
                transitions.record_failed_start(
                    self.inventory, entry, ContainerOutcome(_START_FAILED_EXIT_CODE, self.clock.now(), error=reason)
                )

        return await self.locks.run_locked(container_id, fail)

    async def get_when_idle(self, container_id: str) -> pb.Container:
        """Return a container once the operations in progress on it have finished."""
        async with self.locks.locked(container_id) as entry:
            return entry.record.to_message()

    async def wait(self, container_id: str) -> pb.Container:
        """Wait until the container has stopped. Raises NotFound if it does not exist or is removed meanwhile."""
        entry = self.inventory.entry(container_id)
        await entry.ended.wait()
        if entry.record.outcome is None:
            raise not_found(container_id)
        return entry.record.to_message()

    async def rename(self, container_id: str, name: str) -> pb.Container:
        return await self.locks.run_locked(container_id, lambda entry: transitions.rename(self.inventory, entry, name))

    def resize(self, container_id: str, size: pb.TerminalSize) -> pb.Container:
        """Resize the terminal of a running container; does nothing if it has none."""
        entry = self.inventory.entry(container_id)
        action_for(entry.record, Request.RESIZE)
        if entry.terminal is not None:
            entry.terminal.resize(size.rows, size.columns)
        self.inventory.events.emit("resize", entry.record, height=size.rows, width=size.columns)
        return entry.record.to_message()

    async def keep_written_files(self, container_id: str) -> bool:
        """Keep what an ended task's container wrote into private copies, and return whether there are such files."""
        async with self.locks.locked(container_id) as entry:
            return not entry.record.is_alive and await self.written_files.keep(entry.record, is_last_chance=False)

    async def settle_files(self, container_id: str, *, discard: bool) -> None:
        """See `FileSettlement.settle`. Raises FailedPrecondition if the container runs."""

        async def settle(entry: Entry) -> None:
            if entry.record.is_alive:
                raise FailedPrecondition(f"container {container_id} still uses its files", remedy="Stop it first.")
            await self._wait_until_unmounted(entry)
            await self.journals.save(entry.record)
            await self.settlement.settle(entry, discard=discard)

        await self.locks.run_locked(container_id, settle)

    async def _wait_until_unmounted(self, entry: Entry) -> None:
        await self.launcher.discard_held(entry)
        if entry.record.outcome is not None:
            await entry.cleaned.wait()

    async def remove(
        self,
        container_id: str,
        *,
        force: bool,
        with_volumes: bool = False,
        erase_later: bool = False,
        set_files_aside: bool = False,
    ) -> None:
        """Remove a container and its files, but for a task's log. A running one is removed only with `force`.

        `with_volumes`: also remove its anonymous volumes, unless another container uses them. `erase_later`: return
        before its files are erased. `set_files_aside`: a replica's files become kept files.
        """
        request = Request.REMOVE_BY_FORCE if force else Request.REMOVE
        entry = self.inventory.entry(container_id)
        erase_later |= entry.record.config.restartable and entry.record.config.volatile
        await self.locks.run_shielded(
            self._remove_locked(
                entry, request, erase_later=erase_later, with_volumes=with_volumes, set_files_aside=set_files_aside
            )
        )

    async def _remove_locked(
        self,
        entry: Entry,
        request: Request,
        *,
        erase_later: bool = False,
        with_volumes: bool = False,
        set_files_aside: bool = False,
    ) -> None:
        async with entry.lock:
            self.inventory.check_present(entry)
            if action_for(entry.record, request) is Action.KILL:
                await self.stopping.kill_all(entry)
            await self._wait_until_unmounted(entry)
            await self.journals.save(entry.record)
            await self.written_files.keep(entry.record, is_last_chance=True)
            if set_files_aside and entry.record.has_files:
                await self.settlement.settle(entry, discard=False)
            if layer := self.preparer.state.limited_layer(entry.record):
                await asyncio.to_thread(layer.unmount)
            # The output of `compose run` may be a dump or a shell session, and viewers can read the archive.
            if not is_attached_job_config(entry.record.config):
                self.log_archive.keep(entry.record, entry.log)
            leftovers = [self.preparer.state.discard(entry.record.id)]
            entry.detach_clients(None)
            entry.close()
            # Docker emits the volumes' destroy events before the container's.
            leftovers += self.persistent_volumes.remove_anonymous(entry.record) if with_volumes else ()
            self.inventory.drop(entry)
        for discarded in leftovers:
            if erase_later:
                await self.eraser.add(discarded)
            else:
                await asyncio.to_thread(remove_tree, discarded)

    def close(self) -> None:
        """Detach from the containers, which keep running. The next daemon cleans up after any cancelled operations."""
        self.locks.close()
        for entry in self.inventory:
            entry.abandon()
