"""Create, start, wait for and remove containers, each operation under the container's lock.

`inventory.py` holds their records, `exits.py` handles their exits and `stopping.py` stops them. `lifecycle.py` decides
which operation is allowed in which phase.
"""

import asyncio

from pyswarm.agent_runtime.container.endings import Endings
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.facts import Started
from pyswarm.agent_runtime.container.images import ImageStore
from pyswarm.agent_runtime.container.inventory import Inventory, not_found
from pyswarm.agent_runtime.container.kept_volumes import KeptVolumes
from pyswarm.agent_runtime.container.launch import CannotStart, Launcher
from pyswarm.agent_runtime.container.life import Do, Wish, grant
from pyswarm.agent_runtime.container.lives import renewals
from pyswarm.agent_runtime.container.logs.drivers import settings_of
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.record import Created, Ending, Record, check_id, fingerprint, parse_signal
from pyswarm.agent_runtime.container.removal import Removals
from pyswarm.agent_runtime.container.stopping import Stopping
from pyswarm.agent_runtime.container.turns import Turns
from pyswarm.agent_runtime.kernel.process import open_pidfd
from pyswarm.agent_runtime.kernel.trees import remove_tree
from pyswarm.proto.clock import Clock
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb

_OF_A_TASK = "the service's spec"
_NOT_STARTED = 128
"""Docker's exit code for a start that failed before the program was looked up."""


class Containers:
    """`tasks` owns what containers need in the background; it must outlive every call."""

    def __init__(
        self,
        *,
        inventory: Inventory,
        turns: Turns,
        stopping: Stopping,
        endings: Endings,
        launcher: Launcher,
        preparer: Preparer,
        images: ImageStore,
        removals: Removals,
        kept: KeptVolumes,
        clock: Clock,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._inventory = inventory
        self._turns = turns
        self._stopping = stopping
        self._endings = endings
        self._launcher = launcher
        self._spec_of = preparer.spec_of
        self._state = preparer.state
        self._images = images
        self._removals = removals
        self._kept = kept
        self._clock = clock
        self._tasks = tasks

    async def create(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        """Create a container and hold it ready to start. An existing one with the same config is returned as it is. A
        restartable container is only files until it is started.
        """
        check_id(container_id)
        if (same := self._existing(container_id, config)) is not None:
            return same.record.to_message()
        if config.restartable:
            return await self._turns.carry_out(self._create_to_last(container_id, config))
        entry = await self._create(container_id, config)
        return await self._turns.carry_out(self._hold_in_turn(entry))

    async def _create_to_last(self, container_id: str, config: pb.ContainerConfig) -> pb.Container:
        entry = await self._create(container_id, config)
        entry.spec = None  # each start gets a new network namespace
        async with entry.turn:
            self._inventory.check_present(entry)
            await self._kept.fill(entry.record)
            try:
                if not config.volatile:
                    await asyncio.to_thread(self._state.sync, container_id)
                return entry.record.to_message()
            except OSError as error:
                failure = error
        await self._remove_in_turn(entry, Wish.REMOVE_BY_FORCE, with_volumes=True)
        raise FailedPrecondition(
            f"failed to write container {container_id} to this node's disk: {failure.strerror}",
            remedy=f"Free disk space, or repair the disk: `df -h {self._state.root}`.",
        ) from failure

    async def run(self, container_id: str, config: pb.ContainerConfig, *, remove: bool) -> pb.Container:
        """Create and run a container; return it when it has stopped and, with `remove`, has been removed.

        This is the fastest path, as the container is never held; its files are erased in the background afterwards. If
        the caller disconnects, the container is left as it is. Raises the same errors as `create` and `start`.
        """
        check_id(container_id)
        entry = self._existing(container_id, config) or await self._create(container_id, config)
        entry.goes_at_its_end = remove
        try:
            return (await self._turns.carry_out(self._live(entry))).to_message()
        finally:
            entry.goes_at_its_end = False

    async def _live(self, entry: Entry) -> Record:
        """Start a container and wait for it to exit; return its final record."""
        try:
            await self._start_in_turn(entry)
            await entry.ended.wait()
            return entry.record
        finally:
            is_there = self._inventory.find(entry.record.id) is entry
            if entry.goes_at_its_end and entry.record.last_life is not None and not entry.record.is_alive and is_there:
                await self._remove_in_turn(entry, Wish.REMOVE, erase_later=True, with_volumes=True)

    async def _create(self, container_id: str, config: pb.ContainerConfig) -> Entry:
        image = await self._images.resolve(config.image)
        self._inventory.wanted_images.add(image.id)
        created = Created(
            created_at=self._clock.now(),
            image_id=image.id,
            layers=tuple(str(layer) for layer in image.layers),
            image=dict(image.config.get("config") or {}),
            request=fingerprint(config) if config.restartable or config.keeps_volumes or config.volumes_from else "",
        )
        record = self._kept.settled(Record(container_id, config, created))
        spec = self._spec_of(container_id, record.config, created.image)
        if config.stop_signal:
            parse_signal(config.stop_signal)
        settings_of(config)
        await self._kept.make(record)
        # Another caller may have created it while the image was resolved. There is no await from here on.
        if (same := self._existing(container_id, config)) is not None:
            return same
        self._state.create(record)
        entry = Entry(self._kept.described(record), self._state.path(container_id), self._tasks)
        entry.spec = spec
        self._inventory.add(entry)
        return entry

    def _existing(self, container_id: str, config: pb.ContainerConfig) -> Entry | None:
        entry = self._inventory.find(container_id)
        if entry is not None and not entry.record.was_asked_for(config):
            raise AlreadyExists(
                f"container {container_id} exists with another config", remedy="Remove it first, or use another id."
            )
        return entry

    async def _hold_in_turn(self, entry: Entry) -> pb.Container:
        async with entry.turn:
            self._inventory.check_present(entry)
            if entry.record.state == pb.CREATED and entry.held is None:
                await self._launcher.hold(entry)
            return entry.record.to_message()

    async def start(self, container_id: str, network: pb.StartContainerInRequest | None = None) -> pb.Container:
        """Start a created container; return once its program has been executed. A running one is left alone.

        A container that cannot be started is stopped permanently, with the reason in `error`; the same reason is raised
        as FailedPrecondition. A restartable one stays created instead. It may also be started after it has stopped, and
        with a different `network`.
        """
        entry = self._inventory.entry(container_id)
        if network is not None and not entry.record.config.restartable:
            raise FailedPrecondition(
                f"container {container_id} has the network that it was created with", remedy="Start it without one."
            )
        return (await self._turns.carry_out(self._start_in_turn(entry, network))).to_message()

    async def _start_in_turn(self, entry: Entry, network: pb.StartContainerInRequest | None = None) -> Record:
        async with entry.turn:
            self._inventory.check_present(entry)
            if grant(entry.record, Wish.START) is Do.LAUNCH:
                if entry.record.config.restartable:
                    await renewals.renew(self._inventory, entry, network)
                await self._start(entry)
            return entry.record

    async def _start(self, entry: Entry) -> None:
        is_restartable = entry.record.config.restartable
        entry.is_starting = True
        try:
            started = await self._launcher.start(entry)
        except CannotStart as error:
            entry.close_output()
            outcome = Ending(error.exit_code, self._clock.now(), error=error.reason)
            if is_restartable:
                if entry.record.exited is not None:
                    self._endings.release(entry.record.id)
                renewals.note_failure(self._inventory, entry, outcome)
            else:
                self._endings.end_without_remains(entry, outcome)
            usual = f"Correct {'its command' if is_restartable else _OF_A_TASK} or its image."
            raise FailedPrecondition(error.reason, remedy=usual if error.remedy is None else error.remedy) from error
        finally:
            entry.is_starting = False
        if is_restartable:
            entry.audience.begin(started.process.pid)
        if entry.pidfd is None:
            entry.pidfd = open_pidfd(started.process)
        self._endings.follow_up(entry, self._inventory.learn(entry, Started(started.process, started.at)))

    async def note_failed_start(self, container_id: str, reason: str) -> pb.Container:
        """Record a start that failed for `reason` on a restartable container that is not running."""

        async def fail(entry: Entry) -> None:
            if entry.record.config.restartable and grant(entry.record, Wish.START) is Do.LAUNCH:
                await renewals.renew(self._inventory, entry, None)
                renewals.note_failure(self._inventory, entry, Ending(_NOT_STARTED, self._clock.now(), error=reason))

        return await self._turns.in_turn(container_id, fail)

    async def in_turn(self, container_id: str) -> pb.Container:
        """Return a container once the operations in progress on it have finished."""
        async with self._turns.turn(container_id) as entry:
            return entry.record.to_message()

    async def wait(self, container_id: str) -> pb.Container:
        """Return when the container has stopped. Raises NotFound if it is removed meanwhile, or was never there."""
        entry = self._inventory.entry(container_id)
        await entry.ended.wait()
        if entry.record.outcome is None:
            raise not_found(container_id)
        return entry.record.to_message()

    async def rename(self, container_id: str, name: str) -> pb.Container:
        return await self._turns.in_turn(container_id, lambda entry: renewals.rename(self._inventory, entry, name))

    def resize(self, container_id: str, size: pb.TerminalSize) -> pb.Container:
        """Resize the terminal of a running container; does nothing if it has none."""
        entry = self._inventory.entry(container_id)
        grant(entry.record, Wish.RESIZE)
        if entry.terminal is not None:
            entry.terminal.resize(size.rows, size.columns)
        self._inventory.events.tell("resize", entry.record, height=size.rows, width=size.columns)
        return entry.record.to_message()

    async def remove(self, container_id: str, *, force: bool, with_volumes: bool = False) -> None:
        """Remove a container and all its files. A running one is killed with `force`, and rejected without.

        `with_volumes`: also remove its anonymous volumes, unless another container uses them.
        """
        wish = Wish.REMOVE_BY_FORCE if force else Wish.REMOVE
        entry = self._inventory.entry(container_id)
        erase_later = entry.record.config.restartable and entry.record.config.volatile
        await self._turns.carry_out(
            self._remove_in_turn(entry, wish, erase_later=erase_later, with_volumes=with_volumes)
        )

    async def _remove_in_turn(
        self, entry: Entry, wish: Wish, *, erase_later: bool = False, with_volumes: bool = False
    ) -> None:
        async with entry.turn:
            self._inventory.check_present(entry)
            if grant(entry.record, wish) is Do.KILL:
                await self._stopping.kill_all(entry)
            await self._launcher.let_go(entry)
            if entry.record.outcome is not None:
                await entry.cleaned.wait()
            left = [self._state.discard(entry.record.id)]
            entry.dismiss_audience(None)
            entry.close()
            # Docker emits the volumes' destroy events before the container's.
            left += self._kept.take_away_anonymous(entry.record) if with_volumes else ()
            self._inventory.drop(entry)
        for discarded in left:
            if erase_later:
                await self._removals.add(discarded)
            else:
                await asyncio.to_thread(remove_tree, discarded)

    def close(self) -> None:
        """Detach from all containers; they keep running. Operations in progress are cancelled; the next daemon cleans
        up.
        """
        self._turns.close()
        for entry in self._inventory:
            entry.abandon()
