"""Validate volume names by Docker's rule."""

import re

from pyswarm.proto.errors import InvalidArgument

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}")


def is_volume_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def check_volume_name(name: str) -> None:
    if not is_volume_name(name):
        raise InvalidArgument(
            f'invalid volume name "{name}"',
            remedy="Use at least two letters, digits, `_`, `.` or `-`, starting with a letter or digit. For a "
            "host directory, use type=bind.",
        )
