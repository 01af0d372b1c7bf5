"""Write `node.json` atomically and durably."""

import json
import os
from pathlib import Path

from pyswarm.common.node.node_record import NodeRecord, to_json


def write(path: Path, record: NodeRecord) -> None:
    """Replace the record: write a temporary file, fsync it, and rename it."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    temporary_path = path.with_suffix(".new")
    with temporary_path.open("w") as file:
        json.dump(to_json(record), file, indent=1)
        file.flush()
        os.fsync(file.fileno())
    temporary_path.rename(path)
    descriptor = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
