"""What released versions have stored opens whole, and is written out as they wrote it.

`released/7de8cba` is of the version of that commit: `pyswarm backup` of a cluster of one manager and one worker, with
replicated and global services, jobs, a schedule, a stack, a secret and configs, and the key that opens it.
`released/7e450e6c` is the same cluster after an upgrade to that version, with a stack on overlay networks added.
"""

from pathlib import Path

import pytest
from lib.backups import CLOCK

from pyswarm.common.backup.backup_file import BackupReader, parse_key
from pyswarm.common.entropy import SeededEntropy
from pyswarm.manager.member.restore import restore
from pyswarm.manager.raft.disk.recovery import replay_state
from pyswarm.manager.sealing.keys import open_sealer
from pyswarm.manager.store.store import Store
from pyswarm.proto.paths import NodePaths

RELEASED = Path(__file__).with_name("released") / "7de8cba"
DIGEST = "83965a8f2283d850fbf725a2cfede1ab4964388e15b276681824877402777385"
"""The digest that the managers of that version computed for this state."""

SERVICES = {"full": 3, "nightly": 0, "everywhere": 2, "sums": 0, "web_web": 6, "keeper": 1}
"""How many tasks of each ran."""

FORMAT_2_DIGEST = "8e0b503b147872f4516e8f9d70f6ea56eb74f2d25450c10cb244b2a028b6dbb7"
FORMAT_2_SERVICES = SERVICES | {"shop_front": 2, "shop_db": 1}


@pytest.mark.parametrize(
    ("commit", "digest", "services"),
    [("7de8cba", DIGEST, SERVICES), ("7e450e6c", FORMAT_2_DIGEST, FORMAT_2_SERVICES)],
    ids=["format 1", "format 2"],
)
def test_the_state_has_the_bytes_and_the_fingerprint_that_it_was_released_with(
    commit: str, digest: str, services: dict[str, int]
) -> None:
    folder = RELEASED.with_name(commit)
    with BackupReader(folder / "cluster-backup", parse_key((folder / "backup.key").read_text())) as backup:
        chunks = list(backup.chunks())
    store = Store()
    store.restore(backup.metadata.version, chunks)
    assert store.digest() == digest
    assert b"".join(store.snapshot()) == b"".join(chunks)
    snapshot = store.view
    assert {service.spec.name: snapshot.running_of_service(service.id) for service in snapshot.services()} == services


def test_a_cluster_is_restored_completely_from_the_released_state(tmp_path: Path) -> None:
    options = {
        "file": str(RELEASED / "cluster-backup"),
        "key": (RELEASED / "backup.key").read_text(),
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
    assert {service.spec.name for service in snapshot.services()} == SERVICES.keys()
    assert [secret.spec.name for secret in snapshot.secrets_named("db-password")] == ["db-password.2"]
    assert sorted(config.spec.name for config in snapshot.configs()) == ["app-conf", "tmpl"]
    assert [stack.id for stack in snapshot.stacks()] == ["web"]
    assert {node.id for node in snapshot.nodes()} == {"k231bz80kxqjuphffrgl3pdts", made["node_id"]}, (
        "the worker, and this"
    )
