"""The rtnetlink requests that this node's links, addresses and routes take, encoded by hand and sent many at a time.

A library that encodes anything takes far longer over a message than the kernel takes to obey it, and every container
costs several. Encoding is pure; `Door` is the socket. What there is to be, others decide. Formats: rtnetlink(7).
"""

from pyswarm.worker.network.rtnetlink.addresses import Address, del_address, new_address
from pyswarm.worker.network.rtnetlink.door import EXISTS, GONE, Door
from pyswarm.worker.network.rtnetlink.links import (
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
    port_isolated,
    port_sends_back,
    port_up,
    route_loopback_addresses,
    set_hardware_address,
    set_link,
)
from pyswarm.worker.network.rtnetlink.neighbours import (
    FdbEntry,
    Neighbour,
    del_fdb_entry,
    del_neighbour,
    put_fdb_entry,
    put_neighbour,
)
from pyswarm.worker.network.rtnetlink.retired import Retired
from pyswarm.worker.network.rtnetlink.routing import (
    BLACKHOLE,
    KERNEL_PROTOCOL,
    LOCAL_TABLE,
    MAIN_TABLE,
    STATIC_PROTOCOL,
    UNREACHABLE,
    Route,
    Rule,
    default_route,
    del_route,
    del_rule,
    new_route,
    new_rule,
    put_route,
)
from pyswarm.worker.network.rtnetlink.watch import Watch
from pyswarm.worker.network.rtnetlink.wire import Request

__all__ = [
    "ALIAS_BYTES",
    "BLACKHOLE",
    "EXISTS",
    "GONE",
    "KERNEL_PROTOCOL",
    "LOCAL_TABLE",
    "LOOPBACK_INDEX",
    "MAIN_TABLE",
    "STATIC_PROTOCOL",
    "UNREACHABLE",
    "Address",
    "Door",
    "FdbEntry",
    "Link",
    "Neighbour",
    "Request",
    "Retired",
    "Route",
    "Rule",
    "Vxlan",
    "Watch",
    "default_route",
    "del_address",
    "del_fdb_entry",
    "del_link",
    "del_neighbour",
    "del_route",
    "del_rule",
    "link_up",
    "new_address",
    "new_bridge",
    "new_link",
    "new_route",
    "new_rule",
    "new_veth",
    "new_vxlan",
    "port_isolated",
    "port_sends_back",
    "port_up",
    "put_fdb_entry",
    "put_neighbour",
    "put_route",
    "route_loopback_addresses",
    "set_hardware_address",
    "set_link",
]
