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
            "ID": record.id if no_trunc else record.id[:12],
            "CacheType": record.kind,
            "Size": size(record.size_bytes),
            "CreatedSince": ago(record.created_at, now),
            "LastUsedSince": ago(record.used_at, now),
            "InUse": str(record.is_in_use).lower(),
            "Shared": str(record.is_shared).lower(),
            "Description": record.description if no_trunc else " ".join(record.description.split())[:60],
        }
        for record in records
    ]
