"""Remove what an earlier release set up for running containers on local networks, so that they can join the bridges.

Those releases routed such a network in the overlay namespace, and kept its gateway on the link `pswlocal`. Each
container gets a new veth pair with the same name, address and MAC address, so its connections survive. The container
keeps its link to the default bridge, with the default route and the published ports, until it is restarted.
Both functions may be repeated, and do nothing on a node that has been migrated.
"""

from collections.abc import Collection
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.rtnetlink import NOT_FOUND, RetiredLinks, Route, RtnetlinkSocket
from pyswarm.worker.network.host.plan import LEGACY_GATEWAYS_LINK
from pyswarm.worker.network.local_bridges.layout import BridgePort
from pyswarm.worker.network.overlay.layout import veth_name

log = get_logger(__name__)


def delete_routed_links(rtnl: RtnetlinkSocket, ports: Collection[BridgePort], overlay_namespace: Path) -> None:
    """Delete the old pairs in one step: while any remains, the overlay would reset its connections to the others."""
    if rtnl.state(LEGACY_GATEWAYS_LINK) is not None:
        rtnl.execute([rtnetlink.del_link(LEGACY_GATEWAYS_LINK)], accept=NOT_FOUND)
    if not ports or not namespaces.is_pinned(overlay_namespace):
        return
    owners = {veth_name(port.attachment.address): port.container_id for port in ports}
    with namespaces.visit(overlay_namespace, RtnetlinkSocket) as overlay:
        if names := [link.name for link in overlay.links() if link.name in owners and owners[link.name] in link.alias]:
            log.info("moving running containers of local networks to Linux bridges", links=len(names))
            RetiredLinks(overlay).delete_together(names)


def delete_gateway_route(port: BridgePort, *, via: str) -> None:
    """Delete the route that led a container to its network's gateway through `via`, the default bridge's address."""
    with namespaces.visit(port.namespace, RtnetlinkSocket) as rtnl:
        rtnl.execute([rtnetlink.del_route(Route(port.attachment.network.gateway, 32, gateway=via))], accept=NOT_FOUND)
