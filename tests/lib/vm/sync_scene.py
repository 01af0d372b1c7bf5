"""Checks and faults that the tests of PostgreSQL on real DRBD share."""

import re
import time
from dataclasses import dataclass

from lib.vm.bridged_machine import BridgedMachine
from lib.vm.postgres_client import ClientOfAllNodes
from lib.vm.sync_cluster import VmCluster
from lib.vm.vm_node import until

VOLUME = "db"
READY_MESSAGES = {"worker": "session open", "runtime": "serving socket"}


@dataclass(frozen=True)
class Scene:
    """The cluster as a fault finds it: in sync, and under load."""

    cluster: VmCluster
    client: ClientOfAllNodes
    primary: BridgedMachine
    standby: BridgedMachine

    def check_service_on(self, guest: BridgedMachine) -> None:
        """Wait until that node commits, and assert that it has every row that either node has acknowledged."""
        self.client.nodes[guest.name].wait_for_rows(2)
        self.client.nodes[guest.name].check_rows(self.client.acknowledged())

    def wait_for_takeover(self) -> str:
        started_at, host = time.monotonic(), self.standby.name
        until("a task on the standby", lambda: host in self.cluster.running_tasks(VOLUME).values())
        report = f"task on the standby after {time.monotonic() - started_at:.1f} s"
        self.client.nodes[host].wait_for_rows(1)
        report += f", first commit after {time.monotonic() - started_at:.1f} s"
        self.check_service_on(self.standby)
        return report

    def wait_for_state(self, state: str) -> None:
        until(f"the volume is {state}", lambda: self.cluster.sync_state(VOLUME) == state)


def kill_daemon(daemon: str, role: str, scene: Scene) -> str:
    guest: BridgedMachine = getattr(scene, role)
    log, ready = f"/var/log/pyswarm/pyswarm-{daemon}.log", READY_MESSAGES[daemon]
    guest.shell(f"""
        lines=$(wc -l < {log})
        [[ $(< /run/pyswarm/pyswarm-{daemon}.pid) =~ pid[^0-9]*([0-9]+) ]]; kill -KILL ${{BASH_REMATCH[1]}}
        until grep -q '{ready}' <(tail -n +$((lines + 1)) {log}); do sleep 2; done""")
    return ""


def settle(cluster: VmCluster, client: ClientOfAllNodes) -> Scene:
    """Wait until the database commits and the volume is in sync, and check the rows."""
    goal = len(client.acknowledged()) + 2
    until("2 more acknowledged rows", lambda: len(client.acknowledged()) >= goal)
    scene = Scene(cluster, client, *cluster.wait_until_in_sync(VOLUME))
    scene.check_service_on(scene.primary)
    return scene


def resynchronized(guest: BridgedMachine) -> str:
    """Return how much the node has received since the last call, and assert that btrfs has found no damage."""
    log = guest.shell("dmesg --read-clear | sed -En '/SyncTarget .will|equal checksums|BTRFS.*(fail|corrupt|crit)/p'")
    assert not re.findall(r"BTRFS.*(?:csum failed|transid verify failed|corrupt (?:leaf|node)|critical).*", log)
    compared = [int(size) for size in re.findall(r"Began resync as SyncTarget \(will sync (\d+) KB", log)]
    equal = [int(size) for size in re.findall(r"equal checksums, eliminated: (\d+)K", log)]
    if not compared:
        return ""
    return f"{guest.name} compared {sum(compared) / 1024:.1f} MiB and copied {(sum(compared) - sum(equal)) / 1024:.1f}"
