"""PostgreSQL on a volume with `standby: sync` loses no acknowledged row in random faults: `make test-sync-faults`.

`FAULTS` and `SEED` in the environment choose the faults. A line for each is printed when it is over.
"""

import os
import random
import re
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice

import pytest
from lib.vm.bridged_machine import BridgedMachine
from lib.vm.postgres_client import ClientOfAllNodes
from lib.vm.sync_cluster import VmCluster, vm_cluster
from lib.vm.vm_node import until

pytestmark = pytest.mark.vm

VOLUME = "db"
LOAD_SECONDS = 4.0
"""The client commits as fast as it can before each fault, and for this long after its beginning."""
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


Fault = Callable[[Scene], str]
"""Injects a fault, checks the service during it, repairs it, and returns what it has measured."""


def kill_daemon(daemon: str, role: str, scene: Scene) -> str:
    guest: BridgedMachine = getattr(scene, role)
    log, ready = f"/var/log/pyswarm/pyswarm-{daemon}.log", READY_MESSAGES[daemon]
    guest.shell(f"""
        lines=$(wc -l < {log})
        [[ $(< /run/pyswarm/pyswarm-{daemon}.pid) =~ pid[^0-9]*([0-9]+) ]]; kill -KILL ${{BASH_REMATCH[1]}}
        until grep -q '{ready}' <(tail -n +$((lines + 1)) {log}); do sleep 2; done""")
    return ""


def kill_database(scene: Scene) -> str:
    (task,) = scene.cluster.running_tasks(VOLUME)
    scene.primary.shell("kill -KILL $(pgrep --oldest --exact postgres)")
    until("another task", lambda: scene.cluster.running_tasks(VOLUME).keys() - {task})
    return ""


def isolate_primary(scene: Scene) -> str:
    scene.cluster.partition((scene.primary.name, scene.standby.name), (scene.primary.name, "m1"))
    report = scene.wait_for_takeover()
    scene.cluster.heal()
    return report


def cut_primary_from_managers(scene: Scene) -> str:
    scene.cluster.partition((scene.primary.name, "m1"))
    report = scene.wait_for_takeover()
    scene.cluster.heal()
    return report


def suspend_primary(scene: Scene) -> str:
    with scene.primary.suspended():
        return scene.wait_for_takeover()


def isolate_standby(scene: Scene) -> str:
    scene.cluster.partition((scene.standby.name, scene.primary.name), (scene.standby.name, "m1"))
    scene.wait_for_state("one copy only")
    scene.check_service_on(scene.primary)
    scene.cluster.heal()
    return ""


def cut_link(scene: Scene) -> str:
    scene.cluster.partition((scene.primary.name, scene.standby.name))
    scene.wait_for_state("one copy only")
    scene.check_service_on(scene.primary)
    scene.cluster.heal()
    return ""


def cut_power_of_primary(scene: Scene) -> str:
    scene.primary.cut_power()
    report = scene.wait_for_takeover()
    scene.primary.switch_on()
    return report


def cut_power_of_standby(scene: Scene) -> str:
    scene.standby.cut_power()
    scene.wait_for_state("one copy only")
    scene.check_service_on(scene.primary)
    scene.standby.switch_on()
    return ""


def cut_power_of_both(scene: Scene) -> str:
    scene.cluster.on_each_guest(BridgedMachine.cut_power)
    scene.cluster.on_each_guest(BridgedMachine.switch_on)
    return ""


FAULTS: dict[str, tuple[int, Fault]] = {
    "kill the primary's worker": (2, partial(kill_daemon, "worker", "primary")),
    "kill the standby's worker": (3, partial(kill_daemon, "worker", "standby")),
    "kill the primary's runtime": (4, partial(kill_daemon, "runtime", "primary")),
    "kill the standby's runtime": (3, partial(kill_daemon, "runtime", "standby")),
    "kill the database": (8, kill_database),
    "isolate the primary": (3, isolate_primary),
    "cut the primary from the managers": (2, cut_primary_from_managers),
    "suspend the primary": (2, suspend_primary),
    "isolate the standby": (7, isolate_standby),
    "cut the link": (10, cut_link),
    "cut the primary's power": (3, cut_power_of_primary),
    "cut the standby's power": (1, cut_power_of_standby),
    "cut the power of both": (2, cut_power_of_both),
}
"""By name: how many of 50 faults are of this kind. A boot takes as long as several other faults."""


@pytest.mark.timeout(0)  # every wait has a deadline
def test_no_acknowledged_row_is_lost() -> None:
    with vm_cluster() as cluster:
        cluster.create_database(VOLUME, "standby=sync", "limit-bytes=512M")
        run_faults(cluster, count=int(os.environ.get("FAULTS", "50")), seed=int(os.environ.get("SEED", "0")))


def run_faults(cluster: VmCluster, *, count: int, seed: int) -> None:
    entropy = random.Random(seed)
    client = ClientOfAllNodes({guest.name: guest.address for guest in cluster.guests}, cluster.lab.switch.command())
    with client.writing():
        scene = settle(cluster, client)
        cluster.on_each_guest(resynchronized)
        for number, name in enumerate(islice(shuffled_faults(entropy), count), start=1):
            client.full_speed.set()
            client.nodes[scene.primary.name].wait_for_rows(entropy.randint(3, 9))
            threading.Timer(LOAD_SECONDS, client.full_speed.clear).start()
            started_at, old_primary = time.monotonic(), scene.primary
            report = FAULTS[name][1](scene)
            scene = settle(cluster, client)
            facts = (
                f"{time.monotonic() - started_at:.0f} s",
                f"primary {old_primary.name} -> {scene.primary.name}",
                f"all {len(client.acknowledged())} rows there",
                report,
                *map(resynchronized, cluster.guests),
            )
            print(time.strftime("%T"), f"{number}/{count} {name}:", "; ".join(filter(None, facts)), flush=True)
    client.nodes[scene.primary.name].amcheck()
    cluster.pyswarm("volume", "move", VOLUME, timeout_seconds=300)
    client.nodes[scene.standby.name].check_rows(client.acknowledged())
    client.nodes[scene.standby.name].amcheck()
    lost_blocks = sum(guest.disk.lost_blocks for guest in cluster.guests)
    print(f"seed {seed}: pg_amcheck passes on both copies; the disks lost {lost_blocks} unflushed blocks", flush=True)


def shuffled_faults(entropy: random.Random) -> Iterator[str]:
    deck = [name for name, (share, _) in FAULTS.items() for _ in range(share)]
    while True:
        yield from entropy.sample(deck, len(deck))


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
