"""What was seen, without any judgement, and the form that judgements have (pure). None is "could not be seen"."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Literal, NamedTuple

from msgspec import Struct

from pyswarm.proto.model.conditions import NodeCondition

Level = Literal["ok", "note", "warning", "error"]


class Finding(NamedTuple):
    """`check` is what scripts go by. An error keeps the node from working, a warning may, a note is worth knowing."""

    check: str
    level: Level
    message: str
    remedy: str = ""


class Trouble(NamedTuple):
    """In the words of whoever has met it."""

    message: str
    remedy: str = ""


class Disk(Struct, frozen=True):
    path: str
    kind: str
    free_bytes: int
    free_inodes: int | None = None
    is_read_only: bool = False


class Chain(NamedTuple):
    """A chain of nftables that drops what none of its rules accepts."""

    family: str
    table: str
    hook: str


class Machine(Struct, frozen=True, kw_only=True):
    """`features` are of the kernel, by their modules' names; `programs` run; `*_ports` are listened on by anybody."""

    is_root: bool
    hostname: str
    kernel: str
    features: Mapping[str, bool | None]
    libraries: frozenset[str] | None
    controllers: frozenset[str]
    disks: tuple[Disk, ...]
    name_servers: tuple[str, ...]
    addresses: tuple[str, ...]
    programs: frozenset[str]
    tcp_ports: frozenset[int]
    udp_ports: frozenset[int]
    dropping: tuple[Chain, ...] | None
    settings_mistake: Trouble | None = None
    starts_at_boot: bool | None = None


class Reply(Enum):
    ANSWERED = auto()
    """A connection was made; to a datagram, the other machine has said that nobody listens: so it got there."""
    REFUSED = auto()
    BARRED = auto()
    """There is no route, or a firewall has said no."""
    SILENT = auto()
    TOO_LONG = auto()


class Way(Struct, frozen=True, kw_only=True):
    """From this machine to one manager, whose API is at `port`. Without an `address` its name is unknown.

    `full_*` are for packets of `mtu` bytes, and were tried only where small ones pass. `ahead_seconds` is by how much
    at least this machine's clock is ahead of the manager's, or behind it when negative.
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


class Standing(Struct, frozen=True, kw_only=True):
    """What the managers know of this node."""

    state: str
    data_path_port: int
    troubles: tuple[Trouble, ...] = ()
    lacks: str = ""
    conditions: tuple[NodeCondition, ...] = ()


class Node(Struct, frozen=True, kw_only=True):
    """`role` is "" outside of a cluster. `daemons` are those that should run, with whether they do; None while pyswarmd
    does not answer."""

    role: str = ""
    port: int
    advertise_addr: str = ""
    daemons: Mapping[str, bool] | None = None
    is_locked: bool = False
    troubles: tuple[Trouble, ...] = ()
    standing: Standing | None = None
    conditions: tuple[NodeCondition, ...] = ()
    """What this command's own probes found."""


class Facts(Struct, frozen=True, kw_only=True):
    machine: Machine
    node: Node
    data_path_port: int
    raft_port: int
    layers_port: int
    ways: tuple[Way, ...] = ()
    other_nodes: tuple[tuple[str, NodeCondition], ...] = ()
    """On a manager: the conditions of the other nodes, each with the node's name."""
