"""Audit records and logs for tests."""

import json
from datetime import UTC, datetime
from pathlib import Path

from pyswarm.common.audit_record import OK, Operation, Origin, encode_records
from pyswarm.manager.store.apply import AuditPayload


def a_payload(*objects: str, user: str = "alice", at: float = 1000.0) -> AuditPayload:
    """Return one record for each object."""
    origin = Origin(user, "192.0.2.1", time=datetime.fromtimestamp(at, UTC), manager="m1", result=OK)
    return AuditPayload(len(objects), encode_records(origin, [Operation("config.create", each) for each in objects]))


def numbers_in(*files: Path) -> list[int]:
    return [json.loads(line)["number"] for file in files for line in file.read_bytes().splitlines()]
