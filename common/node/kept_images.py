"""The file of images that a node must retain. The agent writes it, and image garbage collection reads it.

`rules/image_retention.py` defines the reasons and how an entry matches an image.
"""

import json
from collections.abc import Callable, Mapping
from pathlib import Path

from pyswarm.common.atomic_file import Sync, atomic_write


def read_kept_images(file: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> dict[str, str] | None:
    """Return the reason for each image, keyed by its digest, or by its reference if it has no digest.

    Return None if the file is missing or damaged: it is then unknown what the cluster needs.
    """
    try:
        stored = json.loads(read(file))
    except (FileNotFoundError, ValueError):
        return None
    return {str(image): str(reason) for image, reason in stored.items()} if isinstance(stored, dict) else None


def write_kept_images(file: Path, reasons: Mapping[str, str], *, sync: Sync = Sync.NONE) -> None:
    """Replace the file atomically. By default without fsync: tasks would wait for it, and each session resends it."""
    atomic_write(file, json.dumps(dict(reasons), sort_keys=True), sync=sync)
