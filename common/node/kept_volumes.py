"""The file that lists a node's volumes that hold service data. The agent writes it, and the CLI reads it.

When the node leaves its cluster the volumes stay, and so does a copy of the list.
"""

import json
from collections.abc import Callable, Mapping
from pathlib import Path

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths


def read_kept_volumes(file: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> dict[str, str]:
    """Return the services by volume name. A damaged or missing file counts as empty: the managers resend it."""
    return _read(file, read) or {}


def read_kept_volumes_for_pruning(paths: NodePaths, read: Callable[[Path], bytes] = Path.read_bytes) -> dict[str, str]:
    """Also return those of clusters that the node has left. Raises FailedPrecondition if a list is damaged."""
    by_name = "remove volumes by name: `pyswarm volume rm`."
    remedies = {
        paths.former_volumes_file: f"Delete that file if no volume of a former cluster is needed, or {by_name}",
        paths.kept_volumes_file: f"Restart pyswarmd while the managers are reachable, or {by_name}",
    }
    services: dict[str, str] = {}
    for file, remedy in remedies.items():
        if (listed := _read(file, read)) is None:
            raise FailedPrecondition(
                f"no volume was pruned: {file} is damaged, so it is not known which volumes hold services' data",
                remedy=remedy,
            )
        services |= listed
    return services


def remember_former_volumes(paths: NodePaths) -> None:
    """Call this before the agent's state is deleted. Raises OSError."""
    if not (current := read_kept_volumes(paths.kept_volumes_file)):
        return
    earlier = read_kept_volumes(paths.former_volumes_file)
    remaining = {name: service for name, service in earlier.items() if path_exists(paths.volumes / name)}
    paths.former_volumes_file.parent.mkdir(parents=True, exist_ok=True)
    write_kept_volumes(paths.former_volumes_file, remaining | current)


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
