"""PostgreSQL on a cluster volume, under systemd and Linux 6.1, on a disk that loses unflushed writes in a power cut.

The tests share one machine. Each leaves the database running.
"""

import re
from pathlib import Path

import pytest
from lib.applications.postgres import DATA, PORT, POSTGRES
from lib.harness.declared_programs import LINKS_VARIABLE
from lib.images.debian_image import debian_image
from lib.vm.cluster import HEARTBEAT
from lib.vm.postgres_client import PostgresClient
from lib.vm.storage_machine import StorageMachine
from lib.vm.vm_image import ADDRESS
from lib.vm.vm_node import TREE, container_of, records, until

from pyswarm.deploy.lab.images import write_layout

pytestmark = pytest.mark.vm

IMAGE = "registry.test/postgres:1"
POOL = "/var/lib/pyswarm/runtime/pool"
POOL_FILE = f"{POOL}.img"


@pytest.fixture(scope="module")
def node(storage_machine: StorageMachine, given: Path) -> StorageMachine:
    write_layout(debian_image(POSTGRES), given / "postgres.tar", IMAGE)
    storage_machine.check("pyswarm", "init", "--advertise-addr", ADDRESS, "--dispatcher-heartbeat", HEARTBEAT)
    storage_machine.check("pyswarm", "image", "load", "-i", str(given / "postgres.tar"))
    return storage_machine


@pytest.fixture(scope="module")
def database(node: StorageMachine) -> PostgresClient:
    mount = f"source=pg,target={DATA},volume-driver=cluster,volume-opt=limit-bytes=2G"
    options = ("--name", "db", "--mount", mount, "--publish", f"{PORT}:{PORT}", "--stop-grace-period", "50s")
    node.check("pyswarm", "service", "create", "--detach", *options, IMAGE)
    client = PostgresClient(node.forwarded_port)
    client.check()
    node.check("sync")  # the image runs `initdb --no-sync`
    return client


def test_every_commit_flushes_the_disk(node: StorageMachine, database: PostgresClient) -> None:
    flushes, rows = node.disk.flushes, len(database.acknowledged)
    with database.writing():
        database.wait_for_rows()
    assert node.disk.flushes - flushes >= len(database.acknowledged) - rows


@pytest.mark.usefixtures("database")
def test_fstrim_leaves_the_pool_file_allocated(node: StorageMachine) -> None:
    node.check("fstrim", "--all")
    assert "not supported" in node.run("fstrim", POOL).errors
    check_pool(node)


@pytest.mark.parametrize(
    "restart",
    ["systemctl daemon-reload; systemctl restart pyswarmd", "systemctl kill --signal=KILL pyswarmd"],
    ids=["as_in_an_upgrade", "killed"],
)
def test_a_connection_outlives_the_daemons(node: StorageMachine, database: PostgresClient, restart: str) -> None:
    with database.writing():
        node.shell(restart)
        take_snapshot(node)
        database.wait_for_rows()
    check_pool(node)


def test_commits_go_on_while_the_hosts_disk_is_full(node: StorageMachine, database: PostgresClient) -> None:
    with database.writing():
        try:
            node.shell("""
                mkdir /ballast; n=0
                for size in 1G 32M 1M 4K; do while fallocate -l $size /ballast/$((++n)); do :; done; done""")
            assert node.check("stat", "-f", "-c", "%a", "/") == "0\n"
            node.shell(f"dd if=/dev/zero of={volume_path(node)}/bulk bs=1M count=64 conv=fsync")
            database.wait_for_rows()
        finally:
            node.shell(f"rm -rf /ballast {volume_path(node)}/bulk")
    take_snapshot(node)
    database.check()
    check_pool(node)


def test_a_power_cut_after_a_snapshot_loses_no_row_and_no_earlier_snapshot(
    node: StorageMachine, database: PostgresClient
) -> None:
    with database.writing():
        node.check("pyswarm", "volume", "snapshot", "pg", "before-the-cut")
        node.shell(f"""
            cd {POOL}/volumes/*/snapshots; before=$(ls -A)
            systemd-run pyswarm volume snapshot pg
            while [ "$(ls -A)" = "$before" ]; do sleep 0.1; done""")
        node.cut_power()
    node.switch_on()
    database.check()
    check_pool(node)
    node.check("pyswarm", "volume", "restore", "pg", "before-the-cut", "--as", "earlier")


def test_a_power_cut_while_the_pool_grows_loses_no_row(node: StorageMachine, database: PostgresClient) -> None:
    with database.writing():
        node.shell(f"""
            size=$(stat -c %s {POOL_FILE})
            systemd-run dd if=/dev/zero of={volume_path(node)}/bulk bs=1M count=1024
            while [ "$(stat -c %s {POOL_FILE})" = "$size" ]; do sleep 0.02; done""")
        node.cut_power()
    node.switch_on()
    database.check()
    node.shell(f"rm -f {volume_path(node)}/bulk")
    check_pool(node)


def test_a_reboot_stops_the_database_and_unmounts_the_pool(node: StorageMachine, database: PostgresClient) -> None:
    with database.writing():
        node.reboot()
    database.check()
    assert "database system was shut down" in node.shell(f"pyswarm container logs {container_of(node, 'db')} 2>&1")
    assert not re.findall(r"tree-log replay|EXT4-fs.*recovery", node.check("dmesg"))
    check_pool(node)


def test_the_pool_and_replication_tests_pass_on_this_kernel(storage_machine: StorageMachine) -> None:
    tests = "tests/agent_runtime/pool/test_pool_{jobs,storage}.py tests/worker/volumes/replication"
    command = f"{LINKS_VARIABLE}= .venv/bin/pytest -q -p no:cacheprovider --timeout 0 --tb=short -m kernel {tests}"
    storage_machine.shell(f"cd {TREE}; {command}", seconds=1100)


def volume_path(node: StorageMachine) -> str:
    """Return the volume's directory as the database's container has mounted it."""
    return f"/proc/{node.check('pgrep', '--oldest', '--exact', 'postgres').strip()}/root{DATA}"


def take_snapshot(node: StorageMachine) -> None:
    until("the runtime answers", lambda: records(node, "container", "ls"))
    until("the node is ready", lambda: "Ready" in node.run("pyswarm", "node", "ls").output)
    node.check("pyswarm", "volume", "snapshot", "pg")


def check_pool(node: StorageMachine) -> None:
    """Assert that the pool has one loop device with direct I/O, no holes, and no damaged data or metadata."""
    device, *direct_io = node.check("losetup", "--noheadings", "-O", "NAME,DIO", "--associated", POOL_FILE).split()
    assert direct_io == ["1"]
    size_bytes, sectors = map(int, node.check("stat", "-c", "%s %b", POOL_FILE).split())
    assert sectors * 512 >= size_bytes
    assert "no errors found" in node.check("btrfs", "scrub", "start", "-B", POOL)
    node.shell(f"""
        fsfreeze --freeze {POOL}; trap 'fsfreeze --unfreeze {POOL}' EXIT
        blockdev --flushbufs {device}
        btrfs check --readonly --force {device}""")
    assert not re.findall(r"BTRFS:? (?:error|critical).*", node.check("dmesg"))
