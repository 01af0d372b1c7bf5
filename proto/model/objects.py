"""Stored objects: spec, status and bookkeeping, as frozen records.

`version` is the Raft index of the commit that last wrote the object (never a counter of its own) and
is set at apply; `created_at` and `updated_at` (seconds since the epoch) are stamped by the proposer.
"""

from collections.abc import Mapping
from enum import IntEnum

from pyswarm.proto.model.attempts import Booking, EarlierAttempts, NodeFailure
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.keeps import Keeps, ReplicaVolume
from pyswarm.proto.model.logins import StoredLogin
from pyswarm.proto.model.networks import (
    DataPath,
    FloatingStatus,
    Identity,
    NetworkSpec,
    NetworkTrouble,
    Subnet,
    VirtualAddress,
)
from pyswarm.proto.model.reasons import StateReason
from pyswarm.proto.model.resources import GenericResource, Platform, Resources
from pyswarm.proto.model.spec import ClusterSpec, ConfigSpec, NodeSpec, PortConfig, SecretSpec, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import (
    FilesFate,
    FolderState,
    JobState,
    NodeState,
    PrefetchState,
    Reachability,
    Role,
    RotationPhase,
    TaskState,
    UpdateState,
)
from pyswarm.proto.model.strict import Struct

STACK_LABEL = "com.docker.stack.namespace"
"""Service label naming the stack it belongs to (Docker's own, so that existing tooling reads it)."""

PROJECT_LABEL = "com.docker.compose.project"
"""On the services that `up` deploys: the name of their Compose project."""

FIRST_START_LABEL = "pyswarm.first-start"
"""On a service: the Unix time before which a new slot's task does not start, as if its restart delay ended then."""

VERSION_OF_LABEL = "pyswarm.version-of"
VERSION_LABEL = "pyswarm.version"
"""Labels for the base name and number of a secret's or config's version. The first version has neither."""

KEEP_WITH_VOLUMES_LABEL = "pyswarm.keep-with-volumes"
"""Set to "true" on a stack's secret that data in volumes may depend on, such as a database's password."""


class UpdateStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    state: UpdateState = UpdateState.UNSET
    started_at: float = 0.0
    completed_at: float = 0.0
    message: str = ""
    reason: StateReason | None = None


class JobStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """The current run of a job. `iteration` counts runs; tasks of earlier ones do not count towards it."""

    iteration: int = 0
    state: JobState = JobState.UNSET
    started_at: float = 0.0
    ended_at: float = 0.0
    message: str = ""
    scheduled_at: float = 0.0
    is_restored: bool = False
    """The managers were restored during the run, and may not know all its tasks. So it gets no further ones."""

    @property
    def is_active(self) -> bool:
        return self.iteration > 0 and self.state in (JobState.UNSET, JobState.RUNNING)


class CronStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """A cron schedule's progress, stored so that no run time is handled twice, even after a leader change.

    `since` is when the schedule took effect, `last_at` the last run time that was handled (seconds since the epoch),
    and `message` why that run was missed, until another run begins. `forced` follows the spec's `force_update`: a
    leader of format 7 would take a difference for a request to run the job.
    """

    since: float = 0.0
    last_at: float = 0.0
    forced: int = 0
    message: str = ""


class Hold(Struct, frozen=True, omit_defaults=True, gc=False):
    """Why a service has not started yet. If `remedy` is set, it will not start until the user acts."""

    why: str = ""
    remedy: str = ""


AS_SENT_BYTES_MAX = 8 * 1024
"""The size limit of an `AsSent`: the space left in a Raft entry beside the largest service."""


class AsSent(Struct, frozen=True, omit_defaults=True, gc=False):
    """How the Docker API request that last wrote a service differed from its spec, so that the API can echo it.

    See engine/docker_json/docker_form.py. It is valid as long as the spec has `spec_hash`. Managers store it without
    reading it. `left_out` is a bit mask of the default values that the client did not send. `kept` is a JSON object
    with the fields that the client sent but that have no effect.
    """

    spec_hash: bytes = b""
    left_out: int = 0
    kept: bytes = b""


class HostFolder(Struct, frozen=True, omit_defaults=True, gc=False):
    """A bind mount's source in a Compose project. `is_created` means that `up` made it, so it is no shared storage."""

    path: str
    state: FolderState = FolderState.UNKNOWN
    is_created: bool = False
    node_id: str = ""
    node_name: str = ""
    disk_id: str = ""
    """Identifies a folder on a machine's own disk. It is "" for one that may be on a file server."""


class HandChange(Struct, frozen=True, omit_defaults=True, gc=False):
    """Who last changed a field of a stack's service outside a release. `field` is from `changed_fields`."""

    field: str = ""
    user: str = ""
    at: float = 0.0


class Service(Struct, frozen=True, omit_defaults=True, gc=False, tag="service"):
    """`spec_version` counts changes of the task template or ports; each has a `Revision`.

    `hold` is set while the service waits for its dependencies, before its first start and after a stop.
    While it `is_stopped`, it runs no tasks, whatever its spec says.
    `pulled_images` are the digests that `compose pull` has found for its tags, until its images next change.
    With `is_update_repeated`, Docker's API shows `spec` as the previous spec too: its last update changed nothing.
    `logins` are those of `--with-registry-auth`, newest first; they never cross the API.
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
    logins: tuple[StoredLogin, ...] = ()
    is_stopped: bool = False
    pulled_images: tuple[str, ...] = ()
    is_update_repeated: bool = False
    working_version: int = 0
    """While an update is unfinished, the last spec version that worked. Without one, it is `spec_version` or 0."""
    removed_slots: Mapping[str, int] = {}
    """For as long: the slots that were removed after a later version had written their data, with that version."""
    identities: tuple[Identity, ...] = ()
    """Those of its persistent replicas, by slot. The service holds their addresses."""
    keeps: Keeps = Keeps()
    """Decided with each spec."""
    deferred_defaults: tuple[str, ...] = ()
    """The new defaults that an upgrade has left to its next deploy (manager/core/tasks/deferred_defaults.py)."""
    renewed_version: int = 0
    """The last spec version that only restarted or recreated the tasks of a working one."""
    has_previous_ended: bool = False
    """Whether its tasks had ended for good when its last update began: by themselves, or with a `restore_error`."""
    found_folders: tuple[HostFolder, ...] = ()
    """The nodes that had content in its host folders, where others had none, before any task used those."""
    hand_changes: tuple[HandChange, ...] = ()
    """Those since a release last wrote it."""
    restore_error: str = ""
    """Why the data that a failed version has changed was not restored. It is stopped until somebody starts it."""

    @property
    def stack(self) -> str:
        """Name of the stack the service belongs to, or ""."""
        return self.spec.labels.get(STACK_LABEL, "")

    @property
    def fallback_version(self) -> int:
        """The earlier version that new tasks may still get, because an update is unfinished; 0 if there is none."""
        return 0 if self.working_version == self.spec_version else self.working_version


class StepHistory(Struct, frozen=True, omit_defaults=True, gc=False):
    """What the autoscaler's earlier steps have shown, stored so that a new leader does not repeat them.

    `memory_bytes_per_replica` is the usage before the last step that memory caused, and `futile_memory_steps` counts
    the steps before that one which did not lower it. `pressure_replicas` is the count that last had too much CPU
    pressure, at a total usage of `pressure_nano_cpus`.
    """

    memory_bytes_per_replica: int = 0
    futile_memory_steps: int = 0
    pressure_replicas: int = 0
    pressure_nano_cpus: int = 0


class Scale(Struct, frozen=True, omit_defaults=True, gc=False, tag="scale"):
    """The replica count of an autoscaled service. It has the service's id, and exists only while autoscaling is on.

    It is stored apart from the service, so that scaling changes neither the service's version nor its previous spec.
    `previous_replicas` (0 at first) and `reason` describe the last change.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    replicas: int = 0
    previous_replicas: int = 0
    reason: str = ""
    history: StepHistory = StepHistory()


def revision_id(service_id: str, spec_version: int) -> str:
    return f"{service_id}.{spec_version}"


class Removal(Struct, frozen=True, omit_defaults=True, gc=False):
    """What the stop order needs of a removed service. `depends_on` has the name keys of its dependencies.

    The later fields are set while its tasks keep running for its dependents, for at most `wait_seconds`.
    """

    stack: str = ""
    depends_on: tuple[str, ...] = ()
    dependent_ids: tuple[str, ...] = ()
    wait_seconds: float = 0.0
    virtual_addresses: tuple[VirtualAddress, ...] = ()
    replica_addresses: Mapping[str, str] = {}


class Revision(Struct, frozen=True, omit_defaults=True, gc=False, tag="revision"):
    """One version of a service's task template: tasks refer to it instead of copying the spec.

    It is written with its service. Only `removal` and whether its ports are private change later. The reaper deletes it
    once it is outdated and no task refers to it.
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
    merge_images_since: float = 0.0
    """When an earlier revision got the same `merge_image`s; 0 if they are new in this one."""
    removal: Removal | None = None
    """Set on the last revision of a removed service that had dependencies or dependents."""


class ContainerStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    container_id: str = ""
    pid: int = 0
    exit_code: int = 0
    oom_killed: bool = False
    layer_full: bool = False


class Listeners(Struct, frozen=True, omit_defaults=True, gc=False):
    """The TCP ports on which a task's containers listen, ascending. `loopback_ports` are local to the task."""

    ports: tuple[int, ...] = ()
    loopback_ports: tuple[int, ...] = ()


class WrittenFiles(Struct, frozen=True, omit_defaults=True, gc=False):
    """The files that a task has created, changed or deleted in its writable image mounts. No later task gets them.

    `paths` are the first few of `count`, as its containers see them. `error` is why they could not all be listed.
    `is_kept` means that the node has them as kept files.
    """

    paths: tuple[str, ...] = ()
    count: int = 0
    error: str = ""
    is_kept: bool = False


class PortWait(Struct, frozen=True, omit_defaults=True, gc=False):
    """The target ports that an update expects a new task to serve, because the task that it replaces did.

    `other_ports` are the further ports on which that task listened. While `is_held`, the agent keeps the new task
    STARTING until it serves them all. `is_over` means that the update stopped waiting for some of them.
    """

    ports: tuple[int, ...] = ()
    other_ports: tuple[int, ...] = ()
    is_held: bool = False
    is_over: bool = False


class TaskStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """A task's observed state. `timestamp` is when `state` was set; `running_at` when a manager first saw it run, or 0.

    `is_shut` means that the task runs but has been taken out of load balancing.
    `node_condition` is the type of the node condition that made
    the task fail, or "" if the node was not at fault. `host_ports` are the numbers that its node chose for the
    host-mode ports without a published number, in their order. `listeners` is None if its node does not report them.
    `reason` is the structured form of `err` or, without an error, of `message`. `discarded_files` is set when a task
    ends that has written in its image mounts. `is_checked` means that it runs, and has passed a health or readiness
    check, which may be its image's.
    """

    state: TaskState = TaskState.NEW
    timestamp: float = 0.0
    message: str = ""
    err: str = ""
    container_status: ContainerStatus | None = None
    running_at: float = 0.0
    is_shut: bool = False
    node_condition: str = ""
    host_ports: tuple[int, ...] = ()
    listeners: Listeners | None = None
    reason: StateReason | None = None
    discarded_files: WrittenFiles | None = None
    is_checked: bool = False
    folders: tuple[HostFolder, ...] = ()
    """The task's `required_folders` as its node saw them last."""
    has_served: bool = False
    """Whether it has ever passed a check or listened. The managers set it, and it stays after the task has ended."""
    named_volumes: tuple[ReplicaVolume, ...] = ()
    """The anonymous volumes to which its node has given names."""
    was_unreached: bool = False
    """Whether it writes data, and its node is certain that it has ended before any client connected to it."""
    was_started: bool = False
    """Whether it has ended, and its container had been started. That may be so although it never was RUNNING."""


class Move(Struct, frozen=True, omit_defaults=True, gc=False):
    """A request to move a task to another node, with the reason and its time (seconds since the epoch)."""

    why: str = ""
    since: float = 0.0


class Prefetch(Struct, frozen=True, omit_defaults=True, gc=False):
    """The pull of a pending task's images while the task that it replaces, `predecessor_id`, still runs.

    `node_id` is the node that the task is expected to get, chosen at `started_at`. In the state NEEDS_NODE it is empty,
    or names a node that has finished a long pull and must be confirmed. The progress is in the task's status.
    """

    state: PrefetchState = PrefetchState.NEEDS_NODE
    predecessor_id: str = ""
    node_id: str = ""
    started_at: float = 0.0


_RUNNING, _COMPLETE = TaskState.RUNNING, TaskState.COMPLETE
"""Python 3.11 takes 50 ns to look up an enum member, and every decision compares these with each task's states."""


class Task(Struct, frozen=True, omit_defaults=True, gc=False, tag="task"):
    """One attempt to run one container. Never restarted, and bound to one node.

    `slot` is the replica number from 1 (0 for a global service, whose slot is the node). Only managers write
    `desired_state` (COMPLETE for a job's task, else RUNNING, until it is asked to stop), and only the agent writes
    `status` after ASSIGNED, except that the reaper writes ORPHANED. Both only increase, unless an eviction is undone.

    A replacement waits with desired state READY until `start_after` (seconds since the epoch). `why` is the reason for
    which the task was created, and `stop_why` the reason for stopping it. `attempt` counts the slot's earlier tasks, so
    that their order does not depend on clocks, which get adjusted and differ between managers.

    `addresses` are assigned with the node: one on each stored network of its revision, in their order.

    While `drain_connections_until` (seconds since the epoch) is set, the agent stops the task only once the proxy's
    connections have closed. The managers reset it, so no clocks are compared.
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
    drain_connections_until: int = 0
    port_wait: PortWait | None = None
    stop_reason: StateReason | None = None
    required_folders: tuple[HostFolder, ...] = ()
    """Only in assignments: the least state with which the task may start. MISSING lets the node create the folder."""
    prefetch: Prefetch | None = None
    node_hostname: str = ""
    """Set with the node if the task's shared storage depends on it: `{{.Node.Hostname}}`, even after a rename."""
    earlier: EarlierAttempts | None = None
    """None for a slot's first task, and for tasks from before format 7."""
    booking: Booking | None = None
    node_failures: tuple[NodeFailure, ...] = ()
    identity: Identity | None = None
    """A copy of its slot's, if it is a persistent replica. `addresses` then include these."""
    keeps_files: bool = False
    """Whether it is a persistent replica, whose node keeps its containers' files for the slot's next task."""
    sets_files_aside: bool = False
    """Whether its node sets those files aside when it removes the containers, unless it was told to discard them."""
    files_fate: FilesFate = FilesFate.UNDECIDED
    """Written once, after the task has ended."""
    keeps_volumes: bool = False
    """Whether its node is to give names to its anonymous volumes. This may be set while it runs."""

    @property
    def state(self) -> TaskState:
        return self.status.state

    @property
    def revision_id(self) -> str:
        return revision_id(self.service_id, self.spec_version)

    @property
    def is_wanted(self) -> bool:
        """Whether the managers still want the task to run, even if it has already ended."""
        return self.desired_state <= _COMPLETE

    @property
    def is_live(self) -> bool:
        """Whether the task is wanted and has not ended, and so fills its slot."""
        return self.desired_state <= _COMPLETE and self.status.state <= _RUNNING

    @property
    def is_prefetching(self) -> bool:
        """Whether the task stays pending beside its predecessor, which runs until this task's images are pulled."""
        return self.prefetch is not None and self.prefetch.state is not PrefetchState.RELEASED and self.is_live

    @property
    def is_draining_connections(self) -> bool:
        """Whether the task was replaced and runs only until its connections close. Nothing waits for it to stop."""
        return (
            bool(self.drain_connections_until)
            and self.desired_state is TaskState.SHUTDOWN
            and self.status.state <= _RUNNING
        )


DOCKER_RUNTIME = "docker"
"""The `NodeDescription.runtime` of a worker whose containers run on Docker Engine."""


class NodeDescription(Struct, frozen=True, omit_defaults=True, gc=False):
    """What the agent reports about its machine; untrusted except for what the certificate proves."""

    hostname: str = ""
    platform: Platform = Platform()
    resources: Resources = Resources()
    engine_version: str = ""
    engine_labels: Mapping[str, str] = {}
    data_path: DataPath | None = None
    allowance: Allowance | None = None
    """The node policy for services; None until its first session."""
    allocatable: Resources | None = None
    """The part of `resources` that tasks may reserve; None if the agent holds nothing back for the system."""
    features: tuple[str, ...] = ()
    """What the node can do that not every node can."""
    instance_id: str = ""
    """Random, and the same until the machine reboots: distinguishes a node from a machine with a copy of its disk."""
    runtime: str = ""
    """What runs the containers: DOCKER_RUNTIME, or "" for pyswarm's own runtime."""
    reboot_reason: str = ""
    """Why the machine needs a reboot; "" if it needs none. It does not affect scheduling."""
    failed_reboot_id: str = ""
    """The id of the last reboot request of this boot, if its command failed; `reboot_error` is the cause."""
    reboot_error: str = ""
    reboot_required_since: float = 0.0
    """When the oldest file behind `reboot_reason` was written, by the node's clock."""


class NodeStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """A node's status, as the managers observe it.

    `has_left` means that the node has left the cluster, and will never return under this id. `is_restarting` means that
    a manager node has announced a restart of its daemons, and has not opened a session since.
    """

    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    addr: str = ""
    changed_at: float = 0.0
    has_left: bool = False
    network_troubles: tuple[NetworkTrouble, ...] = ()
    conditions: tuple[NodeCondition, ...] = ()
    is_restarting: bool = False
    reason: StateReason | None = None


class ManagerStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """A manager's Raft membership. `leader` and `reachability` are filled in on request, not stored."""

    raft_id: str = ""
    addr: str = ""
    reachability: Reachability = Reachability.UNSET
    leader: bool = False
    raft_port: int = 0
    """0 for the default port."""

    @property
    def ports(self) -> tuple[int, ...]:
        """The manager's API port, the next one, and its Raft port unless that is the default."""
        port = self.addr.rpartition(":")[2]
        api_ports = (int(port), int(port) + 1) if port.isdecimal() else ()
        return (*api_ports, self.raft_port) if self.raft_port else api_ports


class NodeTrust(Struct, frozen=True, omit_defaults=True, gc=False):
    """What a node's agent and manager last reported during a root rotation, as `root_digest` values; "" if nothing.

    A `bundle_digest` is of the roots that the process trusts, and an `issuer_digest` of the root of its certificate.
    """

    agent_bundle_digest: str = ""
    agent_issuer_digest: str = ""
    manager_bundle_digest: str = ""
    manager_issuer_digest: str = ""


class Inventory(IntEnum):
    """Whether a node has reported its volumes and tasks since the managers were restored from an older state."""

    UNSET = 0
    EXPECTED = 1
    OVERDUE = 2
    """It is down, or has not answered in time."""
    RECORDED = 3

    @property
    def is_awaited(self) -> bool:
        return self in (Inventory.EXPECTED, Inventory.OVERDUE)


class Node(Struct, frozen=True, omit_defaults=True, gc=False, tag="node"):
    """`spec.role` is the desired role, and `role` the one in the current certificate.

    `promotions` counts how often the node became a manager since it joined. A node that missed a demotion, because it
    was promoted again at once, can tell from this that its manager is no longer a Raft member.

    `agent_certificate_since` and `manager_certificate_since`: expired certificates issued before these times are not
    renewed, because the node has used newer ones.

    `number` identifies the node in the data path: small, from 1, and unique.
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
    trust: NodeTrust | None = None
    floating: FloatingStatus | None = None
    inventory: Inventory = Inventory.UNSET
    has_handed_over_logs: bool = False
    """It is leaving or being removed, and a manager has all of its logs."""


class JoinTokens(Struct, frozen=True, omit_defaults=True, gc=False):
    worker: str = ""
    manager: str = ""


class ExternalCA(Struct, frozen=True, omit_defaults=True, gc=False):
    """A server that signs for the root CA: one `--external-ca`.

    `ca_certificate_pem` (`cacert=`) verifies the server. `certificate_pem` and `key_pem` (`cert=`, `key=`) authenticate
    the managers to it.
    """

    protocol: str = ""
    url: str = ""
    ca_certificate_pem: str = ""
    certificate_pem: str = ""
    key_pem: str = ""


class RootRotation(Struct, frozen=True, omit_defaults=True, gc=False):
    """A root rotation in progress. The certificate and key are those of the CA that is not currently signing.

    In the trust phase that is the new CA. Afterwards it is the old one, which loses its keys in the retire phase.
    `skipped_node_ids` are the workers that the operator chose not to wait for while they are down.
    """

    phase: RotationPhase = RotationPhase.UNSET
    certificate_pem: str = ""
    key_pem: str = ""
    external_cas: tuple[ExternalCA, ...] = ()
    started_at: float = 0.0
    skipped_node_ids: tuple[str, ...] = ()


class RootCA(Struct, frozen=True, omit_defaults=True, gc=False):
    """`certificate_pem` with `key_pem` or `external_cas` is the CA that signs now, also during a rotation.

    `digest` is that of `bundle_pem`. `ticket_key_pem` signs image tickets. All keys live only in the replicated store,
    which is sealed at rest; the API never returns them.
    """

    certificate_pem: str = ""
    key_pem: str = ""
    digest: str = ""
    join_tokens: JoinTokens = JoinTokens()
    external_cas: tuple[ExternalCA, ...] = ()
    ticket_key_pem: str = ""
    rotation: RootRotation | None = None

    @property
    def trusted_pems(self) -> tuple[str, ...]:
        """The trusted root certificates. During a rotation there are two, the old one first."""
        rotation = self.rotation
        if rotation is None or rotation.phase is RotationPhase.RETIRE:
            return (self.certificate_pem,)
        if rotation.phase is RotationPhase.TRUST:
            return (self.certificate_pem, rotation.certificate_pem)
        return (rotation.certificate_pem, self.certificate_pem)

    @property
    def bundle_pem(self) -> str:
        """`trusted_pems` as one text, which nodes install and which tokens and invitations hash."""
        return "".join(self.trusted_pems)


class Cluster(Struct, frozen=True, omit_defaults=True, gc=False, tag="cluster"):
    """The cluster singleton.

    `blacklist` maps removed node ids to the expiry of their certificates. `older_certificates_until` is the expiry of
    certificates that were issued before the validity period was shortened.

    `unlock_key` wraps the key of the managers' state, and is b"" without autolock. Like the root CA's key, it exists
    only in the replicated store. `format` is the store format that all managers can read (manager/store/formats.py).
    `logins` are those of `pyswarm login --cluster`; they never cross the API. `restored_at` is the time of the last
    `pyswarm restore` or `init --force-new-cluster`.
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
    logins: tuple[StoredLogin, ...] = ()
    restored_at: float = 0.0
    floating_address: str = ""
    """Not in `spec`, because older clients refuse a spec with a field that they do not know."""
    is_floating_address_paused: bool = False
    """From a restore until an admin sets the address again, only nodes that have reported on it take part."""
    default_user_namespace: str = ""
    """AUTO if services get a user namespace unless they opt out. Not in `spec`, like `floating_address`."""
    is_data_path_plain: bool = False
    """Whether the encryption of the paths between nodes is turned off. Not in `spec`, like `floating_address`."""
    plain_until: float = 0.0
    """The paths between the nodes that had joined by then were plain. Each stays so until WireGuard works on it."""
    key_generation: int = 0
    """How often the nodes were asked to rotate the WireGuard keys of their paths."""
    has_data_locations: bool = False
    """For manager/migrations: the `DataLocation` records are complete."""
    is_migrating: bool = False
    """For manager/migrations: `format` is raised, but not all objects are converted yet. Set together with it."""
    takes_inventories: bool = False
    """The managers were restored from an older state, so each node is asked once what it has (`Node.inventory`)."""
    lost_logs: Mapping[str, float] = {}
    """By hostname: when a node was removed that had not handed over all of its logs."""


class Secret(Struct, frozen=True, omit_defaults=True, gc=False, tag="secret"):
    """Its data is immutable: new content is a new secret."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: SecretSpec = SecretSpec()


class Config(Struct, frozen=True, omit_defaults=True, gc=False, tag="config"):
    """Like a secret, but readable by any client that may read the API."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ConfigSpec = ConfigSpec()


class VolumeHome(Struct, frozen=True, omit_defaults=True, gc=False, tag="home"):
    """In formats 2 to 6, the node on which a slot last ran with these volumes. `DataLocation` has replaced it.

    It outlives the tasks and the service, so that a service of the same name finds its data again. `hostname` names the
    node in case it is gone.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    node_id: str = ""
    hostname: str = ""
    volumes: tuple[str, ...] = ()
    writer_id: str = ""
    written_volumes: tuple[str, ...] = ()
    """The `volumes` that the service `writer_id` has written and still needs. A missing one counts as lost."""
    host_paths: tuple[str, ...] = ()
    """The host paths that the slot has written on the node. Its next task prefers that node."""


class FolderHome(Struct, frozen=True, omit_defaults=True, gc=False, tag="folders"):
    """In formats 5 and 6, where a slot of a Compose project last had its host folders. See `VolumeHome`."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    stack: str = ""
    folders: tuple[HostFolder, ...] = ()


class Network(Struct, frozen=True, omit_defaults=True, gc=False, tag="network"):
    """`subnets` are as allocated, with their gateways, IPv4 first. `vni` is only for display.

    `is_going` means that the network was removed, but its tasks are still stopping. Such a network is not listed, and
    nothing can be attached to it.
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
    """A manually connected container's endpoint on a network. It is removed with the container or its node."""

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
    """An image that nodes store for the cluster, so that it needs no registry. Its id is NAME:TAG@DIGEST.

    `keepers` are the nodes assigned to store it, and `holders` those that have confirmed it. `former_since` is when its
    tag was moved to another image, or 0. Such an image is kept as long as a service needs it.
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
    architecture: str = ""
    """Empty for an image that an older manager stored."""
    stack: str = ""
    """The stack that owns the image. An image without one is an admin's, and everyone may use it."""
    inputs_digest: str = ""
    """The client's digest of what the image was built from, with which it can skip the next build."""
    built_on: str = ""
    """The node that built the image, and so has the build cache."""
    orphaned_since: float = 0.0
    """For an image that `up` built: since when neither its stack exists nor a service uses it, or 0."""
    has_no_registry: bool = False
    """It was built or loaded, not pulled by this name. Older managers did not record that."""
