"""Valid names of services, nodes and stacks: SwarmKit's rule for a DNS name component, with underscores."""

import re
import zlib
from typing import Final

NAME_CHARACTERS_MAX: Final = 63
NAME_REMEDY: Final = "Use letters, digits, dashes and underscores, with a letter or digit at both ends."

_CHECKSUM_CHARACTERS: Final = 8
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]*[a-zA-Z0-9])?")


def stack_service_name(stack: str, key: str) -> str:
    """Return the name of the service that a stack file calls `key`.

    A dot becomes an underscore, since dots separate the service, the slot and the ID in a task's name. A name that
    is too long is cut, and ends with a checksum of the key. Only `pyswarm up` deploys such a service.
    """
    name = f"{stack}_{key.replace('.', '_')}"
    length = NAME_CHARACTERS_MAX - 1 - _CHECKSUM_CHARACTERS
    if len(name) <= NAME_CHARACTERS_MAX or len(stack) + 1 >= length:
        return name
    return f"{name[:length]}-{zlib.crc32(key.encode(errors='replace')):0{_CHECKSUM_CHARACTERS}x}"


def is_object_name(text: str) -> bool:
    return len(text) <= NAME_CHARACTERS_MAX and _NAME.fullmatch(text) is not None


def is_short_id(name_or_id: str, network_id: str) -> bool:
    """Whether the text is an id prefix of at least 12 characters. Shorter ones could be another network's name."""
    return len(name_or_id) >= 12 and network_id.startswith(name_or_id)
