"""Replace a node's certificate files atomically, so that a crash never pairs a key with another key's certificate.

A new `certificates` directory is written under a temporary name, synced, and swapped in with two renames. Between them
the old one is called `certificates.old`: readers check there too (rpc/tls.py), and after a crash `recover` restores it.
"""

import os
import shutil
from pathlib import Path

from pyswarm.common.atomic_file import rename, retry_while_in_use, sync_directory
from pyswarm.common.rpc.tls import CERTIFICATE, KEY, ROOT_CA
from pyswarm.common.stored_paths import path_exists


def write_certificates(directory: Path, *, root_pem: str, certificate_pem: str, key_pem: str) -> None:
    """Write a new certificate directory, synced to disk and readable only by its owner.

    Windows ignores the modes: there the files inherit the ACL of the parent directory.
    """
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True, mode=0o700)
    for name, text in ((ROOT_CA, root_pem), (CERTIFICATE, certificate_pem), (KEY, key_pem)):
        descriptor = os.open(directory / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(text.encode())
            file.flush()
            os.fsync(file.fileno())
    sync_directory(directory)
    sync_directory(directory.parent)


def replace_certificates(directory: Path, replacement: Path) -> None:
    old = directory.with_name(directory.name + ".old")

    def move_to_old() -> None:
        shutil.rmtree(old, ignore_errors=True)
        if path_exists(directory):
            directory.replace(old)

    retry_while_in_use(move_to_old)
    rename(replacement, directory)
    sync_directory(directory.parent)
    shutil.rmtree(old, ignore_errors=True)


def recover(directory: Path) -> None:
    """Roll back a replacement that a crash interrupted."""
    old = directory.with_name(directory.name + ".old")
    if path_exists(old) and not path_exists(directory):
        rename(old, directory)
