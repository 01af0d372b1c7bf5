"""The state of networks and of the routing mesh as managers send it to nodes: a full copy first, then deltas.

A node computes its routes, firewall rules and DNS records from these alone. An entry that is sent again replaces the
earlier one.
"""

from pyswarm.proto.model.strict import Struct

SLOT_WILDCARD = "*"


class LocalNodeInfo(Struct, frozen=True, omit_defaults=True, gc=False):
    """The receiving node's role. If `is_entry` is set, it accepts ingress connections for tasks on other nodes.

    `encrypts` is the cluster's setting. `plain_until` is that of `Cluster`, or 0 if this node has joined later. The
    node rotates its WireGuard key when `key_generation` changes.
    """

    number: int = 0
    port: int = 0
    is_entry: bool = False
    encrypts: bool = False
    plain_until: float = 0.0
    key_generation: int = 0


class Peer(Struct, frozen=True, omit_defaults=True, gc=False):
    """A node that exchanges packets with this one, identified by number. The list may include the receiver.

    `is_down` is set only in the mesh, where a lost node stays a peer. `public_key` is the key of its paths.
    `local_address`, `can_encrypt` and `next_key` are those of `DataPath`.
    """

    number: int = 0
    hostname: str = ""
    address: str = ""
    mtu: int = 0
    public_key: str = ""
    is_down: bool = False
    local_address: str = ""
    can_encrypt: bool = False
    joined_at: float = 0.0
    next_key: str = ""


class NetworkSettings(Struct, frozen=True, omit_defaults=True, gc=False):
    """A network's settings. An `mtu` of 0 means the largest that the nodes' links allow.

    With `subnet6`, every IPv4 address has an IPv6 address at the same offset in that subnet
    (values/network_address.py). If `is_local` is set, containers can only reach containers on the same node.

    `is_for_routes` marks the proxy's network: it has no DNS names, and only `is_proxy` endpoints may open connections.
    Its `is_encrypted` can change; all other settings are immutable.
    """

    name: str = ""
    subnet: str = ""
    gateway: str = ""
    subnet6: str = ""
    mtu: int = 0
    is_internal: bool = False
    is_encrypted: bool = False
    is_local: bool = False
    is_for_routes: bool = False


class Endpoint(Struct, frozen=True, omit_defaults=True, gc=False):
    """A container's endpoint on a network, identified by its address. It exists from assignment until exit.

    `name` is the container's, and `aliases` are further names of this one container, such as its host name. Only an
    endpoint that `is_serving` gets connections through its service's names and virtual IP. One without a `service_id`
    was connected manually (`Attachment`). `address6` is set only on a node's own networks, and only if it does not
    follow from `address`.

    A task's `aliases` include its task aliases and, while it serves, its ready aliases. Reverse lookups return the one
    that ends with a dot, if there is one.
    """

    address: str = ""
    node_number: int = 0
    container_id: str = ""
    name: str = ""
    aliases: tuple[str, ...] = ()
    service_id: str = ""
    is_serving: bool = False
    address6: str = ""
    is_proxy: bool = False


class NetworkService(Struct, frozen=True, omit_defaults=True, gc=False):
    """A service on a network, identified by its id, even while it has no task. In dnsrr mode it has no virtual IP.

    `ready_aliases` and `task_aliases` reserve those names for the service while no endpoint has them. The latter have
    `SLOT_WILDCARD` for whatever depends on the task.

    `routed_ports` are the target ports of its routes, on the proxy's network only. With a `replica_address`, the
    service's names resolve to that instead of the virtual IP, whether or not its task serves.
    """

    id: str = ""
    name: str = ""
    stack: str = ""
    aliases: tuple[str, ...] = ()
    virtual_address: str = ""
    ready_aliases: tuple[str, ...] = ()
    task_aliases: tuple[str, ...] = ()
    routed_ports: tuple[int, ...] = ()
    replica_address: str = ""


class NetworkViewUpdate(Struct, frozen=True, omit_defaults=True, gc=False):
    """An update of a network: the full state if `settings` is set, otherwise a delta.

    `peers` are the nodes with endpoints on it. The `gone_` fields list the entries that were removed.
    `serving` and `leaving` are the addresses of known endpoints that have started or stopped serving.
    """

    id: str = ""
    settings: NetworkSettings | None = None
    endpoints: tuple[Endpoint, ...] = ()
    services: tuple[NetworkService, ...] = ()
    peers: tuple[Peer, ...] = ()
    gone_endpoints: tuple[str, ...] = ()
    gone_services: tuple[str, ...] = ()
    gone_peers: tuple[int, ...] = ()
    serving: tuple[str, ...] = ()
    leaving: tuple[str, ...] = ()


class Share(Struct, frozen=True, omit_defaults=True, gc=False):
    """How many tasks of one node serve a port that is published in ingress mode; 0 removes the share.

    `has_ipv6` means that their service is on a network with IPv6, so the port is published for IPv6 as well.
    `accepts_ipv6` means that their node serves the port on IPv6 in any case; each entry node decides whether to use it.

    A node that uses Docker Engine has no tunnel or `Peer`: it takes connections at `engine_address` and `port`.
    """

    protocol: str = ""
    port: int = 0
    node_number: int = 0
    tasks: int = 0
    has_ipv6: bool = False
    engine_address: str = ""
    accepts_ipv6: bool = False


class MeshViewUpdate(Struct, frozen=True, omit_defaults=True, gc=False):
    """A full or delta update of the mesh. `peers` are the native nodes that are entry nodes or have shares."""

    is_whole: bool = False
    shares: tuple[Share, ...] = ()
    peers: tuple[Peer, ...] = ()
    gone_peers: tuple[int, ...] = ()
