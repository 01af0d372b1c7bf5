"""What a task remembers of the earlier tasks of its slot, so that no decision needs the task history."""

from collections.abc import Mapping

from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.strict import Struct


class TaskExit(Struct, frozen=True, omit_defaults=True, gc=False):
    """How a task ended by itself. The task may have been deleted since."""

    task_id: str = ""
    spec_version: int = 0
    state: TaskState = TaskState.NEW
    created_at: float = 0.0
    ended_at: float = 0.0
    cause: str = ""
    ran_seconds: float = 0.0
    exit_code: int = 0
    layer_full: bool = False


class LackedFolder(Struct, frozen=True, omit_defaults=True, gc=False):
    """A host folder for lack of which a task was withdrawn from a node."""

    node_id: str = ""
    path: str = ""


class RestartTracker(Struct, frozen=True, omit_defaults=True, gc=False):
    """How a slot's earlier tasks of one version have ended. Tasks that the cluster stopped do not count."""

    restarts: int = 0
    """The exits that count against the restart policy's `max_attempts`."""
    restart_times: tuple[float, ...] = ()
    """The restarts within the policy's window, if it has one."""
    quick_exits: int = 0
    """The exits in a row after less than the policy's longest delay. Each doubles the delay."""
    node_faults: int = 0
    """The tasks in a row that their nodes failed to start."""
    unplanned_exits: int = 0
    """The exits in a row of a program that should keep running."""
    crashes: int = 0
    """How many of the latest came within a minute of their start. The first was at `crashing_since`."""
    crashing_since: float = 0.0
    last_exit: TaskExit | None = None
    """None once a later task has run stably and was stopped."""
    has_completed: bool = False
    lacked_folders: tuple[LackedFolder, ...] = ()
    """Since the slot last ran; one for each node."""
    failure_times: tuple[float, ...] = ()
    """When the latest tasks failed, for any reason. No more are kept than make a service unstable."""


class EarlierAttempts(Struct, frozen=True, omit_defaults=True, gc=False):
    """Written once, in the commit that creates a successor. `tracker` is about the successor's own version."""

    tracker: RestartTracker = RestartTracker()
    version_in_use: int = 0
    """The spec version whose program last had the slot to itself; 0 if none has started."""
    overlaps: bool = False
    """Whether the task starts while its predecessor still runs."""
    rejected_version: int = 0
    """The version of an update, if its last task in this slot could not be prepared."""
    update_failure: TaskExit | None = None
    """The failure that an unfinished update counts for this slot."""
    drained_node_id: str = ""
    """The drained node that the slot has left. The tasks that are bound to that node stop once this one has started."""
    data_changed_at: float = 0.0
    """When the slot last got a task that writes other volumes or host paths than its predecessor; 0 if never."""
    follows_worker: bool = False
    """For a persistent replica: whether the running task that it replaces was known not to listen on any port."""
    files_task_id: str = ""
    files_node_id: str = ""
    """For a persistent replica: the task with whose containers' files it continues, and that task's node."""
    fallback_files_task_id: str = ""
    """For a persistent replica: the task with whose files it continues if its update is rolled back or undone."""
    has_served: bool = False
    """Whether an earlier task, of any version, has passed a check or listened."""


class Booking(Struct, frozen=True, omit_defaults=True, gc=False):
    """The room on a node that a slot keeps for its next task.

    The keys of `amounts` are "cpus" (in billionths), "memory" (in bytes), "pids", "generic KIND" and "port 80/tcp".
    """

    node_id: str = ""
    amounts: Mapping[str, int] = {}


class NodeFailure(Struct, frozen=True, omit_defaults=True, gc=False):
    """A recent failure on a node of an earlier task of the same slot and version."""

    node_id: str = ""
    failed_at: float = 0.0
    is_failed_start: bool = False
    """Whether the program never ran, and the slot has not run on that node since."""
    is_node_fault: bool = False
