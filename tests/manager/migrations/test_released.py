"""What released versions have stored opens whole, and is written out as they wrote it."""

from pathlib import Path

import pytest
from lib.managers.backups import CLOCK
from lib.managers.migration import migrated
from lib.managers.released_backups import RELEASED, read_backup
from lib.util.entropy import SeededEntropy
from msgspec import msgpack
from msgspec.structs import replace

from pyswarm.manager.core.releases.history import releases_of, require_stack
from pyswarm.manager.core.scheduler.mounts.destination import destination_of
from pyswarm.manager.core.volumes.locations import VolumeLocations, keeps_data
from pyswarm.manager.member.restore import restore
from pyswarm.manager.raft.disk.recovery import replay_state
from pyswarm.manager.sealing.keys import open_sealer
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.model.releases import Deployment, Release, Stack
from pyswarm.proto.paths import NodePaths

SERVICES = {"full": 3, "nightly": 0, "everywhere": 2, "sums": 0, "web_web": 6, "keeper": 1}
"""How many tasks of each ran."""

FORMAT_2_SERVICES = SERVICES | {"shop_front": 2, "shop_db": 1}
FORMAT_3_SERVICES = FORMAT_2_SERVICES | {"kube_notes": 1, "vault_keep": 1, "pyswarm-proxy": 2}
FORMAT_4_SERVICES = FORMAT_3_SERVICES | {"blog_web": 1}
FORMAT_5_SERVICES = FORMAT_4_SERVICES | {"wiki_app": 1}
FORMAT_6_SERVICES = FORMAT_5_SERVICES | {"ledger": 1, "paused": 1, "queue_broker": 1}

each_release = pytest.mark.parametrize(
    ("commit", "services"),
    [
        ("7de8cba", SERVICES),
        ("7e450e6c", FORMAT_2_SERVICES),
        ("f4c4e27c", FORMAT_3_SERVICES),
        ("6106a13d", FORMAT_4_SERVICES),
        ("1ea9e419", FORMAT_5_SERVICES),
        ("5497112b", FORMAT_6_SERVICES),
    ],
    ids=["format 1", "format 2", "format 3", "format 4", "format 5", "format 6"],
)


def untyped_records(stream: bytes) -> list[bytes]:
    """Return a snapshot's records, without its trailer, each with all its keys and values in their order.

    They are decoded without the model and encoded again, because msgspec chooses the size of a map's header by how many
    fields the class has. Every release reads both sizes, and compares fingerprints only within its own schema.
    """
    records = []
    while stream:
        end = 4 + int.from_bytes(stream[:4], "big")
        records.append(msgpack.encode(msgpack.decode(stream[4:end])))
        stream = stream[end:]
    return records[:-1]


@each_release
def test_the_state_is_written_with_exactly_the_fields_and_values_that_it_was_released_with(
    commit: str, services: dict[str, int]
) -> None:
    store, chunks = read_backup(commit)
    released = untyped_records(b"".join(chunks))
    assert len(released) > sum(services.values())
    assert untyped_records(b"".join(store.snapshot())) == released
    snapshot = store.view
    assert {service.spec.name: snapshot.running_of_service(service.id) for service in snapshot.services()} == services


def upgraded_without_tasks(snapshot: Snapshot) -> Snapshot:
    snapshot = migrated(snapshot)
    return snapshot.with_changes([Delete("task", task.id) for task in snapshot.tasks()], version=snapshot.version + 1)


@each_release
def test_each_replica_would_return_to_its_volumes_after_the_upgrade_also_without_its_tasks(
    commit: str, services: dict[str, int]
) -> None:
    released = read_backup(commit)[0].view
    stateful = [service for service in released.services() if keeps_data(service.spec.task_template)]
    running = [
        (service, task) for service in stateful for task in released.tasks_of_service(service.id) if task.is_live
    ]
    assert len(running) == sum(services[service.spec.name] for service in stateful) > 0

    for snapshot in (migrated(released), upgraded_without_tasks(released)):
        for service, task in running:
            destination = destination_of(VolumeLocations(snapshot), service, service.spec.task_template, task.slot)
            assert [node.node_id for node in destination.volume_nodes] == [task.node_id], service.spec.name


def test_a_rollback_finds_the_volume_that_only_an_old_task_knew_of() -> None:
    snapshot = upgraded_without_tasks(read_backup("5497112b")[0].view)
    ledger = snapshot.service_by_name("ledger")
    assert ledger is not None
    assert ledger.previous_spec is not None
    (node,) = destination_of(VolumeLocations(snapshot), ledger, ledger.previous_spec.task_template, 1).volume_nodes
    assert (node.name, node.volumes) == ("w1", ("ledger_old",))


def as_deployments(snapshot: Snapshot, name: str) -> Stack:
    """Rebuild the record of an earlier format from a stack's releases, without its version, which migrating changes."""
    stack = require_stack(snapshot, name)
    releases = {release.number: release for release in releases_of(snapshot, name)}
    assert sorted(releases) == [status.number for status in stack.history]
    current, previous, earlier = (releases.get(stack.current - age, Release("")) for age in range(3))
    replaced = {status.number: status.replaced_payloads for status in stack.history}
    return Stack(
        name,
        created_at=stack.created_at,
        updated_at=stack.updated_at,
        services=current.services,
        networks=current.networks,
        previous=previous.services,
        previous_networks=previous.networks,
        deploys=stack.current,
        replaced_payloads=replaced[current.number],
        earlier=Deployment(earlier.services, earlier.networks, replaced.get(previous.number, ())),
    )


@pytest.mark.long
@each_release
def test_a_cluster_is_restored_completely_from_the_released_state(
    commit: str, services: dict[str, int], tmp_path: Path
) -> None:
    options = {
        "file": str(RELEASED / commit / "cluster-backup"),
        "key": (RELEASED / commit / "backup.key").read_text(),
        "raft_id": "r1",
        "advertise_addr": "10.0.0.9",
    }
    paths = NodePaths(tmp_path)
    made = restore(paths, options, CLOCK, SeededEntropy(1))
    store = Store()
    replay_state(paths.manager / "raft", sealer=open_sealer(paths.manager / "sealing"), machine=store)
    snapshot = store.view
    assert snapshot.cluster is not None
    assert snapshot.cluster.id == made["cluster_id"] == "1af6pl85t57rftmgwz2dc7hxn"
    assert {service.spec.name for service in snapshot.services()} == services.keys()
    assert [secret.spec.name for secret in snapshot.secrets_named("db-password")] == ["db-password.2"]
    configs = {config.spec.name: config.spec.data for config in snapshot.configs()}
    assert (configs["app-conf"], configs["tmpl"]) == (b"listen 80", b"{{.Service.Name}}")
    assert "web" in {stack.id for stack in snapshot.stacks()}
    assert all(secret.spec.data for secret in snapshot.secrets())
    # The previous test shows that this state has every field and value of the file.
    released = read_backup(commit)[0].view
    assert (snapshot.cluster.format, snapshot.cluster.is_migrating) == (FORMAT, False)
    assert {each.id: each.spec for each in snapshot.services()} == {each.id: each.spec for each in released.services()}
    for objects in (Snapshot.secrets, Snapshot.configs):
        assert {each.id: each for each in objects(snapshot)} == {each.id: each for each in objects(released)}
    assert {stack.id for stack in snapshot.stacks()} == {stack.id for stack in released.stacks()}
    for stack in released.stacks():
        assert as_deployments(snapshot, stack.id) == replace(stack, version=0, earlier=stack.earlier or Deployment())
    assert {node.id for node in snapshot.nodes()} == {"k231bz80kxqjuphffrgl3pdts", made["node_id"]}, (
        "the worker, and this"
    )
