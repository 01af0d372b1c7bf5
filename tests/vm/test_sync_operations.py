"""Operations on a volume with `standby: sync` on real DRBD, and faults in the middle of its recoveries.

The tests share one cluster. Each begins in sync, while a client inserts rows on both nodes. The last one powers off.
"""

from collections.abc import Callable, Iterator

import pytest
from lib.applications.postgres import DATA
from lib.vm.bridged_machine import BridgedMachine
from lib.vm.postgres_client import ClientOfAllNodes
from lib.vm.sync_cluster import VmCluster, vm_cluster
from lib.vm.sync_scene import VOLUME, Scene, kill_daemon, resynchronized, settle
from lib.vm.vm_node import WAIT_SECONDS, until
from lib.volumes.volume_lab import cluster_status

pytestmark = pytest.mark.vm

FILLER = f"/proc/$(pgrep --oldest --exact postgres)/root{DATA}/filler"
MINOR = "$(ls /sys/block | sed -n 's/^drbd//p')"


@pytest.fixture(scope="module")
def cluster() -> Iterator[VmCluster]:
    with vm_cluster() as cluster:
        cluster.create_database(VOLUME, "standby=sync", "limit-bytes=512M")
        yield cluster


@pytest.fixture(scope="module")
def client(cluster: VmCluster) -> ClientOfAllNodes:
    return ClientOfAllNodes({guest.name: guest.address for guest in cluster.guests}, cluster.lab.switch.command())


@pytest.fixture(scope="module")
def target(cluster: VmCluster) -> None:
    cluster.on_each_guest(BridgedMachine.enable_backups)
    key_file = f"--key-file={cluster.lab.directory}/backup.key"
    cluster.pyswarm("volume", "target", "create", key_file, "offsite", str(cluster.backup_directory))


@pytest.fixture
def scene(cluster: VmCluster, client: ClientOfAllNodes) -> Iterator[Scene]:
    cluster.heal()
    with client.writing():
        scene = settle(cluster, client)
        cluster.on_each_guest(resynchronized)
        yield scene


def test_a_drain_swaps_the_roles_and_copies_nothing(cluster: VmCluster, scene: Scene) -> None:
    drain = ("node", "update", "--availability=drain", "--wait", scene.primary.name)
    cluster.pyswarm(*drain, timeout_seconds=WAIT_SECONDS)
    scene.wait_for_takeover()
    cluster.pyswarm("node", "update", "--availability=active", scene.primary.name)

    assert settle(cluster, scene.client).primary is scene.standby
    assert not any(map(resynchronized, cluster.guests))


@pytest.mark.usefixtures("target")
@pytest.mark.parametrize("is_full", [False, True])
def test_a_backup_is_restored_onto_both_nodes(cluster: VmCluster, client: ClientOfAllNodes, is_full: bool) -> None:
    with client.writing():
        scene = settle(cluster, client)
        saved_rows, earlier_ids = client.acknowledged(), backup_ids(cluster)
        cluster.pyswarm("volume", "backup", VOLUME, timeout_seconds=WAIT_SECONDS)
        scene.check_service_on(scene.primary)
    later_row = max(client.acknowledged())
    (backup_id,) = backup_ids(cluster) - earlier_ids
    if is_full:
        scene.primary.shell(f"fallocate -l 230M {FILLER}; sync -f {FILLER}")
        until("the managers know the usage", lambda: cluster_status(cluster, VOLUME).used_bytes > 260 << 20)
    resource = scene.primary.shell("drbdsetup show | grep ^resource")

    cluster.pyswarm("volume", "restore", "--yes", VOLUME, backup_id, timeout_seconds=WAIT_SECONDS)

    for node in client.nodes.values():
        node.acknowledged = [row for row in node.acknowledged if row in saved_rows]
    with client.writing():
        standby = check_both_copies(scene)
    assert client.nodes[standby.name].query(f"select count(*) from rows where id = {later_row}").stdout == "0\n"
    assert (standby.shell("drbdsetup show | grep ^resource") != resource) == is_full, "only then is the device new"


def test_a_conversion_in_each_direction_keeps_every_row(cluster: VmCluster, scene: Scene) -> None:
    cluster.pyswarm("volume", "update", "-o", "standby=off", VOLUME, timeout_seconds=WAIT_SECONDS)
    scene.wait_for_state("")
    scene.check_service_on(scene.primary)
    until("DRBD has no resource", lambda: not any("resource" in drbd_status(guest) for guest in cluster.guests))

    cluster.pyswarm("volume", "update", "-o", "standby=sync", VOLUME, timeout_seconds=WAIT_SECONDS)

    check_both_copies(scene)


def test_a_resynchronization_survives_a_partition_and_a_power_cut_of_each_node(
    cluster: VmCluster, scene: Scene
) -> None:
    primary, standby = scene.primary, scene.standby
    cut_link(scene)
    digest = primary.shell(f"head -c 24M /dev/urandom | tee {FILLER} | md5sum; sync {FILLER}")

    begin_resynchronization(scene, cluster.heal)
    cut_link(scene)

    begin_resynchronization(scene, cluster.heal)
    primary.cut_power()
    until("the primary is down", lambda: "Down" in cluster.pyswarm("node", "ls"))
    assert "backup" in cluster.refused("volume", "failover", "--yes", VOLUME, on="m1")
    assert "role:Primary" not in drbd_status(standby)

    begin_resynchronization(scene, primary.switch_on)
    standby.cut_power()
    scene.wait_for_state("one copy only")
    standby.switch_on()
    until("the nodes are connected", lambda: "connection:Connected" in drbd_status(primary))
    for guest in (primary, standby):  # they pass the low rate on to each other
        guest.shell(f"drbdsetup disk-options {MINOR} --c-plan-ahead=10 --resync-rate=100M")

    assert check_both_copies(scene) is standby
    assert standby.shell(f"md5sum < {FILLER}; rm {FILLER}") == digest


def test_a_promotion_survives_a_killed_runtime(cluster: VmCluster, scene: Scene) -> None:
    begin_promotion(scene, is_applied=False)
    kill_daemon("runtime", "standby", scene)
    scene.wait_for_takeover()
    cluster.heal()

    assert settle(cluster, scene.client).primary is scene.standby


def test_a_promotion_survives_a_power_cut_while_the_old_primary_returns(cluster: VmCluster, scene: Scene) -> None:
    begin_promotion(scene, is_applied=True)
    scene.standby.cut_power()
    cluster.heal()
    scene.standby.switch_on()

    check_both_copies(scene)


def test_the_primary_continues_alone_if_the_standbys_disk_hangs(cluster: VmCluster, scene: Scene) -> None:
    with scene.standby.disk.hang:
        scene.check_service_on(scene.primary)
        until("the standby is out of sync", lambda: cluster.sync_state(VOLUME) != "in sync")
    assert "Remote failed to finish a request" in scene.primary.check("dmesg")

    assert settle(cluster, scene.client).primary is scene.primary


def test_the_standby_takes_over_if_the_primarys_disk_hangs(cluster: VmCluster, scene: Scene) -> None:
    with scene.primary.disk.hang:
        print(scene.wait_for_takeover())

    assert check_both_copies(scene) is scene.primary


def test_a_shutdown_stops_the_volume_before_drbd_utils_would(cluster: VmCluster, scene: Scene) -> None:
    # Debian 12 lacks the unit, so a stand-in records what it would find.
    scene.primary.check(
        "systemd-run", "--unit=drbd-graceful-shutdown", "--remain-after-exit",
        "--property=ExecStop=/bin/sh -c 'echo mounted devices: $(grep -c ^/dev/drbd /proc/mounts) > /dev/console'",
        "true",
    )  # fmt: skip
    scene.primary.check("systemctl", "poweroff", "--no-block")
    until("the machine is off", lambda: "reboot: Power down" in scene.primary.console)
    assert "mounted devices: 0" in scene.primary.console
    scene.wait_for_takeover()


def check_both_copies(scene: Scene) -> BridgedMachine:
    """Check the database on the primary, move it, and check it again. Return the node that it has moved to."""
    scene = settle(scene.cluster, scene.client)
    scene.cluster.pyswarm("volume", "move", VOLUME, timeout_seconds=WAIT_SECONDS)
    scene.check_service_on(scene.standby)
    scene.client.nodes[scene.standby.name].amcheck()
    scene.cluster.on_each_guest(resynchronized)
    return scene.standby


def backup_ids(cluster: VmCluster) -> set[str]:
    return {row.split()[0] for row in cluster.pyswarm("volume", "history", VOLUME).splitlines() if "offsite" in row}


def cut_link(scene: Scene) -> None:
    scene.cluster.partition((scene.primary.name, scene.standby.name))
    scene.wait_for_state("one copy only")
    scene.check_service_on(scene.primary)


def begin_resynchronization(scene: Scene, repair: Callable[[], None]) -> None:
    """Return while the standby slowly receives blocks. Each new connection resets the rate, so it begins paused."""
    scene.standby.shell(f"drbdsetup pause-sync {MINOR}")
    repair()
    scene.wait_for_state("catching up")
    until("the nodes are connected", lambda: "replication:PausedSyncT" in drbd_status(scene.standby))
    scene.standby.shell(f"""
        drbdsetup disk-options {MINOR} --c-plan-ahead=0 --resync-rate=100K
        drbdsetup resume-sync {MINOR}""")
    scene.check_service_on(scene.primary)
    assert "replication:SyncTarget" in drbd_status(scene.standby)


def begin_promotion(scene: Scene, *, is_applied: bool) -> None:
    """Isolate the primary, and return while the standby's `drbdsetup primary` hangs, before or after its effect."""
    wrapper = f"""#!/bin/sh
        [ "$1" = primary ] || exec /sbin/drbdsetup "$@"
        rm "$0"; sync /usr/local/sbin
        {'/sbin/drbdsetup "$@" &&' if is_applied else ""} touch /run/promoting
        exec sleep 60"""
    scene.standby.shell(f"echo '{wrapper}' > /run/wrapper; install /run/wrapper /usr/local/sbin/drbdsetup")
    scene.cluster.partition((scene.primary.name, scene.standby.name), (scene.primary.name, "m1"))
    until("the promotion has begun", lambda: scene.standby.run("rm", "/run/promoting").status == 0)


def drbd_status(guest: BridgedMachine) -> str:
    return guest.check("drbdsetup", "events2", "--now")
