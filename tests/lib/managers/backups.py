"""Make a backup of a new cluster, as input for `pyswarm restore`."""

from pathlib import Path
from typing import Any

from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock
from lib.util.entropy import SeededEntropy

from pyswarm.common.backup.backup_file import BackupMetadata, BackupWriter, new_key, parse_key
from pyswarm.common.pki.unlock_key import parse_unlock_key
from pyswarm.manager.features.backups.image_saver import ImageSaver
from pyswarm.manager.member.bootstrap import bootstrap
from pyswarm.manager.member.initial_objects import initial_objects_file, read_initial_objects
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1.layers_pb2 import AssignedImage

NO_HOLDERS = ImageSaver(NodePaths(Path("/nonexistent")), "leader", lambda _: AssignedImage())
CLOCK = FakeClock(1_700_000_000.0)


async def a_backup(directory: Path, **init_options: Any) -> tuple[dict[str, Any], str]:
    """Return the options that restore a backup of an autolocked cluster, and its unlock key.

    Further keywords are options of its `init`.
    """
    paths = NodePaths(directory / "first")
    made = bootstrap(paths, {"advertise_addr": "10.0.0.1", "autolock": True, **init_options}, CLOCK, SeededEntropy(1))
    key = parse_unlock_key(made["unlock_key"])
    store = Store()
    objects = read_initial_objects(initial_objects_file(paths), unlock_key=key)
    writer = Writer(SingleNodeConsensus(store), store, clock=CLOCK, entropy=SeededEntropy(2))
    await writer.write([Create(each) for each in objects])
    backup_key = new_key()
    version, chunks = store.backup()
    file = BackupWriter(
        directory / "backup", parse_key(backup_key), BackupMetadata(made["cluster_id"], version, 1.0, "9")
    )
    for chunk in chunks:
        file.add(chunk)
    file.finish()
    options = {"file": str(directory / "backup"), "key": backup_key, "raft_id": "r1", "advertise_addr": "10.0.0.9"}
    return options, made["unlock_key"]
