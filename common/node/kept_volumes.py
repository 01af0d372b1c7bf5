"""The file that lists a node's volumes that hold service data. The agent writes it, and the CLI reads it."""

import json
from collections.abc import Callable, Mapping
from pathlib import Path

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.proto.errors import FailedPrecondition


def read_kept_volumes(file: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> dict[str, str]:
    """Return the services by volume name. A damaged or missing file counts as empty: the managers resend it."""
    return _read(file, read) or {}


def read_kept_volumes_for_pruning(file: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> dict[str, str]:
    """Like `read_kept_volumes`, but raises FailedPrecondition if the file is damaged."""
    if (services := _read(file, read)) is None:
        raise FailedPrecondition(
            f"no volume was pruned: {file} is damaged, so it is not known which volumes hold services' data",
            remedy="Restart pyswarmd while the managers are reachable, or remove volumes by name: `pyswarm volume rm`.",
        )
    return services


def is_damaged(file: Path) -> bool:
    return _read(file) is None


def write_kept_volumes(file: Path, services: Mapping[str, str]) -> None:
    atomic_write(file, json.dumps(dict(services), sort_keys=True), sync=Sync.CONTENT)


def _read(file: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> dict[str, str] | None:
    try:
        stored = json.loads(read(file))
    except FileNotFoundError:
        return {}
    except ValueError:
        return None
    return {str(name): str(service) for name, service in stored.items()} if isinstance(stored, dict) else None
