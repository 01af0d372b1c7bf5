"""Keep a task from starting while another container of this node writes storage that it must not share.

The scheduler already keeps such tasks apart. This check covers what it cannot know: containers that the managers have
forgotten (after a restore, or when the node was away for long), and standalone containers. The rule is in
`common/rules/mount_claims.py`.
"""

from collections import defaultdict
from collections.abc import Callable

from pyswarm.common.rules.mount_claims import Claim, Writer, blocking_claim, claims_of
from pyswarm.common.values.container_name import CONTAINER_LABEL, task_id_of
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.reasons import ReasonCode, Why
from pyswarm.proto.model.spec import Mount, mounts_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.template_values import template_values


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
        self._starting: set[str] = set()
        self._active: defaultdict[str, set[str]] = defaultdict(set)
        """The ids of starting tasks and live containers, by the keys of their claims."""
        self._wakers: dict[str, Callable[[], None]] = {}

    def acquire(self, task_id: str, wake: Callable[[], None]) -> Why:
        """Let a task start its container and return "", or return why it must wait; `wake` is then called later."""
        waiter = self._tasks.get(task_id)
        if waiter is None or task_id in self._starting or task_id in self._containers:
            return ""
        for holder_id in sorted({id for claim in waiter.claims for id in self._active.get(claim.key, ())}):
            holder = self._tasks.get(holder_id.partition("/")[0]) or self._containers[holder_id]
            if (claim := blocking_claim(waiter, holder)) is not None:
                self._wakers[task_id] = wake
                return _wait_reason(claim, holder)
        self._starting.add(task_id)
        self._activate(waiter)
        return ""

    def assign(self, accepted: AcceptedTask) -> None:
        """Record a new task, or a new desired state of a known one."""
        task, mounts = accepted.task, mounts_of(accepted.spec)
        if mounts and (claims := claims_of(mounts, template_values(accepted, self._node_id, self._node))):
            is_removed = task.desired_state >= TaskState.REMOVE
            self._tasks[task.id] = Writer(
                task.id, accepted.service_name, task.slot, claims, "", not task.is_wanted, is_removed
            )
            if accepted.spec.companions and accepted.status.state >= TaskState.STARTING:
                # A previous agent allowed it to start.
                self._starting.add(task.id)
                self._activate(self._tasks[task.id])

    def unassign(self, task_id: str) -> None:
        """Mark a task as stopping, because the managers have deleted it."""
        if (writer := self._tasks.get(task_id)) is not None:
            self._tasks[task_id] = writer._replace(is_stopping=True, is_removed=True)

    def task_ended(self, task_id: str) -> None:
        """The task will start no more containers. Its container still counts as a writer while it is alive."""
        self._wakers.pop(task_id, None)
        self._starting.discard(task_id)
        if task_id not in self._containers and (writer := self._tasks.pop(task_id, None)) is not None:
            self._deactivate(writer)

    def observe(self, container: pb.Container) -> None:
        """Record the runtime's latest report of any container on the node."""
        if not container.removed and container.state in (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED):
            if container.id not in self._writer_ids and (writer := _container_writer(container)).claims:
                self._writer_ids[container.id] = writer.id
                self._containers[writer.id] = writer
                self._activate(writer)
        elif (writer_id := self._writer_ids.pop(container.id, None)) is not None:
            self._deactivate(self._containers.pop(writer_id))
            # A task of one container runs once, so its claims end with the container.
            self.task_ended(writer_id)

    def _activate(self, writer: Writer) -> None:
        for claim in writer.claims:
            self._active[claim.key].add(writer.id)

    def _deactivate(self, writer: Writer) -> None:
        keys = {claim.key for claim in writer.claims}
        for key in keys:
            self._active[key].discard(writer.id)
            if not self._active[key]:
                del self._active[key]
        for task_id in [id for id in self._wakers if any(claim.key in keys for claim in self._tasks[id].claims)]:
            self._wakers.pop(task_id)()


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
