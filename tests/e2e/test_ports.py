"""What a node opens to the network."""

import pytest
from lib.labs.cluster import Cluster

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT
from pyswarm.proto.paths import LAYERS_PORT, PORTS
from pyswarm.worker.network.node.kernel_probe import missing_support

pytestmark = pytest.mark.long


def listening(host: LabHost) -> set[str]:
    """The relay for published ports listens at any free port of ::1."""
    addresses = (line.split()[4] for line in host.run("ss", "-H", "-ltun").stdout.splitlines())
    return {"[::1]" if address.startswith("[::1]:") else address for address in addresses}


def test_managers_listen_on_ipv4_and_workers_only_while_tasks_need_ports(web: Cluster):
    manager, worker = web.lab.host("m1"), web.lab.host("w1")
    wireguard = {
        f"{host}:{DEFAULT_DATA_PATH_PORT + 1}" for host in ("0.0.0.0", "[::]") if missing_support().can_encrypt
    }
    own, for_tasks = (
        {f"0.0.0.0:{port}" for port in PORTS},
        {f"0.0.0.0:{port}" for port in (DEFAULT_DATA_PATH_PORT, LAYERS_PORT)} | {"[::1]"} | wireguard,
    )
    web.until(lambda: (listening(manager), listening(worker)) == (own | for_tasks, for_tasks), "these ports alone")
    web.remove_web()
    web.until(lambda: (listening(manager), listening(worker)) == (own, set()), "the ports for tasks to be closed")
