"""Build contexts sent as tar archives. An image's last context stays unpacked, since the same one often comes again.

Blocking.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from pyswarm.agent_runtime.builder.files.copying import is_archive
from pyswarm.agent_runtime.builder.files.trees import DIRECTORY, closing_descriptor, give_to_root
from pyswarm.agent_runtime.image.beneath import BadLayer
from pyswarm.agent_runtime.image.extract import extract
from pyswarm.agent_runtime.image.layers import decompressed
from pyswarm.agent_runtime.kernel.process import machine_identity
from pyswarm.proto.errors import InvalidArgument


def sha256_of(file: Path) -> str:
    with file.open("rb") as reading:
        return f"sha256:{hashlib.file_digest(reading, 'sha256').hexdigest()}"


def unpack_once(file: Path, kept: Path, aside: Path, lone: str) -> str:
    """Like `unpack`, into `cache/files`, unless that is up to date. Return the context's identity. `staging` is an
    empty directory.
    """
    identity, mark = f"{sha256_of(file)} {lone}", kept / "unpacked"
    # Nothing here is synced.
    marked = os.fsencode(f"{machine_identity()} {identity}")
    if not mark.exists() or mark.read_bytes() != marked:
        unpack(file, aside, lone)
        mark.unlink(missing_ok=True)
        with suppress(FileNotFoundError):
            (kept / "files").rename(f"{aside}.old")
        aside.rename(kept / "files")
        mark.write_bytes(marked)
    return identity


def unpack(file: Path, folder: Path, lone: str) -> None:
    """A file that is not an archive is placed in the folder as `fallback_name`. Raises InvalidArgument, OSError."""
    with file.open("rb") as archive, closing_descriptor(os.open(folder, DIRECTORY)) as root:
        if not is_archive(archive):
            os.link(file, folder / lone)
            return
        try:
            with decompressed(archive) as source:
                extract(source, root, into="")
        except BadLayer as error:
            raise InvalidArgument(
                f"the context cannot be unpacked: {error.message}", remedy="Recreate the archive."
            ) from error
    file.unlink()
    give_to_root(folder)
