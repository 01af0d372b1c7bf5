"""How a node reaches registries. Unlike the registry client, this module does not import aiohttp."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True, kw_only=True)
class RegistrySettings:
    insecure: Sequence[str] = ()
    """The hosts that may use plain HTTP or any certificate."""
    certificates: Sequence[Path] = ()
    """Directories like Docker's `certs.d`, with a subdirectory per registry; the first match is used."""
    logins: Path | None = None
    """The file with the node's logins at registries."""
    mirrors: Sequence[str] = ()
    """The URLs of Docker Hub's mirrors."""
    environment: Mapping[str, str] = field(default_factory=lambda: os.environ)
    """The source of the proxy variables."""
