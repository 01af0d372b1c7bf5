"""The id under which the Docker API shows a container: clients assume 64 hexadecimal digits."""

import re

_FULL_ID = re.compile(r"[0-9a-f]{64}")


def shown_id(container_id: str) -> str:
    """Return a standalone container's id unchanged, and the SHA-256 of the id for a task's container."""
    if _FULL_ID.fullmatch(container_id):
        return container_id
    return _sha256(container_id)


def built_in_id(name: str) -> str:
    """Return the id under which a node shows `bridge`, `host` or `none`."""
    return _sha256(f"network {name}")


def _sha256(text: str) -> str:
    import hashlib  # loading OpenSSL would slow down every list command

    return hashlib.sha256(text.encode()).hexdigest()
