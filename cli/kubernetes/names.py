"""Turn Kubernetes names into the keys of a stack file, which allow fewer characters and are shorter."""

import hashlib
import re

_HASH_CHARACTERS = 8
_NOT_IN_SERVICE_NAME = re.compile(r"[^a-zA-Z0-9_-]")


def truncate_if_needed(name: str, characters_max: int, *, identity: str = "") -> str:
    """Return `name` if it is short enough. Otherwise truncate it and append a hash of `identity` (default: `name`)."""
    return name if len(name) <= characters_max else with_hash_suffix(name, characters_max, identity=identity or name)


def with_hash_suffix(name: str, characters_max: int, *, identity: str) -> str:
    """Truncate `name`, replace characters that are invalid in a service name, and append a hash of `identity`."""
    digest = hashlib.sha256(identity.encode(errors="replace")).hexdigest()[:_HASH_CHARACTERS]
    prefix = _NOT_IN_SERVICE_NAME.sub("-", name)[: max(characters_max - _HASH_CHARACTERS - 1, 0)].strip("-_")
    return f"{prefix}-{digest}" if prefix else digest
