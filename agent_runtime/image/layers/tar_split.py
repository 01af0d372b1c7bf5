"""Tar-split metadata ("recipes"): everything in a layer's archive except the file contents.

Together with the unpacked layer, a recipe reproduces the archive byte for byte, so images can be pushed and saved
although their archives are not stored.

A recipe is one zstd file per diff id. It is a sequence of records: literal bytes, then an extent of a file in the
layer. Its last frame, which decompressors skip, holds the sizes of the archive and of its files. `tar_split_writer.py`
writes it, and `tar_split_reader.py` reads its records.
"""

import io
import struct
from typing import IO

from pyswarm.agent_runtime.image.content import DigestDirectory, WrongDigest
from pyswarm.proto.errors import NotFound

RECORD = struct.Struct("<IIQQ")
"""Length of the literal bytes, length of the file name, file offset, and extent size. A record may have no file."""
SIZES = struct.Struct("<IIQQ")
"""A skippable zstd frame: its magic number, its length, the archive's size, and the total size of the files."""
SKIPPABLE_MAGIC = 0x184D2A50


def damaged(diff_id: str, cause: str) -> WrongDigest:
    return WrongDigest(
        f"layer {diff_id} is damaged on this node's disk: {cause}",
        remedy="Remove the image, and pull or load it again.",
    )


class RecipeStore(DigestDirectory):
    def has(self, diff_id: str) -> bool:
        return self.path(diff_id).exists()

    def sizes(self, diff_id: str) -> tuple[int, int]:
        """Return the size of a layer's archive and that of the files in it. Raises NotFound."""
        with self.open(diff_id) as file:
            file.seek(-SIZES.size, io.SEEK_END)
            _, _, archive, files = SIZES.unpack(file.read())
            return archive, files

    def open(self, diff_id: str) -> IO[bytes]:
        """Open a recipe for reading. Raises NotFound."""
        try:
            return self.path(diff_id).open("rb")
        except FileNotFoundError as error:
            raise NotFound(
                "a layer of the image cannot be exported: an earlier version unpacked it without keeping the data "
                "that pyswarm needs to recreate the layer's original archive",
                remedy="Pull or load the image again: that adds the missing data.",
            ) from error
