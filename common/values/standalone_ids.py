"""Distinguish standalone containers and node-local networks from cluster objects by their ids (pure)."""

from typing import Final

STANDALONE_ID_CHARACTERS: Final = 64


def is_standalone_id(id: str) -> bool:
    """Whether this is the id of a standalone container or a node-local network. Cluster ids have 25 characters."""
    return len(id) == STANDALONE_ID_CHARACTERS
