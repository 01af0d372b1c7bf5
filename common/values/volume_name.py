"""Validate volume names by Docker's rule."""

import re

from pyswarm.proto.errors import InvalidArgument

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}")


def is_volume_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def check_volume_name(name: str) -> None:
    """Raises InvalidArgument, with the remedy."""
    if not is_volume_name(name):
        raise InvalidArgument(
            f'"{name}" cannot name a volume',
            remedy="Use two letters, digits, `_`, `.` or `-` at least, the first a letter or digit; a directory of the "
            "node is mounted with type=bind.",
        )
