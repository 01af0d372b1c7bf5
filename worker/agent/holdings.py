"""What a task has on its node: its image, its network, its files, its container.

They are prepared in this order, each with what those before it have given, and released in the other. An agent that was
restarted in the middle, or failed halfway, does not know how far it got, and need not: preparing again gives the same,
and releasing what is not there does nothing.

Not here: what comes and goes while a container runs, as its open ports and its health checks (`controller.py`).
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.codec.powers import powers_of, remedy_for, why_not
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.container_config import container_config, values_of, with_values
from pyswarm.worker.agent.images import Fetched
from pyswarm.worker.agent.journal import Accepted
from pyswarm.worker.agent.network_wish import wish_of
from pyswarm.worker.agent.wait_reporter import WaitReason
from pyswarm.worker.agent.workplace import Workplace
from pyswarm.worker.network.networks import Joined

log = get_logger(__name__)


class Given(Struct, frozen=True):
    """What has been prepared so far."""

    image: Fetched | None = None
    joined: Joined | None = None
    files: tuple[Mount, ...] = ()
    container: pb.Container | None = None
    report_wait: Callable[[WaitReason], None] = lambda _: None
    """Call it before a step that can block. If the step lasts, `service ps`, `why` and deploys show the reason."""


class Holding(Protocol):
    """One thing that tasks have on their node. It keeps nothing about a single one of them."""

    may_take_long: bool
    """Preparing waits for others, as a registry. It is given up when the task may not run any more."""

    outlives_its_task: bool
    """It is kept of a task that has ended, until managers forget that."""

    async def prepare(self, task: Accepted, given: Given) -> Given:
        """Return what was given so far and what this adds. Raises SwarmError or OSError when it cannot be had."""

    async def release(self, task_id: str) -> None:
        """Take it back, whatever there is of it."""


class ImageHolding:
    """An image stays when its tasks are gone: others may need it, and `pyswarm image prune` finds what nobody does."""

    may_take_long = True
    outlives_its_task = True

    def __init__(self, at: Workplace) -> None:
        self._images = at.images

    async def prepare(self, task: Accepted, given: Given) -> Given:
        reference = task.spec.container_spec.image
        given.report_wait(self._images.status(reference).reason)
        return replace(given, image=await self._images.for_task(reference))

    async def release(self, task_id: str) -> None:
        """Nothing is a single task's."""


class AllowanceHolding:
    """The node's own word on what a task may have: no manager can overrule it."""

    may_take_long = False
    outlives_its_task = False

    def __init__(self, at: Workplace) -> None:
        self._node = at.node

    async def prepare(self, task: Accepted, given: Given) -> Given:
        powers, node = powers_of(task.spec.container_spec), self._node
        if refusal := why_not(powers, node):
            raise FailedPrecondition(f"{refusal} on {node.hostname}", remedy=remedy_for(powers, node, node.hostname))
        return given

    async def release(self, task_id: str) -> None:
        """It has taken nothing."""


class NetworkHolding:
    may_take_long = False
    outlives_its_task = False

    def __init__(self, at: Workplace) -> None:
        self._network = at.network

    async def prepare(self, task: Accepted, given: Given) -> Given:
        given.report_wait("setting up its networks")
        return replace(given, joined=await self._network.join(wish_of(task)))

    async def release(self, task_id: str) -> None:
        await self._network.leave(task_id)


class FilesHolding:
    """Secrets and configs."""

    may_take_long = False
    outlives_its_task = False

    def __init__(self, at: Workplace) -> None:
        self._at = at

    async def prepare(self, task: Accepted, given: Given) -> Given:
        spec = task.spec.container_spec
        if not spec.secrets and not spec.configs:
            return given
        given.report_wait("writing its secrets and configs")
        values = values_of(task, self._at.node_id, self._at.node)
        files = await self._at.secrets.write(task.task.id, with_values(task, values), values)
        return replace(given, files=files)

    async def release(self, task_id: str) -> None:
        self._at.secrets.remove(task_id)


class ContainerHolding:
    """What a container that has ended wrote can be read until its task is forgotten."""

    may_take_long = False
    outlives_its_task = True

    def __init__(self, at: Workplace) -> None:
        self._at = at

    async def prepare(self, task: Accepted, given: Given) -> Given:
        assert given.joined is not None, "a container joins its task's network"
        at = self._at
        config = container_config(task, node_id=at.node_id, node=at.node, joined=given.joined, files=given.files)
        if given.image is not None and given.image.stands_in:
            config.image = given.image.image.id
        given.report_wait(runtime_wait_reason(task, "create"))
        return replace(given, container=await self._at.runtime.create(task.task.id, config))

    async def release(self, task_id: str) -> None:
        try:
            await self._at.runtime.remove(task_id, force=True)
        except NotFound:
            log.debug("the container was gone already", task=task_id)


def runtime_wait_reason(task: Accepted, verb: str) -> str:
    """Return what a call to the runtime waits for. Volumes of plugins and file servers are the likely cause."""
    mounts = task.spec.container_spec.mounts
    volumes = [
        f"{mount.source or mount.target} ({mount.volume.driver or mount.volume.options.get('type', 'local')})"
        for mount in mounts
        if mount.type is MountType.VOLUME and mount.volume and (mount.volume.driver or mount.volume.options)
    ]
    reason = f"waiting for the runtime to {verb} its container"
    return f"{reason} with volume {', '.join(volumes)}" if volumes else reason


def holdings(at: Workplace) -> tuple[Holding, ...]:
    """Return what a task has on this node, in the order in which it is prepared."""
    return AllowanceHolding(at), ImageHolding(at), NetworkHolding(at), FilesHolding(at), ContainerHolding(at)


class Belongings:
    """What one task holds of them. `may_hold`: an agent before this one may have prepared any of it."""

    def __init__(self, task_id: str, all_there_is: Sequence[Holding], *, may_hold: bool) -> None:
        self._task_id = task_id
        self._all = all_there_is
        self._held = len(all_there_is) if may_hold else 0
        """How many of them may be there, from the first on."""
        self.must_go = may_hold
        """Whether any of these goes with the task's end."""
        self._waiting: asyncio.Timeout | None = None

    async def prepare(self, task: Accepted, report_wait: Callable[[WaitReason], None]) -> Given | None:
        """Prepare all of it; None when that was given up."""
        given = Given(report_wait=report_wait)
        for number, holding in enumerate(self._all, start=1):
            self._held = max(self._held, number)
            self.must_go |= not holding.outlives_its_task
            if not holding.may_take_long:
                given = await holding.prepare(task, given)
                continue
            try:
                async with asyncio.timeout(None) as waiting:
                    self._waiting = waiting
                    given = await holding.prepare(task, given)
            except TimeoutError:
                if waiting.expired():
                    return None
                raise
            finally:
                self._waiting = None
        return given

    def give_up(self) -> None:
        """Wait no longer for what takes long: the task may not run any more."""
        if self._waiting is not None:
            waiting, self._waiting = self._waiting, None
            waiting.reschedule(asyncio.get_running_loop().time())

    async def release_what_must_go(self) -> None:
        """Take back what a task that has ended needs no longer."""
        for holding in reversed(self._all[: self._held]):
            if not holding.outlives_its_task:
                await holding.release(self._task_id)
        self.must_go = False

    async def release(self) -> None:
        """Take everything back, also what a power cut had the journal forget."""
        for holding in reversed(self._all):
            await holding.release(self._task_id)
