"""The part of failover.py that counts false alarms: how often a node avoids a distant peer that is alive.

Three nodes run the worker's network code in namespaces, as threads of this process. Node 1 sends new connections to the
other two, through a virtual IP and a published port, over a link that wirefilter delays. At the end node 2 is cut off,
which must raise an alarm. Any CPU load has to come from other programs.
"""

import asyncio
import logging
import shutil
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from lib.network.cluster import NetworkCluster, listen_on_all_addresses, wait_until
from lib.network.mesh_machines import ip_batch, socket_in
from lib.network.overlay_nodes import NETWORKS, endpoint

from pyswarm.proto.model.network_views import MeshViewUpdate, NetworkService, NetworkViewUpdate, Share
from pyswarm.worker.network.datapath import prober
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest

VIRTUAL_IP = "10.0.15.1"
DELAY_MS = "65+15"
"""In each direction, with its jitter: a round trip takes 100 to 160 ms."""

CONNECTIONS_PER_SECOND = 10
TIMEOUT_SECONDS = 10.0

Target = tuple[Path, str, int]
"""A client's namespace, and the address and port that it connects to."""


class AlarmLog(logging.Handler):
    """Collects the warnings with which any node begins to avoid a peer."""

    def __init__(self) -> None:
        super().__init__()
        self.alarms: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.getMessage().startswith("new connections avoid"):
            self.alarms.append(record.getMessage())
            print(time.strftime("%T"), record.getMessage(), flush=True)


def measure(minutes: float) -> dict[str, float]:
    if not (shutil.which("vde_switch") and shutil.which("wirefilter")):
        raise SystemExit("failover: --alarm-minutes needs Debian's packages vde-switch and vde-wirefilter")

    log = AlarmLog()
    logging.getLogger(prober.__name__).addHandler(log)
    with (
        TemporaryDirectory() as directory,
        closing(NetworkCluster(Path(directory), 3, has_short_intervals=False)) as cluster,
        delayed_first_node(cluster),
        cluster.running(),
    ):
        targets, listeners = deploy(cluster)
        durations = asyncio.run(connect_steadily(targets, listeners, seconds=minutes * 60))
        false_alarms = len(log.alarms)

        cluster.switch.ip("link", "set", "port2", "nomaster")
        asyncio.run(connect_steadily(targets, listeners, seconds=2))
        if not any("n2 (" in alarm for alarm in log.alarms[false_alarms:]):
            raise RuntimeError("a node that was cut off raised no alarm, so the count means nothing")

    durations.sort()
    median, p99 = statistics.median(durations), durations[int(0.99 * len(durations))]
    print(f"{false_alarms} false alarms in {minutes:g} minutes and {len(durations)} connections")
    print(f"seconds to connect: least {durations[0]:.3f}, p50 {median:.3f}, p99 {p99:.3f}, most {durations[-1]:.3f}")
    return {"alarm_minutes": minutes, "false_alarms": false_alarms}


@contextmanager
def delayed_first_node(cluster: NetworkCluster) -> Iterator[None]:
    """Put wirefilter between node 1 and the switch. Unlike netem, it needs nothing from the kernel but tap devices."""
    switch, hub = cluster.switch.path, cluster.directory / "hub"
    ip_batch(
        switch,
        "tuntap add near mode tap",
        "tuntap add far mode tap",
        "link add distant up type bridge",
        "link set port1 master distant",
        "link set near up master distant",
        "link set far up master switch",
    )
    with ExitStack() as stack:

        def start(*command: str) -> None:
            # Both programs end with their standard input.
            entered = ["nsenter", f"--net={switch}", *command]
            process = stack.enter_context(subprocess.Popen(entered, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
            stack.callback(process.terminate)

        start("vde_switch", "--hub", "--tap", "near", "--sock", str(hub))
        assert wait_until((hub / "ctl").exists), "vde_switch did not start"
        start("wirefilter", "-v", f"{hub}:tap://far", "-d", DELAY_MS)
        assert wait_until(lambda: "state UP" in cluster.switch.ip("link", "show", "far")), "wirefilter did not start"
        yield


def deploy(cluster: NetworkCluster) -> tuple[list[Target], list[socket.socket]]:
    """Give node 1 a client, and nodes 2 and 3 a task of one service each. Return its addresses and its listeners."""
    endpoints = tuple(endpoint(f"10.0.0.{n + 1}", n, "web" if n > 1 else "") for n in (1, 2, 3))
    services = (NetworkService("web", virtual_address=VIRTUAL_IP),)
    network = NetworkViewUpdate("front", NETWORKS["front"], endpoints, services, cluster.peers)
    cluster.announce(network, MeshViewUpdate(True, tuple(Share("tcp", 8080, n, 1) for n in (2, 3)), cluster.peers))
    client, *backends = (
        node.join(NetworkRequest("task", (NetworkAddress("front", "front", each.address),), publishes=True))
        for node, each in zip(cluster.nodes, endpoints, strict=True)
    )
    for node in cluster.nodes[1:]:
        node.call(node.networks.publish("task", [("tcp", 8080, 80)]))

    targets = [(client.path, VIRTUAL_IP, 80), (cluster.nodes[0].host.path, "10.9.0.1", 8080)]
    return targets, [listen_on_all_addresses(backend, 80) for backend in backends]


async def connect_steadily(targets: list[Target], listeners: list[socket.socket], *, seconds: float) -> list[float]:
    """Return how long each connection took to open."""
    loop = asyncio.get_running_loop()
    for listener in listeners:
        loop.add_reader(listener, lambda listener=listener: listener.accept()[0].close())

    durations = []

    async def connect(namespace: Path, address: str, port: int) -> None:
        with socket_in(namespace, address) as connection:
            connection.setblocking(False)
            began = loop.time()
            with suppress(TimeoutError):  # it shows as the longest duration
                await asyncio.wait_for(loop.sock_connect(connection, (address, port)), TIMEOUT_SECONDS)
            durations.append(loop.time() - began)

    end = loop.time() + seconds
    async with asyncio.TaskGroup() as group:
        while loop.time() < end:
            for target in targets:
                group.create_task(connect(*target))
            await asyncio.sleep(1 / CONNECTIONS_PER_SECOND)
    return durations
