"""Keep a task from starting while another container of this node writes storage that it must not share.

The scheduler already keeps such tasks apart. This check covers what it cannot know: containers that the managers have
forgotten (after a restore, or when the node was away for long), standalone containers, and symbolic links in host
paths. The rule is in `common/rules/storage/mount_claims.py`.
"""

import asyncio
import os
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from pyswarm.common.concurrency.dedicated_thread import run_in_dedicated_thread
from pyswarm.common.log import get_logger
from pyswarm.common.rules.storage.mount_claims import Claim, Writer, blocking_claim, claims_of, with_real_paths
from pyswarm.common.values.container_name import CONTAINER_LABEL, task_id_of
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.reasons import ReasonCode, Why
from pyswarm.proto.model.spec import Mount, mounts_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.active_writers import ActiveWriters, has_exclusive_path, task_id_in
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.template_values import template_values

log = get_logger(__name__)

RESOLVE_TIMEOUT_SECONDS = 5.0


class _Waiter(NamedTuple):
    holder_id: str
    wake: Callable[[], None]


class WriterGuard:
    """A container counts as a writer from when its task may start it until the runtime reports that it has stopped.

    A task with companions counts until it ends, since there are moments when none of its containers runs. Each
    of its live containers also counts by itself, under the writer id `TASKID/NAME`.
    """

    def __init__(self, node_id: str, node: NodeDescription) -> None:
        self._node_id = node_id
        self._node = node
        self._tasks: dict[str, Writer] = {}
        self._containers: dict[str, Writer] = {}
        """Containers that are alive, as their own configuration describes them."""
        self._writer_ids: dict[str, str] = {}
        """The keys of `_containers`, by container id."""
        self._active = ActiveWriters()
        """The starting tasks and live containers, each with the claims that `_writer` returns for it."""
        self._waiters: dict[str, _Waiter] = {}

    async def acquire(self, task_id: str, wake: Callable[[], None]) -> Why:
        """Let a task start its container and return "", or return why it must wait; `wake` is then called later."""
        # Other writers may start meanwhile, and add paths.
        while paths := self._unresolved_paths(task_id):
            real_paths = await asyncio.gather(*map(_resolve_links, paths))
            self._active.add_real_paths(dict(zip(paths, real_paths, strict=True)))

        if not self._needs_turn(task_id):
            return ""

        waiter = with_real_paths(self._tasks[task_id], self._active.real_paths)
        for holder_id in sorted(self._active.competing_ids(waiter)):
            holder = with_real_paths(self._writer(holder_id), self._active.real_paths)
            if (claim := blocking_claim(waiter, holder)) is not None:
                self._waiters[task_id] = _Waiter(holder_id, wake)
                return _wait_reason(claim, holder)

        self._activate(task_id)
        return ""

    def assign(self, accepted: AcceptedTask) -> None:
        """Record a new task, or a new desired state of a known one."""
        if accepted.status.state.is_terminal:
            return  # `task_ended` may have been called already, and nothing else would release its claims

        task, mounts = accepted.task, mounts_of(accepted.spec)
        if mounts and (claims := claims_of(mounts, template_values(accepted, self._node_id, self._node))):
            is_removed = task.desired_state >= TaskState.REMOVE
            self._tasks[task.id] = Writer(
                task.id, accepted.service_name, task.slot, claims, "", not task.is_wanted, is_removed
            )
            self._reindex(task.id)
            # It was allowed to start by a previous agent, or before its anonymous volumes had names.
            has_no_turn = accepted.spec.companions or accepted.status.named_volumes
            if has_no_turn and accepted.status.state >= TaskState.STARTING:
                self._activate(task.id)

    def unassign(self, task_id: str) -> None:
        """Mark a task as stopping, because the managers have deleted it."""
        if (writer := self._tasks.get(task_id)) is not None:
            self._tasks[task_id] = writer._replace(is_stopping=True, is_removed=True)

    def task_ended(self, task_id: str) -> None:
        """The task will start no more containers. Its container still counts as a writer while it is alive."""
        self._waiters.pop(task_id, None)
        if task_id not in self._containers and (writer := self._tasks.pop(task_id, None)) is not None:
            self._active.discard(task_id)
            self._reindex(task_id)
            self._deactivate(writer)

    def observe(self, container: pb.Container) -> None:
        """Record the runtime's latest report of any container on the node."""
        if not container.removed and container.state in (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED):
            if container.id not in self._writer_ids and (writer := _container_writer(container)).claims:
                self._writer_ids[container.id] = writer.id
                self._containers[writer.id] = writer
                self._activate(writer.id)
        elif (writer_id := self._writer_ids.pop(container.id, None)) is not None:
            self._deactivate(self._containers.pop(writer_id))
            # A task of one container runs once, so its claims end with the container.
            self.task_ended(writer_id)

    def _needs_turn(self, task_id: str) -> bool:
        return task_id in self._tasks and task_id not in self._active

    def _writer(self, writer_id: str) -> Writer:
        return self._tasks.get(task_id_in(writer_id)) or self._containers[writer_id]

    def _unresolved_paths(self, task_id: str) -> list[str]:
        """Return the host paths to resolve before a task may start: none, unless an exclusive one is involved."""
        if not self._needs_turn(task_id):
            return []

        claims = self._tasks[task_id].claims
        own_paths = {claim.host_path for claim in claims if claim.host_path}
        involves_exclusive_path = has_exclusive_path(claims) or self._active.has_exclusive_path
        if not own_paths or not involves_exclusive_path:
            return []
        return sorted((own_paths | self._active.host_paths()) - self._active.real_paths.keys())

    def _activate(self, writer_id: str) -> None:
        self._active.put(writer_id, self._writer(writer_id).claims)

    def _reindex(self, task_id: str) -> None:
        """A task's containers have its claims while it is known, and their own before and after that."""
        for writer_id in self._active.ids_of_task(task_id):
            self._activate(writer_id)

    def _deactivate(self, writer: Writer) -> None:
        self._active.discard(writer.id)
        self._active.forget_unused_real_paths()
        for task_id in [id for id, waiter in self._waiters.items() if waiter.holder_id == writer.id]:
            self._waiters.pop(task_id).wake()


async def _resolve_links(path: str) -> str:
    """Return where a path leads, or the path itself if its file system does not answer."""
    resolving = run_in_dedicated_thread(partial(os.path.realpath, path), name="real-path")
    try:
        return await asyncio.wait_for(resolving, RESOLVE_TIMEOUT_SECONDS)
    except TimeoutError:
        log.warning("timed out resolving the symbolic links of a host path; comparing it as written", path=path)
        return path


def _container_writer(container: pb.Container) -> Writer:
    """Describe a container as a writer. If it belongs to a task that the agent does not know, it will be removed."""
    config = container.config
    claims = claims_of([from_message(mount, Mount) for mount in config.mounts], {})
    is_task = "pyswarm.task" in config.labels
    service = config.labels.get("pyswarm.service.name", "")
    name = config.labels.get(CONTAINER_LABEL, "") if is_task else ""
    writer_id = f"{task_id_of(container.id, config)}/{name}" if name else container.id
    return Writer(writer_id, service, 0, claims, is_stopping=is_task, is_removed=is_task)


def _wait_reason(claim: Claim, holder: Writer) -> Why:
    storage = f"exclusive {claim.label}" if claim.is_exclusive else claim.label
    activity = "is still stopping" if holder.is_stopping else "has it mounted for writing"
    if not holder.service:
        return f"waits for {storage}: container {holder.id[:12]} {activity}"
    return ReasonCode.WRITER.of(storage=storage, owner=holder.service, activity=f"({holder.id}) {activity}")
