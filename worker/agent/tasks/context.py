"""The context shared by all tasks of a node: runtime, network, stores, and the node's identity."""

from collections.abc import Callable

from msgspec import Struct, field

from pyswarm.common.clock import Clock
from pyswarm.proto.model.objects import NodeDescription, TaskStatus
from pyswarm.worker.agent.tasks.images import Images
from pyswarm.worker.agent.tasks.journal import Journal
from pyswarm.worker.agent.tasks.wait_reporter import WaitReporter
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.runtime.port import RuntimePort
from pyswarm.worker.secrets.files import SecretFiles


class TaskContext(Struct, frozen=True):
    runtime: RuntimePort
    images: Images
    network: Networks
    secrets: SecretFiles
    journal: Journal
    report: Callable[[str, TaskStatus], None]
    """Report the status of the task with this id to the managers."""
    clock: Clock
    node_id: str
    node: NodeDescription
    waiting: set[WaitReporter] = field(default_factory=set)
    """The reporters of all tasks that are waiting for something now."""
    acquire_mounts: Callable[[str, Callable[[], None]], str] = lambda _task_id, _wake: ""
    """`WriterGuard.acquire`: returns why a task may not start its container yet, or ""."""
