"""Build contexts sent as tar archives. An image's last context stays unpacked, since it is often sent again.

Blocking.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from pyswarm.agent_runtime.builder.files.copying import is_archive
from pyswarm.agent_runtime.builder.files.trees import DIRECTORY, chown_to_root, closing_descriptor
from pyswarm.agent_runtime.image.layers.extract import extract
from pyswarm.agent_runtime.image.layers.layer_store import decompressed
from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer
from pyswarm.common.procfs import machine_identity
from pyswarm.proto.errors import InvalidArgument


def sha256_of(file: Path) -> str:
    with file.open("rb") as reading:
        return f"sha256:{hashlib.file_digest(reading, 'sha256').hexdigest()}"


def unpack_once(file: Path, cache: Path, staging: Path, fallback_name: str) -> str:
    """Like `unpack`, into `cache/files`, unless that is up to date. Return the context's identity. `staging` is an
    empty directory.
    """
    identity, marker = f"{sha256_of(file)} {fallback_name}", cache / "unpacked"
    # These files are not fsynced.
    marked = os.fsencode(f"{machine_identity()} {identity}")
    if not marker.exists() or marker.read_bytes() != marked:
        unpack(file, staging, fallback_name)
        marker.unlink(missing_ok=True)
        with suppress(FileNotFoundError):
            (cache / "files").rename(f"{staging}.old")
        staging.rename(cache / "files")
        marker.write_bytes(marked)
    return identity


def unpack(file: Path, directory: Path, fallback_name: str) -> None:
    """A file that is not an archive is placed in the directory as `fallback_name`. Raises InvalidArgument, OSError."""
    with file.open("rb") as archive, closing_descriptor(os.open(directory, DIRECTORY)) as root:
        if not is_archive(archive):
            os.link(file, directory / fallback_name)
            return
        try:
            with decompressed(archive) as source:
                extract(source, root, into="")
        except BadLayer as error:
            raise InvalidArgument(
                f"failed to unpack the build context: {error.message}", remedy="Recreate the archive."
            ) from error
    file.unlink()
    chown_to_root(directory)
