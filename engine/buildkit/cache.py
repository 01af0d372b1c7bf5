"""Convert and filter build cache records for BuildKit's DiskUsage and Prune: `buildx du` and `buildx prune` (pure)."""

from collections.abc import Sequence

from pyswarm.engine.buildkit.status import timestamp
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

_OPERATORS = ("==", "!=", "~=")


def usage_record(record: pb.BuildCacheRecord) -> buildkit.UsageRecord:
    return buildkit.UsageRecord(
        ID=record.id,
        Mutable=record.kind in ("source.local", "exec.cachemount"),
        InUse=record.is_in_use,
        Size=record.size_bytes,
        CreatedAt=timestamp(record.created_at),
        LastUsedAt=timestamp(record.used_at),
        Description=record.description,
        RecordType=record.kind,
        Shared=record.is_shared,
    )


def filter_records(records: Sequence[pb.BuildCacheRecord], filters: Sequence[str]) -> list[pb.BuildCacheRecord]:
    """Return the records that match all conditions of any filter, such as `type==regular`. Raises InvalidArgument."""
    alternatives = [[_condition(text) for text in group.split(",") if text] for group in filters] or [[]]
    return [
        record
        for record in records
        if any(all(_matches(record, *condition) for condition in conditions) for conditions in alternatives)
    ]


def _condition(text: str) -> tuple[str, str, str]:
    operator = min((op for op in _OPERATORS if op in text), key=text.find, default="==")
    name, _, value = text.partition(operator)
    if name not in ("id", "type", "description") or not value:
        raise InvalidArgument(f"the filter {text!r} is not supported", remedy="Use until, id, type or description.")
    return name, operator, value.strip('"')


def _matches(record: pb.BuildCacheRecord, name: str, operator: str, value: str) -> bool:
    """`~=` is a substring match, because a client's regular expression could run forever."""
    actual = {"id": record.id, "type": record.kind, "description": record.description}[name]
    return value in actual if operator == "~=" else (actual == value) == (operator == "==")
