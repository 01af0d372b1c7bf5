"""The local record of one task: its assignment and its observed status.

Every change is journaled and reported to the managers. Both the observed and the desired state only move forward.
"""

import sys
from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.procfs import machine_identity, read_stat
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.rules.tasks.task_waits import PHASES
from pyswarm.common.specs.storage.replica_volumes import with_added_volumes
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import ContainerStatus, HostFolder, Listeners, TaskStatus, WrittenFiles
from pyswarm.proto.model.reasons import WAIT_CODES, StateReason, Why
from pyswarm.proto.model.spec import ContainerSpec, TaskSpec, configs_of, named_containers, secrets_of
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.journal import AcceptedTask

log = get_logger(__name__)


class TaskRecord:
    def __init__(self, accepted: AcceptedTask, context: TaskContext) -> None:
        self.accepted = accepted
        self._journal = context.journal
        self._report = context.report
        self._clock = context.clock

    @property
    def task_id(self) -> str:
        return self.accepted.task.id

    @property
    def status(self) -> TaskStatus:
        return self.accepted.status

    @property
    def state(self) -> TaskState:
        return self.accepted.status.state

    @property
    def desired(self) -> TaskState:
        return self.accepted.task.desired_state

    @property
    def unserved_ports(self) -> frozenset[int]:
        """The ports that an update waits for, and on which the task was not listening at the last poll."""
        wait, listeners = self.accepted.task.port_wait, self.status.listeners
        return frozenset(wait.ports).difference(listeners.ports) if wait and listeners else frozenset()

    def update_assignment(self, assignment: AcceptedTask) -> None:
        """Apply a new version of the assignment. The desired state never moves backwards.

        A task's spec never changes either, except for files that are replaced in place. Its ports may become private or
        public.
        """
        before = self.accepted
        if assignment.task.desired_state > before.task.desired_state:
            self.accepted = replace(self.accepted, task=assignment.task)
        elif before.task.drain_connections_until and not assignment.task.drain_connections_until:
            self.end_connection_draining()
        if assignment.task.port_wait != self.accepted.task.port_wait:
            task = replace(self.accepted.task, port_wait=assignment.task.port_wait)
            self.accepted = replace(self.accepted, task=task)
        if assignment.task.required_folders != self.accepted.task.required_folders:
            task = replace(self.accepted.task, required_folders=assignment.task.required_folders)
            self.accepted = replace(self.accepted, task=task)
        if assignment.task.files_fate and not self.accepted.task.files_fate:
            task = replace(self.accepted.task, files_fate=assignment.task.files_fate)
            self.accepted = replace(self.accepted, task=task)
        if assignment.task.keeps_volumes and not self.accepted.task.keeps_volumes:
            self.accepted = replace(self.accepted, task=replace(self.accepted.task, keeps_volumes=True))
        if replaced := _with_files(before.spec, assignment.spec):
            self.accepted = replace(self.accepted, spec=replaced)
        if assignment.ports != before.ports:
            self.accepted = replace(self.accepted, ports=assignment.ports)
        if assignment.metadata_access is not before.metadata_access:
            self.accepted = replace(self.accepted, metadata_access=assignment.metadata_access)
        if self.accepted != before:
            self._persist()

    def set_desired_state(self, desired: TaskState) -> None:
        """Set a desired state locally, without the managers. It is journaled with the next state change."""
        self.accepted = replace(self.accepted, task=replace(self.accepted.task, desired_state=desired))

    def end_connection_draining(self) -> None:
        self.accepted = replace(self.accepted, task=replace(self.accepted.task, drain_connections_until=0))

    def record_state(
        self,
        state: TaskState,
        message: Why,
        err: Why = "",
        *,
        container: pb.Container | None,
        node_condition: str = "",
        discarded_files: WrittenFiles | None = None,
        is_checked: bool = False,
        was_unreached: bool = False,
    ) -> None:
        """Record a state, then report it.

        Raises OSError if a state that the container's start depends on cannot be journaled; the container is then not
        started.
        """
        assert state >= self.state, f"task {self.task_id} cannot go from {self.state} back to {state}"
        why = err or message
        if state.is_terminal and self.state < TaskState.STARTING and earlier_of(self.accepted.task).files_task_id:
            container = None  # it has not taken its predecessor's files: see rules/storage/container_files.py
        status = TaskStatus(
            state=state,
            timestamp=self._clock.now(),
            message=_message_text(state, message),
            err=str(err),
            reason=why if isinstance(why, StateReason) else None,
            container_status=_container_status(container),
            is_shut=self.accepted.is_shut and state is TaskState.RUNNING,
            node_condition=node_condition,
            host_ports=self.status.host_ports,
            # An ended task's listeners are kept only if they explain why its update failed.
            listeners=self.status.listeners if state <= TaskState.RUNNING or self.unserved_ports else None,
            discarded_files=discarded_files,
            folders=self.status.folders,
            named_volumes=self.status.named_volumes,
            is_checked=(is_checked or self.status.is_checked) and state is TaskState.RUNNING,
            was_unreached=was_unreached,
            was_started=state.is_terminal and container is not None and container.started_at > 0,
        )
        if state <= TaskState.STARTING:
            self._journal.write(replace(self.accepted, status=status))
            self.accepted = replace(self.accepted, status=status)
        else:
            self.accepted = replace(self.accepted, status=status)
            self._persist()
        self._report(self.task_id, status)
        # The managers show intermediate states; logging each one took as long as journaling it.
        log_at_level = log.info if state >= TaskState.RUNNING else log.debug
        details = {"err": status.err} if err else {}
        log_at_level("task state changed", task=self.task_id, state=state.name.lower(), **details)

    def report_wait_reason(self, reason: StateReason) -> None:
        """Report what the task is waiting for in its current state. Not journaled: a new agent detects it again."""
        status = replace(self.status, message=_message_text(self.state, reason), err="", reason=reason)
        self.accepted = replace(self.accepted, status=status)
        self._report(self.task_id, status)

    def record_host_ports(self, host_ports: tuple[int, ...]) -> None:
        """Journal the ports chosen for the task, which are reported with its next status. Raises OSError."""
        accepted = replace(self.accepted, status=replace(self.status, host_ports=host_ports))
        self._journal.write(accepted)
        self.accepted = accepted

    def record_listeners(self, listeners: Listeners) -> None:
        """Record what the task listens on. Before it runs, that is reported with its next status or wait reason."""
        self.accepted = replace(self.accepted, status=replace(self.status, listeners=listeners))
        if self.state is TaskState.RUNNING:
            self._persist()
            self._report(self.task_id, self.status)

    def record_folders(self, folders: tuple[HostFolder, ...]) -> None:
        """Record the state of the host folders. Before the task starts, that is reported with its next status."""
        if folders != self.status.folders:
            self.accepted = replace(self.accepted, status=replace(self.status, folders=folders))
            if self.state >= TaskState.STARTING:
                self._persist()
                self._report(self.task_id, self.status)

    def record_named_volumes(self, volumes: Sequence[ReplicaVolume], *, is_complete: bool = True) -> None:
        """Before the task is prepared, they are journaled and reported with its next status."""
        accepted = replace(self.accepted, has_named_volumes=is_complete)
        if volumes:
            status = replace(self.status, named_volumes=tuple(volumes))
            accepted = replace(accepted, spec=with_added_volumes(accepted.spec, volumes), status=status)
        has_changed, self.accepted = accepted != self.accepted, accepted
        if has_changed and self.state >= TaskState.READY:
            self._persist()
            self._report(self.task_id, self.status)

    def set_boot(self, boot: str) -> None:
        """Set in which boot of the machine the task was prepared. It is journaled with the next state."""
        self.accepted = replace(self.accepted, boot=boot)

    def record_finished_hook(self) -> None:
        """Raises OSError."""
        accepted = replace(self.accepted, finished_hooks=self.accepted.finished_hooks + 1)
        self._journal.write(accepted)
        self.accepted = accepted

    def record_initialized(self) -> None:
        """Record that the task has its predecessor's initialized task volumes. Raises OSError."""
        accepted = replace(self.accepted, is_initialized=True)
        self._journal.write(accepted)
        self.accepted = accepted

    def record_readiness(self, message: Why, *, is_shut: bool, container: pb.Container | None) -> None:
        """Record whether a task that runs gets connections."""
        self.accepted = replace(self.accepted, is_shut=is_shut)
        self.record_state(TaskState.RUNNING, message, container=container)

    def forget(self) -> None:
        self._journal.remove(self.task_id)

    def _persist(self) -> None:
        """Journal the task, best effort: the next agent can also recover this from the container and the managers."""
        try:
            self._journal.write(self.accepted)
        except OSError as error:
            log.warning("failed to write a task to the journal", task=self.task_id, reason=error)


def _message_text(state: TaskState, message: Why) -> str:
    is_wait = isinstance(message, StateReason) and message.code in WAIT_CODES
    return f"{PHASES.get(state, 'starting')}: {message}" if is_wait else str(message)


def has_rebooted_since(boot: str) -> bool:
    """`boot` is an earlier `boot_identity`, or "" if none was recorded."""
    return bool(boot) and boot != boot_identity()


def boot_identity() -> str:
    """Return a value that changes at each boot. A node in a container may get the same pid namespace number again."""
    if sys.platform == "win32":
        return ""  # there is no /proc, and Docker Engine sets a container up when it starts it
    init = read_stat(1)
    return f"{machine_identity()} {init.start_ticks if init is not None else 0}"


def _container_status(container: pb.Container | None) -> ContainerStatus | None:
    if container is None:
        return None
    return ContainerStatus(
        container_id=container.id,
        pid=container.pid,
        exit_code=container.exit_code,
        oom_killed=container.oom_killed,
        layer_full=container.layer_full,
    )


def _with_files(current: TaskSpec, received: TaskSpec) -> TaskSpec | None:
    """Return the spec with the files that the managers sent; None if they are unchanged."""
    if (secrets_of(current), configs_of(current)) == (secrets_of(received), configs_of(received)):
        return None
    received_by_name = named_containers(received)

    def updated(before: ContainerSpec, after: ContainerSpec) -> ContainerSpec:
        return replace(before, secrets=after.secrets, configs=after.configs)

    companions = tuple(
        replace(c, container_spec=updated(c.container_spec, received_by_name.get(c.name, c.container_spec)))
        for c in current.companions
    )
    main = updated(current.container_spec, received.container_spec)
    return replace(current, container_spec=main, companions=companions)
