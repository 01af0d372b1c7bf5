"""`test_snapshot_transfer.py` checks that btrfs accepts the rewritten stream."""

import struct

import pytest

from pyswarm.proto.v1.volume_jobs_pb2 import SnapshotRoot
from pyswarm.worker.volumes.replication.root_filter import RootFilter

pytestmark = pytest.mark.long

COMMANDS = ((1, b"subvolume"), (3, b"first file"), (3, b"second file"), (21, b""))
STREAM = b"btrfs-stream\0\1\0\0\0" + b"".join(struct.pack("<IHI", len(body), kind, 0) + body for kind, body in COMMANDS)


def test_the_result_does_not_depend_on_where_the_chunks_end() -> None:
    expected = RootFilter(SnapshotRoot(default_acl=b"acl")).rewrite(STREAM)
    assert expected.count(b"posix_acl_default") == 2
    for size in range(1, len(STREAM)):
        chunks = (STREAM[start : start + size] for start in range(0, len(STREAM), size))
        assert b"".join(map(RootFilter(SnapshotRoot(default_acl=b"acl")).rewrite, chunks)) == expected
