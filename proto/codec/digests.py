"""Short content digests, which let an agent and the leader skip values that both already have (pure).

A digest is the same in every process for equal values. It detects differences, and is no defence against forgery. Two
versions of pyswarm may disagree on a digest, which only makes them send the value again.
"""

from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from pyswarm.proto.model.objects import TaskStatus

_encode = msgspec.msgpack.Encoder(order="deterministic").encode


def digest_of(value: object) -> int:
    """Return 64 bits that identify the content of a record, or of a tuple of records and plain values."""
    return int.from_bytes(blake2b(_encode(value), digest_size=8).digest())


def status_digest(task_id: str, status: TaskStatus) -> int:
    """Return the digest of a task's status. The times are left out, because the leader sets them."""
    return digest_of((task_id, replace(status, timestamp=0.0, running_at=0.0)))


def item_key(kind: str, id: str) -> str:
    """Return the key of an assignment's digest in a session's messages."""
    return f"{kind}/{id}"
