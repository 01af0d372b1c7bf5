"""The records of the build cache as rows (pure)."""

from collections.abc import Iterable

from pyswarm.cli.view.table import Row, column
from pyswarm.common.values.human import ago, size
from pyswarm.proto.v1 import build_pb2 as pb

CACHE_COLUMNS = (
    column("CACHE ID", "ID"),
    column("CACHE TYPE", "CacheType"),
    column("SIZE", "Size"),
    column("LAST USED", "LastUsedSince"),
    column("IN USE", "InUse"),
    column("SHARED", "Shared"),
    column("DESCRIPTION", "Description"),
)


def cache_rows(records: Iterable[pb.BuildCacheRecord], *, now: float, no_trunc: bool = False) -> list[Row]:
    return [
        {
            "ID": each.id if no_trunc else each.id[:12],
            "CacheType": each.kind,
            "Size": size(each.size_bytes),
            "CreatedSince": ago(each.created_at, now),
            "LastUsedSince": ago(each.used_at, now),
            "InUse": str(each.is_in_use).lower(),
            "Shared": str(each.is_shared).lower(),
            "Description": each.description if no_trunc else " ".join(each.description.split())[:60],
        }
        for each in records
    ]
