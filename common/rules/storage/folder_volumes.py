"""Recognize the volumes that stand for a folder or file of a Compose project (pure).

Compose never deletes such a path, so `down --volumes` turns its volume into a retained copy. Every release has named
these volumes as cli/library/projects/volume_names.py does, whereas labels can be lost in a restore.
"""

import re
from typing import Final

COPY_DAYS: Final = 30


_NAME: Final = re.compile(r"_(?:dir|file(?=.*\.))(?:-home|-root|-up[0-9]{1,2}|-[0-9a-f]{10})?(?:\..+)?")


def is_folder_volume(name: str, *, stack: str) -> bool:
    return name.startswith(stack) and _NAME.fullmatch(name, len(stack)) is not None


def restore_command(copy_id: str) -> str:
    """It needs no confirmation, because a restore retains the data that it replaces."""
    return f"pyswarm data restore -y {copy_id}"
