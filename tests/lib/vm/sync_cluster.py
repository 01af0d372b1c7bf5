"""A cluster for volumes with `standby: sync` on real DRBD and WireGuard: two QEMU workers and a manager in a lab.

The manager and all clients run natively, because an emulated processor is ten times slower. The clients are in the
namespace of the lab's bridge, and reach every node during a partition.
"""

import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import grpc
from lib.applications.postgres import BIN, DATA, PORT, POSTGRES
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.vm import vm_image
from lib.vm.bridged_machine import BridgedMachine
from lib.vm.vm_node import until
from lib.volumes.volume_lab import cluster_status

from pyswarm.deploy.lab.images import Image
from pyswarm.deploy.lab.lab import API_PORT, Lab
from pyswarm.deploy.lab.topology import REGISTRY
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc, types_pb2

HEARTBEAT = "5s"
POSTGRES_IMAGE = f"{REGISTRY}/postgres:1"
_API_SECONDS = 20


class VmCluster(Cluster):
    def __init__(self, lab: Lab, guests: list[BridgedMachine]) -> None:
        super().__init__(lab)
        self.guests = guests
        self.manager = lab.host("m1")
        self.backup_directory = lab.directory / "backups"

    def form(self) -> None:
        self.backup_directory.mkdir()
        push_to_lab(self.lab, _initialized_postgres(self.lab.directory), "postgres:1")
        self.pyswarm("image", "pull", POSTGRES_IMAGE)
        self.pyswarm("update", "--dispatcher-heartbeat", HEARTBEAT)
        self.pyswarm("node", "update", "--availability", "drain", "m1")
        token = self.pyswarm("join-token", "--quiet", "worker").strip()
        self.on_each_guest(partial(self._join, token=token))

    def _join(self, guest: BridgedMachine, *, token: str) -> None:
        guest.copy_images(self.manager.state / "var/lib/pyswarm/runtime")
        guest.backup_directory = self.backup_directory
        guest.switch_on()
        guest.shell(f"""
            pyswarm join --token {token} --advertise-addr {guest.address} {self.manager.address}:{API_PORT}
            sync""")

    def on_each_guest(self, action: Callable[[BridgedMachine], object]) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(action, self.guests))

    def create_database(self, name: str, *volume_options: str, port: int = PORT, on: str = "") -> None:
        """Create a service and a cluster volume of that name. The port is open only on the node of the task."""
        options = "".join(f",volume-opt={option}" for option in volume_options)
        self.pyswarm(
            "service", "create", "--detach", "--name", name, "--restart-delay", "1s",
            "--mount", f"source={name},target={DATA},volume-driver=cluster{options}",
            "--publish", f"mode=host,published={port},target={PORT}",
            *(("--constraint", f"node.hostname=={on}") if on else ()),
            POSTGRES_IMAGE,
        )  # fmt: skip

    def sync_state(self, name: str) -> str:
        return cluster_status(self, name).sync_state

    def running_tasks(self, service: str) -> dict[str, str]:
        """Return their hosts by task id. A command for each poll would take the processor from the guests."""
        with self._control_api() as api:
            listing = api.ListTasks(control_pb2.ListTasksRequest(), timeout=_API_SECONDS)
        hosts = {node.id: node.description.hostname for node in listing.nodes}
        ids = {each.id for each in listing.services if each.spec.name == service}
        tasks = [task for task in listing.tasks if task.status.state == task.desired_state == types_pb2.RUNNING]
        return {task.id: hosts[task.node_id] for task in tasks if task.service_id in ids}

    def wait_until_in_sync(self, name: str) -> tuple[BridgedMachine, BridgedMachine]:
        """Wait until the nodes are ready, the volume is in sync and its task runs; return primary and standby."""

        def settled_hosts() -> list[str]:
            with self._control_api() as api:
                nodes = api.ListNodes(control_pb2.ListNodesRequest(), timeout=_API_SECONDS).nodes
            are_ready = all(node.status.state == types_pb2.READY for node in nodes)
            return list(self.running_tasks(name).values()) if are_ready and self.sync_state(name) == "in sync" else []

        (host,) = until(f"the volume {name} is in sync", settled_hosts)
        primary, standby = sorted(self.guests, key=lambda guest: guest.name != host)
        return primary, standby

    def partition(self, *pairs: tuple[str, str]) -> None:
        """Drop all frames between each pair of nodes, which are given by name. Replaces the previous partition."""
        rules = "".join(
            f'iifname "port-{source}" oifname "port-{target}" drop;'
            for pair in pairs
            for source, target in (pair, reversed(pair))
        )
        chain = f"chain forward {{ type filter hook forward priority 0; {rules} }}"
        script = f"table bridge faults\ndelete table bridge faults\ntable bridge faults {{\n{chain}\n}}\n"
        subprocess.run(self.lab.switch.command("nft", "-f", "-"), input=script, text=True, check=True)

    def heal(self) -> None:
        self.partition()

    @contextmanager
    def _control_api(self) -> Iterator[control_pb2_grpc.ControlStub]:
        with grpc.insecure_channel(f"unix:{self.manager.manager_socket}") as channel:
            yield control_pb2_grpc.ControlStub(channel)


@contextmanager
def vm_cluster() -> Iterator[VmCluster]:
    """Yield the manager m1, which is drained, and the workers vm1 and vm2, which have `POSTGRES_IMAGE`."""
    image = vm_image.debian(vm_image.DEBIAN_12_DRBD)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-vm-")))
        lab = stack.enter_context(formed_lab(managers=1, workers=0, labs=folder / "l"))
        guests = []
        for number in (1, 2):
            (own := folder / f"vm{number}").mkdir()
            guests.append(BridgedMachine(image, own, number=number, switch=lab.switch))
            stack.callback(guests[-1].cut_power)
        cluster = VmCluster(lab, guests)
        cluster.form()
        yield cluster


def _initialized_postgres(directory: Path) -> Image:
    """Return an image that unpacks a new database, and syncs it. `initdb` would take four minutes in a guest."""
    archive = directory / "pg.tar.gz"
    with tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as scratch:
        shutil.chown(scratch, "nobody")
        script = f"""
            {BIN}/initdb --no-sync --auth=trust --no-locale --username=postgres pg
            echo 'host all all all trust' >> pg/pg_hba.conf
            echo 'create table rows (id int primary key)' | {BIN}/postgres --single -D pg postgres
            echo autovacuum=off >> pg/postgresql.conf"""
        environment = {"PATH": "/usr/bin:/bin", "TZ": "UTC0"}
        run = partial(subprocess.run, cwd=scratch, env=environment, check=True, capture_output=True)
        run(["sh", "-ec", script], user="nobody")
        run(["tar", "-czf", archive, "pg"], umask=0o022)
    unpack = f"tar -xzf {archive} -C {DATA} && sync -f {DATA}"
    command = ("/bin/sh", "-ec", f'[ -d "$PGDATA" ] || {{ {unpack}; }}; exec /entry.sh')
    return debian_image(replace(POSTGRES, paths=(*POSTGRES.paths, str(archive)), command=command))
