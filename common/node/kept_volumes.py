"""The file that lists a node's volumes that hold service data. The agent writes it, and the CLI reads it."""

import json
from collections.abc import Mapping
from pathlib import Path

from pyswarm.common.atomic_file import Sync, atomic_write


def read_kept_volumes(file: Path) -> dict[str, str]:
    """Return the services by volume name. A damaged or missing file counts as empty: the managers resend it."""
    try:
        stored = json.loads(file.read_text())
    except (FileNotFoundError, ValueError):
        return {}
    return {str(name): str(service) for name, service in stored.items()} if isinstance(stored, dict) else {}


def write_kept_volumes(file: Path, services: Mapping[str, str]) -> None:
    atomic_write(file, json.dumps(dict(services), sort_keys=True), sync=Sync.CONTENT)
