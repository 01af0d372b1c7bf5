"""A volume with `standby: sync` between two nodes with Linux 6.1: its WireGuard tunnel, and a shutdown while it waits.

The tests share one cluster. test_sync_faults.py has the failovers.
"""

import re
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.applications.postgres import PORT
from lib.vm.bridged_machine import BridgedMachine
from lib.vm.machine import CommandResult
from lib.vm.postgres_client import PostgresClient
from lib.vm.sync_cluster import POSTGRES_IMAGE, VmCluster, vm_cluster
from lib.vm.vm_node import until

pytestmark = pytest.mark.vm

VOLUME = "db"


@pytest.fixture(scope="module")
def cluster() -> Iterator[VmCluster]:
    with vm_cluster() as cluster:
        cluster.create_database(VOLUME, "standby=sync", "limit-bytes=512M")
        yield cluster


def test_a_write_reaches_the_standby_and_cannot_be_read_on_the_bridge(cluster: VmCluster, tmp_path: Path) -> None:
    primary, standby = cluster.wait_until_in_sync(VOLUME)
    secret, control = secrets.token_hex(16), secrets.token_hex(16)
    with primary.capturing(tmp_path / "frames"):
        in_container(primary, "postgres", f"yes {secret} | dd of=/data/secret bs=4k count=16 conv=fsync")
        primary.shell(f"echo {control} > /dev/udp/{standby.address}/9")
        until("the capture has the plain packet", lambda: control.encode() in (tmp_path / "frames").read_bytes())
    frames = (tmp_path / "frames").read_bytes()
    assert len(frames) > 16 * 4096
    assert secret.encode() not in frames
    standby.shell(f"grep -qaF {secret} /var/lib/pyswarm/runtime/devices/*/data.img")


def test_only_the_peers_root_user_reaches_drbds_port(cluster: VmCluster) -> None:
    primary, standby = cluster.wait_until_in_sync(VOLUME)
    configuration = standby.check("drbdsetup", "show")
    ((address, port),) = re.findall(r"_this_host \{\s*address\s+ipv4 ([\d.]+):(\d+);", configuration)
    connect = f"timeout 5 bash -c ': > /dev/tcp/{address}/{port}'"
    cluster.pyswarm("service", "create", "--detach", "--name=sleeper", "--mode=global", POSTGRES_IMAGE, "sleep", "3600")
    until("a container on each node", lambda: len(cluster.running_tasks("sleeper")) == 2)
    # DRBD listens only until it is connected, so socat stands in for it.
    standby.check("systemd-run", "--unit=listener", "socat", f"TCP-LISTEN:{port},reuseaddr,fork", "/dev/null")
    cluster.manager.run("ip", "route", "add", address, "via", standby.address)
    try:
        until("the peer's root user connects", lambda: primary.run("sh", "-c", connect).status == 0)
        assert primary.run("setpriv", "--reuid=65534", "sh", "-c", connect).status != 0
        assert cluster.manager.run("sh", "-c", connect, check=False).returncode != 0
        for guest in (primary, standby):
            assert in_container(guest, "sleep", f"nc -w 5 {address} {port} < /dev/null").status != 0
        assert in_container(primary, "sleep", f"nc -w 5 {standby.address} {port} < /dev/null").status == 0
    finally:
        standby.check("systemctl", "stop", "listener")
        cluster.manager.run("ip", "route", "delete", address)
        cluster.pyswarm("service", "rm", "sleeper")


def test_an_encrypted_network_works_beside_the_tunnel(cluster: VmCluster, tmp_path: Path) -> None:
    primary, standby = cluster.wait_until_in_sync(VOLUME)
    secret = secrets.token_hex(16)
    cluster.pyswarm("network", "create", "--driver", "overlay", "--opt", "encrypted", "sealed")
    server = f"mkdir /tmp/www; echo {secret} > /tmp/www/index.html; exec busybox httpd -f -p 8000 -h /tmp/www"
    cluster.pyswarm(*service_on(standby, "web"), "--network", "sealed", POSTGRES_IMAGE, "sh", "-c", server)
    cluster.pyswarm(*service_on(primary, "client"), "--network", "sealed", POSTGRES_IMAGE, "tail", "-f", "/dev/null")
    until("both tasks run", lambda: cluster.running_tasks("web") and cluster.running_tasks("client"))
    with primary.capturing(tmp_path / "frames"):
        until("the page", lambda: secret in in_container(primary, "tail", "wget -q -O - http://web:8000").output)
    assert secret.encode() not in (tmp_path / "frames").read_bytes()
    cluster.pyswarm("service", "rm", "web", "client")


def test_a_key_rotation_leaves_the_standby_connected(cluster: VmCluster) -> None:
    primary, _ = cluster.wait_until_in_sync(VOLUME)
    cluster.pyswarm("network", "create", "--driver", "overlay", "shared")
    everywhere = ("service", "create", "--detach", "--name=peers", "--mode=global", "--stop-grace-period=1s")
    cluster.pyswarm(*everywhere, "--network=shared", POSTGRES_IMAGE, "sleep", "3600")
    until("a container on each node", lambda: len(cluster.running_tasks("peers")) == 2)

    def path_keys() -> set[str]:
        command = ("nsenter", "--net=/run/pyswarm/overlay", "wg", "show", "pswwg", "public-key")
        return {guest.check(*command) for guest in cluster.guests}

    def connection_changes() -> list[str]:
        return [line for guest in cluster.guests for line in guest.check("dmesg").splitlines() if " conn( " in line]

    former_keys, earlier_changes = path_keys(), connection_changes()
    assert earlier_changes
    client = PostgresClient(PORT, host=primary.address, launcher=cluster.lab.switch.command())
    client.check()
    with client.writing():
        cluster.pyswarm("update", "--rotate-data-path-keys")
        until("both nodes use new keys", lambda: path_keys().isdisjoint(former_keys))
    assert connection_changes() == earlier_changes
    assert cluster.sync_state(VOLUME) == "in sync"
    client.check_rows(set(client.acknowledged))
    cluster.pyswarm("service", "rm", "peers")


def test_a_node_with_a_frozen_volume_powers_off(cluster: VmCluster) -> None:
    primary, standby = cluster.wait_until_in_sync(VOLUME)
    client = PostgresClient(PORT, host=primary.address, launcher=cluster.lab.switch.command())
    client.check()
    with client.writing():
        cluster.partition((primary.name, standby.name), (primary.name, "m1"))
        until("DRBD suspends I/O", lambda: "suspended:fencing" in primary.check("drbdsetup", "events2", "--now"))
        primary.check("systemctl", "poweroff", "--no-block")
        until("the machine is off", lambda: "reboot: Power down" in primary.console)
    successor = PostgresClient(PORT, host=standby.address, launcher=cluster.lab.switch.command())
    successor.check_rows(set(client.acknowledged))


def service_on(guest: BridgedMachine, name: str) -> tuple[str, ...]:
    placement = f"--constraint=node.hostname=={guest.name}"
    return "service", "create", "--detach", "--name", name, "--stop-grace-period=1s", placement


def in_container(guest: BridgedMachine, program: str, script: str) -> CommandResult:
    """Run a script as root in the container of that program."""
    pid = guest.check("pgrep", "--newest", "--exact", program).strip()
    return guest.run("timeout", "20", "nsenter", "--target", pid, "--net", "--mount", "--root", "sh", "-c", script)
