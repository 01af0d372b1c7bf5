"""Record that the paths between the existing nodes are plain, so that none is cut off before it can encrypt (pure)."""

from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot


def record_plain_paths(snapshot: Snapshot) -> Iterator[Change]:
    cluster = snapshot.cluster
    last_join = max((node.created_at for node in snapshot.nodes()), default=0.0)
    if cluster is not None and cluster.plain_until < last_join:
        yield Update(replace(cluster, plain_until=last_join))
