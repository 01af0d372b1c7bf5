"""PostgreSQL on a volume with `standby: sync` loses no acknowledged row in random faults.

`FAULTS` and `SEED` in the environment choose the faults. A line for each is printed when it is over.
"""

import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice

import pytest
from lib.vm.bridged_machine import BridgedMachine
from lib.vm.postgres_client import ClientOfAllNodes
from lib.vm.sync_cluster import VmCluster, vm_cluster
from lib.vm.sync_scene import VOLUME, Scene, kill_daemon, resynchronized, settle
from lib.vm.vm_node import until

pytestmark = pytest.mark.vm

LOAD_SECONDS = 4.0
"""The client commits as fast as it can before each fault, and for this long after its beginning."""


Fault = Callable[[Scene], str]
"""Injects a fault, checks the service during it, repairs it, and returns what it has measured."""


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
