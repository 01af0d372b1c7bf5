"""Shapes of a node's standalone networks and ports."""

from functools import partial
from ipaddress import IPv4Address

from lib.shapes.parts import Work, shape

from pyswarm.proto.model.network_views import NetworkSettings, Share
from pyswarm.proto.model.standalone import PortBinding
from pyswarm.worker.network.model.views import Views, apply_updates
from pyswarm.worker.network.standalone.sandbox import Sandbox, SandboxAttachment, join_update, shadowed_port_problems
from pyswarm.worker.standalone.networks.ports import ANY, FREE_PORTS, PortChooser


@shape(PortChooser.choose, "many free ports beside as many that are taken")
def _(size: int) -> Work:
    half = min(size, len(FREE_PORTS)) // 2
    taken = [("tcp", ANY, FREE_PORTS[n]) for n in range(half)]
    requested = [PortBinding("tcp", 1 + n) for n in range(half)]
    chooser = partial(PortChooser, taken, lambda *_: "", next_free=FREE_PORTS.start)
    return lambda: chooser().choose(requested, default_address="", has_ipv6=False)


@shape(join_update, "many containers on one network")
def _(size: int) -> Work:
    network, first = NetworkSettings("own", "172.18.0.0/16", "172.18.0.1", is_local=True), IPv4Address("172.18.0.2")
    present = [
        Sandbox(f"{n:064x}", f"c{n}", attachments=(SandboxAttachment("a" * 64, network, str(first + n), "eth0"),))
        for n in range(size)
    ]
    return lambda: apply_updates(Views(), [join_update(present, Views())])


@shape(shadowed_port_problems, "many containers with ports that services publish too")
def _(size: int) -> Work:
    present = [Sandbox(f"{n:064x}", f"c{n}", ports=(PortBinding("tcp", 80, ANY, 1 + n),)) for n in range(size)]
    shares = [Share("tcp", 1 + n, 2, 1) for n in range(size)]
    return lambda: shadowed_port_problems(present, shares)
