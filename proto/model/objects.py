"""Stored objects: spec, status and bookkeeping, as frozen records.

`version` is the Raft index of the commit that last wrote the object (never a counter of its own) and
is set at apply; `created_at` and `updated_at` (seconds since the epoch) are stamped by the proposer.
"""

from collections.abc import Mapping

from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.networks import DataPath, NetworkSpec, NetworkTrouble, Subnet, VirtualAddress
from pyswarm.proto.model.resources import GenericResource, Platform, Resources
from pyswarm.proto.model.spec import (
    ClusterSpec,
    ConfigSpec,
    NodeSpec,
    PortConfig,
    SecretSpec,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import JobState, NodeState, Reachability, Role, TaskState, UpdateState
from pyswarm.proto.model.strict import Struct

STACK_LABEL = "com.docker.stack.namespace"
"""Service label naming the stack it belongs to (Docker's own, so that existing tooling reads it)."""

VERSION_OF_LABEL = "pyswarm.version-of"
VERSION_LABEL = "pyswarm.version"
"""What a version of a secret or config is of, and its number. The first one has neither."""


class UpdateStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    state: UpdateState = UpdateState.UNSET
    started_at: float = 0.0
    completed_at: float = 0.0
    message: str = ""


class JobStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """The present run of a job. `iteration` counts runs; tasks of earlier ones do not count towards it."""

    iteration: int = 0
    state: JobState = JobState.UNSET
    started_at: float = 0.0
    ended_at: float = 0.0
    message: str = ""
    scheduled_at: float = 0.0

    @property
    def is_active(self) -> bool:
        return self.iteration > 0 and self.state in (JobState.UNSET, JobState.RUNNING)


class CronStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """How far a schedule has been followed: what was dealt with once is never dealt with again, whoever leads.

    `since` is when it began to count, `last_at` the last of its moments that was dealt with (seconds since the epoch),
    `forced` the last run by hand, `message` why the last moment went without a run.
    """

    since: float = 0.0
    last_at: float = 0.0
    forced: int = 0
    message: str = ""


class Hold(Struct, frozen=True, omit_defaults=True, gc=False):
    """Why a service has not started yet; with a `remedy` it does not start before somebody does something."""

    why: str = ""
    remedy: str = ""


AS_SENT_BYTES_MAX = 8 * 1024
"""Of an `AsSent`: so much is left in an entry beside the largest service."""


class AsSent(Struct, frozen=True, omit_defaults=True, gc=False):
    """How the request of Docker's API that last wrote a service differed from its spec, to be given back so
    (codec/docker/cluster/docker_form.py). It counts while the spec has this hash. Managers only keep it.

    `left_out` has a bit for each default that was not sent; `kept` is JSON with the members that have no effect.
    """

    spec_hash: bytes = b""
    left_out: int = 0
    kept: bytes = b""


class Service(Struct, frozen=True, omit_defaults=True, gc=False, tag="service"):
    """`spec_version` counts changes of the task template or ports; each has a `Revision`.

    `hold` is there until the services that it depends on are: never again once it has started.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ServiceSpec = ServiceSpec()
    previous_spec: ServiceSpec | None = None
    spec_version: int = 1
    update_status: UpdateStatus = UpdateStatus()
    ports: tuple[PortConfig, ...] = ()
    job_status: JobStatus = JobStatus()
    runs: tuple[JobStatus, ...] = ()
    cron: CronStatus = CronStatus()
    hold: Hold | None = None
    virtual_addresses: tuple[VirtualAddress, ...] = ()
    as_sent: AsSent | None = None

    @property
    def stack(self) -> str:
        """Name of the stack the service belongs to, or ""."""
        return self.spec.labels.get(STACK_LABEL, "")


def revision_id(service_id: str, spec_version: int) -> str:
    return f"{service_id}.{spec_version}"


class Revision(Struct, frozen=True, omit_defaults=True, gc=False, tag="revision"):
    """One version of a service's task template: tasks name it instead of copying the spec.

    Written with the service that introduces it, immutable, deleted by the reaper when it is no longer
    the service's current one and no task names it.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    service_id: str = ""
    spec_version: int = 1
    task_template: TaskSpec = TaskSpec()
    ports: tuple[PortConfig, ...] = ()
    service_name: str = ""


class ContainerStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    container_id: str = ""
    pid: int = 0
    exit_code: int = 0
    oom_killed: bool = False


class TaskStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """`timestamp` is of the state. `running_at` is when a manager first saw it run, kept after its end; 0 if never.

    `is_shut`: it runs, and gets no connections. `node_condition` is the type of the node condition that made the task
    fail, or "" if the node was not at fault.
    """

    state: TaskState = TaskState.NEW
    timestamp: float = 0.0
    message: str = ""
    err: str = ""
    container_status: ContainerStatus | None = None
    running_at: float = 0.0
    is_shut: bool = False
    node_condition: str = ""


class Move(Struct, frozen=True, omit_defaults=True, gc=False):
    """That a task shall be moved elsewhere, why, and since when (seconds since the epoch)."""

    why: str = ""
    since: float = 0.0


class Task(Struct, frozen=True, omit_defaults=True, gc=False, tag="task"):
    """One attempt to run one container. Never restarted, bound to one node for life.

    `slot` is the replica number from 1 (0 for a global service, whose slot is the node). `desired_state` (COMPLETE
    for a job's task, else RUNNING, until it is told to stop) is written by managers only, `status` after ASSIGNED by
    the agent only; both only grow.
    A replacement waits with desired state READY until `start_after` (seconds since the epoch). `why` is the decision
    that made the task, `stop_why` the one that it shall stop. `attempt` counts the tasks that its slot had before it:
    which one is newer does not depend on clocks, for they are set right, and managers' differ.

    `addresses` come with its node: one on each stored network of its revision, in their order.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    service_id: str = ""
    slot: int = 0
    node_id: str = ""
    spec_version: int = 1
    status: TaskStatus = TaskStatus()
    desired_state: TaskState = TaskState.RUNNING
    start_after: float = 0.0
    why: str = ""
    job_iteration: int = 0
    assigned_generic: tuple[GenericResource, ...] = ()
    stop_why: str = ""
    move: Move | None = None
    attempt: int = 0
    addresses: tuple[str, ...] = ()

    @property
    def state(self) -> TaskState:
        return self.status.state

    @property
    def revision_id(self) -> str:
        return revision_id(self.service_id, self.spec_version)

    @property
    def is_wanted(self) -> bool:
        """Whether managers still want it to run (it may be dead all the same)."""
        return self.desired_state <= TaskState.COMPLETE

    @property
    def is_live(self) -> bool:
        """Wanted and not dead: it fills its slot."""
        return self.desired_state <= TaskState.COMPLETE and self.status.state <= TaskState.RUNNING


class NodeDescription(Struct, frozen=True, omit_defaults=True, gc=False):
    """What the agent says of its machine; untrusted except for what the certificate proves."""

    hostname: str = ""
    platform: Platform = Platform()
    resources: Resources = Resources()
    engine_version: str = ""
    engine_labels: Mapping[str, str] = {}
    data_path: DataPath | None = None
    allowance: Allowance | None = None
    """None: an agent from before allowances."""
    allocatable: Resources | None = None
    """The part of `resources` that tasks may reserve; None if the agent holds nothing back for the system."""
    features: tuple[str, ...] = ()
    """What the agent can do that older agents cannot."""
    instance_id: str = ""
    """Random, and the same until the machine reboots: distinguishes a node from a machine with a copy of its disk."""


class NodeStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """`has_left`: the node has left the cluster, and never comes back under this id."""

    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    addr: str = ""
    changed_at: float = 0.0
    has_left: bool = False
    network_troubles: tuple[NetworkTrouble, ...] = ()
    conditions: tuple[NodeCondition, ...] = ()


class ManagerStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """A manager's membership of the consensus group.

    `leader` and `reachability` are filled in when asked, not stored.
    """

    raft_id: str = ""
    addr: str = ""
    reachability: Reachability = Reachability.UNSET
    leader: bool = False


class Node(Struct, frozen=True, omit_defaults=True, gc=False, tag="node"):
    """`spec.role` is the wish, `role` what the certificate says today.

    `promotions` counts how often the node became a manager since it joined: a node that hears nothing of a demotion,
    because it was taken back at once, knows by it that the manager it runs is not a member any more.

    `agent_certificate_since` and `manager_certificate_since`: certificates of the node that were issued before are not
    renewed once they have expired, because it has used newer ones.

    `number` stands for the node in the data path: small, from 1, and no other node's.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: NodeSpec = NodeSpec()
    description: NodeDescription = NodeDescription()
    status: NodeStatus = NodeStatus()
    role: Role = Role.WORKER
    manager_status: ManagerStatus | None = None
    availability_since: float = 0.0
    promotions: int = 0
    agent_certificate_since: float = 0.0
    manager_certificate_since: float = 0.0
    number: int = 0


class JoinTokens(Struct, frozen=True, omit_defaults=True, gc=False):
    worker: str = ""
    manager: str = ""


class RootCA(Struct, frozen=True, omit_defaults=True, gc=False):
    """`key_pem` lives only in the replicated store, which is sealed at rest; it never crosses the API."""

    certificate_pem: str = ""
    key_pem: str = ""
    digest: str = ""
    join_tokens: JoinTokens = JoinTokens()


class Cluster(Struct, frozen=True, omit_defaults=True, gc=False, tag="cluster"):
    """The one object about the whole. `blacklist` maps removed node ids to when their certificates have expired.
    `older_certificates_until` is when those have that were issued before their validity was shortened.

    `unlock_key` wraps what opens the managers' state, b"" while they are not locked; like the root CA's key it lives
    only in the replicated store. `format` is what all managers can read (manager/store/formats.py).
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ClusterSpec = ClusterSpec()
    root_ca: RootCA = RootCA()
    blacklist: Mapping[str, float] = {}
    unlock_key: bytes = b""
    older_certificates_until: float = 0.0
    format: int = 1


class Secret(Struct, frozen=True, omit_defaults=True, gc=False, tag="secret"):
    """What it holds never changes: a new content is a new secret."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: SecretSpec = SecretSpec()


class Config(Struct, frozen=True, omit_defaults=True, gc=False, tag="config"):
    """As a secret, but readable by whoever may read the API."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ConfigSpec = ConfigSpec()


class Stack(Struct, frozen=True, omit_defaults=True, gc=False, tag="stack"):
    """What a stack was deployed as, and before that: its id is its name. Which services it has, their labels say.

    `deploys` counts: there is something before from the second on.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    services: tuple[ServiceSpec, ...] = ()
    previous: tuple[ServiceSpec, ...] = ()
    deploys: int = 1
    networks: tuple[NetworkSpec, ...] = ()
    previous_networks: tuple[NetworkSpec, ...] = ()


class VolumeHome(Struct, frozen=True, omit_defaults=True, gc=False, tag="home"):
    """Where the data of a service's slot is: the node on which its task with these volumes ran last.

    It outlives the tasks and the service itself, so that one of the same name finds its data again. `hostname` is what
    the node was called, in case it is gone.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    node_id: str = ""
    hostname: str = ""
    volumes: tuple[str, ...] = ()


class Network(Struct, frozen=True, omit_defaults=True, gc=False, tag="network"):
    """`subnets` are as allocated, with their gateways: that for IPv4 first. `vni` is shown, and used for nothing.

    One that `is_going` was removed while tasks on it still end: it is not listed, and takes no service.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: NetworkSpec = NetworkSpec()
    subnets: tuple[Subnet, ...] = ()
    vni: int = 0
    is_going: bool = False


class Attachment(Struct, frozen=True, omit_defaults=True, gc=False, tag="attachment"):
    """A container's place on a network that it was connected to by hand. It goes with the container, or its node."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    network_id: str = ""
    node_id: str = ""
    container_id: str = ""
    name: str = ""
    address: str = ""
    aliases: tuple[str, ...] = ()


class ClusterImage(Struct, frozen=True, omit_defaults=True, gc=False, tag="image"):
    """An image that nodes keep for the cluster, which so needs no registry for it. Its id is NAME:TAG@DIGEST.

    `holders` are those of its `keepers` that have said that they have it. `former_since`: its name stands for another
    image since then, and this one stays while a service needs it.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    digest: str = ""
    size_bytes: int = 0
    keepers: tuple[str, ...] = ()
    holders: tuple[str, ...] = ()
    pushed_at: float = 0.0
    former_since: float = 0.0


Object = (
    Service
    | Revision
    | Task
    | Node
    | Cluster
    | Secret
    | Config
    | Stack
    | VolumeHome
    | Network
    | Attachment
    | ClusterImage
)
"""Anything the store keeps."""
