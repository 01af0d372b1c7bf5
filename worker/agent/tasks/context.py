"""The context shared by all tasks of a node: runtime, network, stores, and the node's identity."""

from collections.abc import Awaitable, Callable

from msgspec import Struct, field

from pyswarm.common.clock import Clock
from pyswarm.proto.model.objects import NodeDescription, TaskStatus
from pyswarm.proto.model.reasons import Why
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.agent.interfaces import SecretFilesPort, TaskVolumesPort
from pyswarm.worker.agent.tasks.images import Images
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.agent.tasks.network_request import network_request_of
from pyswarm.worker.agent.tasks.template_values import template_values
from pyswarm.worker.agent.tasks.wait_reporter import WaitReporter
from pyswarm.worker.network.port import NetworkPort
from pyswarm.worker.runtime.port import RuntimePort


async def _never_wait(_task_id: str, _wake: Callable[[], None]) -> Why:
    return ""


class TaskContext(Struct, frozen=True):
    runtime: RuntimePort
    images: Images
    network: NetworkPort
    secrets: SecretFilesPort
    task_volumes: TaskVolumesPort
    journal: Journal
    report: Callable[[str, TaskStatus], None]
    """Report the status of the task with this id to the managers."""
    clock: Clock
    node_id: str
    node: NodeDescription
    waiting: set[WaitReporter] = field(default_factory=set)
    """The reporters of all tasks that are waiting for something now."""
    acquire_mounts: Callable[[str, Callable[[], None]], Awaitable[Why]] = _never_wait
    """`WriterGuard.acquire`: returns why a task may not start its container yet, or ""."""
    update_mounts: Callable[[AcceptedTask], None] = lambda _task: None
    """`WriterGuard.assign`, for a task whose anonymous volumes have got names."""
    affected_service: Callable[[str], str] = lambda _volume: ""
    """`RequiredVolumes.affected_service`: returns the service whose data has vanished with a volume, or ""."""
    has_volume: Callable[[str], bool] = lambda _volume: False
    """Whether a `local` volume of this name exists on the node."""
    paths: NodePaths | None = None
    """None if the containers run on Docker Engine, which has its own socket and volumes."""

    def template_values(self, task: AcceptedTask) -> dict[str, str]:
        """Return the placeholder values of a task that has joined its networks, possibly under a previous agent."""
        if addresses := network_request_of(task).addresses:
            return template_values(task, self.node_id, self.node, addresses[0].address)
        return template_values(task, self.node_id, self.node, self.network.default_address(task.task.id))
