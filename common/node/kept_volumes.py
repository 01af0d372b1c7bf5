"""The file that lists a node's volumes that hold service data. The agent writes it, and the CLI reads it."""

import json
import os
from collections.abc import Mapping
from pathlib import Path


def read_kept_volumes(file: Path) -> dict[str, str]:
    """Return the services by volume name. A damaged or missing file counts as empty: the managers resend it."""
    try:
        stored = json.loads(file.read_text())
    except (FileNotFoundError, ValueError):
        return {}
    return {str(name): str(service) for name, service in stored.items()} if isinstance(stored, dict) else {}


def write_kept_volumes(file: Path, kept: Mapping[str, str]) -> None:
    """Replace the file atomically."""
    temporary = file.with_suffix(".new")
    with temporary.open("w") as new:
        json.dump(dict(kept), new, sort_keys=True)
        new.flush()
        os.fsync(new.fileno())
    temporary.replace(file)
