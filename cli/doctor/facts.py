"""Records for `doctor`: raw observations (pure). None means unknown."""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from msgspec import Struct

from pyswarm.cli.library.path_checks.facts import MovedManager, PathFacts
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.common.rules.storage.pool_space import PoolUsage
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.node_loss import NodeLossReport
from pyswarm.proto.model.routes import Route
from pyswarm.proto.v1.alerts_pb2 import ListAlertsResponse
from pyswarm.proto.v1.notifications_pb2 import Destination


class Disk(Struct, frozen=True):
    path: str
    kind: str
    free_bytes: int
    free_inodes: int | None = None
    is_read_only: bool = False


class Pool(NamedTuple):
    """This node's pool for cluster volumes. `volumes` counts standbys too."""

    volumes: int = 0
    error: str = ""
    has_btrfs_progs: bool = True
    usage: PoolUsage = PoolUsage()
    sync_refusal: str = ""
    """Why DRBD cannot be used, if this node has a copy of a volume with `standby: sync`."""


class AppArmorFacts(NamedTuple):
    """The state of AppArmor on this machine.

    `obstacle` is the reason why containers do not get the default profile. `has_host_profiles` is true if other
    profiles are loaded.
    """

    obstacle: Problem | None
    has_host_profiles: bool
    containers_without_profile: tuple[str, ...] = ()


class Chain(NamedTuple):
    """An nftables chain whose default policy is drop. Forward chains are left out: the worker probes those."""

    family: str
    table: str


class Machine(Struct, frozen=True, kw_only=True):
    """Facts about this machine.

    `features` has the kernel features by module name, and `programs` the names of running processes. `tcp_ports` and
    `udp_ports` are the ports in use.
    """

    is_root: bool
    hostname: str
    kernel: str
    features: Mapping[str, bool | None]
    libraries: frozenset[str] | None
    controllers: frozenset[str]
    disks: tuple[Disk, ...]
    dns_servers: tuple[str, ...]
    addresses: tuple[str, ...]
    programs: frozenset[str]
    tcp_ports: frozenset[int]
    udp_ports: frozenset[int]
    default_drop_chains: tuple[Chain, ...] | None
    settings_error: Problem | None = None
    starts_at_boot: bool | None = None
    sudo_remedy: str = "Use sudo."
    offline_reason: str = ""
    enforces_selinux: bool = False


class Reply(Enum):
    ANSWERED = auto()
    """A TCP connection was made, or a UDP datagram arrived, as shown by an ICMP "port unreachable" reply."""
    REFUSED = auto()
    BLOCKED = auto()
    """There is no route, or a firewall rejected the packet."""
    NO_RESPONSE = auto()
    TOO_LONG = auto()


class ManagerProbe(Struct, frozen=True, kw_only=True):
    """Connectivity from this machine to one manager, whose API is at `port`.

    `address` is empty if the name did not resolve. The `full_*` fields are the results for packets of `mtu` bytes,
    which are sent only if small packets arrive. `ahead_seconds` is a lower bound on how far this machine's clock is
    ahead of the manager's; it is negative if the clock is behind.
    """

    name: str
    port: int
    address: str = ""
    lookup_seconds: float = 0.0
    mtu: int = 0
    tcp: Mapping[int, Reply] = {}
    udp: Mapping[int, Reply] = {}
    layers: Reply | None = None
    speaks_tls: bool | None = None
    full_tcp_passes: bool | None = None
    full_udp: Reply | None = None
    ahead_seconds: float | None = None
    is_certificate_valid: bool | None = None


class StoredNodeStatus(Struct, frozen=True, kw_only=True):
    """This node's status as the managers have stored it."""

    state: str
    data_path_port: int
    manager: str = ""
    """The address of the manager that answered."""
    problems: tuple[Problem, ...] = ()
    lacks: str = ""
    """The kernel features that this node is missing for overlay networks."""
    conditions: tuple[NodeCondition, ...] = ()


class Node(Struct, frozen=True, kw_only=True):
    """`role` is "" outside a cluster. `daemons` says whether each one runs; None if pyswarmd does not respond."""

    role: str = ""
    port: int
    advertise_addr: str = ""
    is_behind_nat: bool = False
    engine_address: str = ""
    """Set if the node uses Docker Engine."""
    daemons: Mapping[str, bool] | None = None
    is_locked: bool = False
    problems: tuple[Problem, ...] = ()
    stored_status: StoredNodeStatus | None = None
    conditions: tuple[NodeCondition, ...] = ()
    """The conditions that this command's own probes found."""


class Facts(Struct, frozen=True, kw_only=True):
    machine: Machine
    node: Node
    data_path_port: int
    raft_port: int
    layers_port: int
    manager_probes: tuple[ManagerProbe, ...] = ()
    paths: PathFacts | None = None
    moved_managers: tuple[MovedManager, ...] = ()
    peer_conditions: tuple[tuple[str, NodeCondition], ...] = ()
    """On a manager: the conditions of the other nodes, each with the node's name."""
    silent_nodes: str = ""
    """On a manager: a description of the nodes that are silent but not marked down yet."""
    hidden_ranges: tuple[Problem, ...] = ()
    """On a manager: the networks whose subnets may hide machines near the nodes."""
    backups: BackupOverview = BackupOverview()
    """On a manager: the state of the cluster's backups."""
    routes: tuple[Route, ...] = ()
    alerts: ListAlertsResponse | None = None
    """On a manager of a cluster that has a leader."""
    alerts_error: Problem | None = None
    """Why the leader did not list the alerts."""
    destinations: Sequence[Destination] | None = None
    """On a manager, if the leader listed them."""
    single_points: NodeLossReport | Problem | None = None
    """On a manager: the nodes whose loss would do harm, or why the leader did not list them."""
    manager_count: int = 0
    pool: Pool = Pool()
    apparmor: AppArmorFacts | None = None
    """None if AppArmor is off, or the node uses Docker Engine."""
    nodes_without_btrfs: tuple[str, ...] = ()
    """On a manager: the names of the nodes with pyswarm's runtime that cannot hold cluster volumes."""
    """On a manager: the names of the nodes whose agents do not notice unserved ports or vanished volumes."""
