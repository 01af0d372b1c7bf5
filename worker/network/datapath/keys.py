"""The node's WireGuard private keys: generated on the node and never shared. They are part of the worker's state.

The permanent key serves synchronous standbys, and the paths between nodes until their first rotation (key_rotation.py).
"""

import base64
import os
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from pyswarm.common.atomic_file import Sync, atomic_write, sync_directory
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

KEY_BYTES = 32


class PathKeys(msgspec.Struct, frozen=True):
    """The private keys of the paths. `generation` is the last rotation that this node has begun."""

    generation: int = 0
    rotated: bytes = b""
    next: bytes = b""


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


def path_keys(paths: NodePaths) -> PathKeys:
    """Raises OSError. With a damaged file, the node returns to its permanent key, and rotates again."""
    file = _path_keys_file(paths)
    try:
        return msgspec.json.decode(file.read_bytes(), type=PathKeys)
    except FileNotFoundError:
        return PathKeys()
    except msgspec.DecodeError:
        log.warning("the node's rotated WireGuard key is corrupt; discarding it", file=file)
        file.unlink(missing_ok=True)
        return PathKeys()


def store_path_keys(paths: NodePaths, keys: PathKeys) -> None:
    atomic_write(_path_keys_file(paths), msgspec.json.encode(keys), sync=Sync.FULL, mode=0o600)


def new_private_key() -> bytes:
    return X25519PrivateKey.generate().private_bytes_raw()


def public_key(private: bytes) -> str:
    """Return the public key for a private key, in base64."""
    return base64.b64encode(X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()).decode()


def _path_keys_file(paths: NodePaths) -> Path:
    return paths.worker / "wireguard-path-keys.json"


def _create(file: Path) -> None:
    file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    # The file is private from its creation. If two threads generate a key, the first one wins.
    temporary = file.with_name(f"{file.name}.{os.urandom(8).hex()}")
    atomic_write(temporary, new_private_key(), sync=Sync.CONTENT, mode=0o600)
    try:
        os.link(temporary, file)
    except FileExistsError:
        return
    finally:
        temporary.unlink()
    sync_directory(file.parent)
