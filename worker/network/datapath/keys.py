"""The node's WireGuard private key: generated once on the node and never shared. It is part of the worker's state."""

import base64
import os
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from pyswarm.common.atomic_file import Sync, atomic_write, sync_directory
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

KEY_BYTES = 32


def key_file(paths: NodePaths) -> Path:
    return paths.worker / "wireguard.key"


def private_key(paths: NodePaths) -> bytes:
    """Return the node's key, generating one if the file is missing or damaged. Raises OSError."""
    file = key_file(paths)
    if path_exists(file) and file.stat().st_size != KEY_BYTES:
        log.warning("the node's WireGuard key is corrupt; generating a new one", file=file)
        file.unlink(missing_ok=True)
    if not path_exists(file):
        _create(file)
    return file.read_bytes()


def public_key(private: bytes) -> str:
    """Return the public key for a private key, in base64."""
    return base64.b64encode(X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()).decode()


def _create(file: Path) -> None:
    file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    # The file is private from its creation. If two threads generate a key, the first one wins.
    temporary = file.with_name(f"{file.name}.{os.urandom(8).hex()}")
    atomic_write(temporary, X25519PrivateKey.generate().private_bytes_raw(), sync=Sync.CONTENT, mode=0o600)
    try:
        os.link(temporary, file)
    except FileExistsError:
        return
    finally:
        temporary.unlink()
    sync_directory(file.parent)
