"""A minimal rtnetlink client for links, addresses and routes: hand-encoded requests, sent in batches.

A general-purpose library takes far longer to encode a message than the kernel takes to execute it, and every container
needs several. Encoding is pure; `RtnetlinkSocket` is the socket. Callers decide the desired state. Formats:
rtnetlink(7).
"""

from pyswarm.worker.kernel.rtnetlink.addresses import Address, del_address, new_address
from pyswarm.worker.kernel.rtnetlink.connection import EXISTS, NOT_FOUND, RtnetlinkSocket
from pyswarm.worker.kernel.rtnetlink.links import (
    ALIAS_BYTES,
    LOOPBACK_INDEX,
    Link,
    Vxlan,
    del_link,
    link_up,
    new_bridge,
    new_link,
    new_veth,
    new_vxlan,
    port_hairpin,
    port_isolated,
    port_up,
    release_port,
    route_loopback_addresses,
    set_hardware_address,
    set_link,
    unbind_vxlan,
)
from pyswarm.worker.kernel.rtnetlink.neighbours import (
    FdbEntry,
    Neighbour,
    del_fdb_entry,
    del_neighbour,
    put_fdb_entry,
    put_neighbour,
)
from pyswarm.worker.kernel.rtnetlink.retired import RetiredLinks
from pyswarm.worker.kernel.rtnetlink.routing import (
    KERNEL_PROTOCOL,
    LOCAL_TABLE,
    MAIN_TABLE,
    UNREACHABLE,
    Route,
    Rule,
    del_route,
    del_rule,
    local_route,
    new_route,
    new_rule,
    put_route,
)
from pyswarm.worker.kernel.rtnetlink.watch import LINK_GROUPS, PeerWatch, Watch
from pyswarm.worker.kernel.rtnetlink.wire import Request

__all__ = [
    "ALIAS_BYTES",
    "EXISTS",
    "KERNEL_PROTOCOL",
    "LINK_GROUPS",
    "LOCAL_TABLE",
    "LOOPBACK_INDEX",
    "MAIN_TABLE",
    "NOT_FOUND",
    "UNREACHABLE",
    "Address",
    "FdbEntry",
    "Link",
    "Neighbour",
    "PeerWatch",
    "Request",
    "RetiredLinks",
    "Route",
    "RtnetlinkSocket",
    "Rule",
    "Vxlan",
    "Watch",
    "del_address",
    "del_fdb_entry",
    "del_link",
    "del_neighbour",
    "del_route",
    "del_rule",
    "link_up",
    "local_route",
    "new_address",
    "new_bridge",
    "new_link",
    "new_route",
    "new_rule",
    "new_veth",
    "new_vxlan",
    "port_hairpin",
    "port_isolated",
    "port_up",
    "put_fdb_entry",
    "put_neighbour",
    "put_route",
    "release_port",
    "route_loopback_addresses",
    "set_hardware_address",
    "set_link",
    "unbind_vxlan",
]
