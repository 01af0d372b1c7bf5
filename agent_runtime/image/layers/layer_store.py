"""Store of unpacked layers, keyed by chain id. A layer is staged, verified and then renamed into place."""

import bz2
import errno
import hashlib
import io
import lzma
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, cast

import zstandard

from pyswarm.agent_runtime.image.content import WrongDigest, disk_error
from pyswarm.agent_runtime.image.layers.extract import extract
from pyswarm.agent_runtime.image.layers.inherit import inherit
from pyswarm.agent_runtime.image.layers.replaced_files import ReplacedFiles
from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer
from pyswarm.agent_runtime.image.layers.tar_reader import TeeReader
from pyswarm.agent_runtime.image.layers.tar_split import RecipeStore, damaged
from pyswarm.agent_runtime.image.layers.tar_split_writer import RecipeWriter, rebuild_recipe
from pyswarm.agent_runtime.image.manifest import check_digest
from pyswarm.agent_runtime.kernel.syscalls import syncfs
from pyswarm.agent_runtime.kernel.trees import directory_descriptor, remove_tree
from pyswarm.common.atomic_file import sync_directory

_GZIP, _ZSTD, _BZIP2, _XZ = b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh", b"\xfd7zXZ\x00"
_ZSTD_SKIPPABLE = tuple((0x184D2A50 + kind).to_bytes(4, "little") for kind in range(16))
"""A zstd stream may begin with a frame of metadata instead of data (RFC 8878, 3.1.2)."""
_COMPRESSED_CHUNK = 1 << 18


class LayerStore:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self.recipes = RecipeStore(directory.with_name("recipes"))
        # Left by interrupted pulls and removals.
        for path in directory.glob(".new-*"):
            remove_partial(path)

    def path(self, chain_id: str) -> Path:
        return self._directory / check_digest(chain_id).removeprefix("sha256:")

    def has(self, chain_id: str) -> bool:
        return self.path(chain_id).is_dir()

    def begin(self) -> "StagedLayer":
        """Return a new staged layer. Call `extract`, then `commit`, and always `erase`."""
        return StagedLayer(self, self._directory / f".new-{os.urandom(8).hex()}")

    def unpack(self, blob: Path, diff_id: str, chain_id: str, below: Sequence[str] = ()) -> None:
        """Unpack a layer's archive above the layers `below`, the lowest first. Blocks: call it in a thread.

        Raises BadLayer or WrongDigest, and then leaves no files behind.
        """
        if self.has(chain_id) and self.recipes.has(diff_id):
            return
        staged = self.begin()
        try:
            with blob.open("rb") as archive:
                staged.extract(archive, diff_id)
            staged.commit(diff_id, chain_id, below)
        except OSError as error:
            raise disk_error(error, "a layer", self._directory) from error
        finally:
            staged.erase()

    def size(self, chain_id: str, diff_id: str) -> int:
        """Return the total size of a layer's files. Blocks: without a recipe it stats every file."""
        if self.recipes.has(diff_id):
            return self.recipes.sizes(diff_id)[1]
        return sum(
            os.lstat(os.path.join(directory, name)).st_size
            for directory, _, names in os.walk(self.path(chain_id))
            for name in names
        )

    def archive(self, chain_id: str, diff_id: str) -> Iterator[bytes]:
        """Yield the archive that a layer was unpacked from. Blocks: call it in a thread.

        Raises NotFound if it was unpacked by a version that wrote no recipes. Raises WrongDigest, at the latest after
        the last chunk, if data on disk is corrupt.
        """
        digest = hashlib.sha256()
        for chunk in self.recipes.archive(diff_id, self.path(chain_id)):
            digest.update(chunk)
            yield chunk
        if "sha256:" + digest.hexdigest() != diff_id:
            raise damaged(diff_id, "its files have changed")

    def remove(self, chain_id: str) -> None:
        """Delete a layer. Blocks: call it in a thread."""
        staging = self._directory / f".new-{os.urandom(8).hex()}"
        try:
            # Rename first: if the daemon is killed while deleting, a partial layer must not keep a valid name.
            self.path(chain_id).rename(staging)
        except FileNotFoundError:
            return
        sync_directory(self._directory)
        remove_partial(staging)

    def chain_ids(self) -> set[str]:
        return {f"sha256:{path.name}" for path in self._directory.iterdir() if not path.name.startswith(".")}


class StagedLayer:
    """A layer in a temporary directory. Its methods block: call them in threads.

    The layers of a stack are extracted concurrently and committed in order: see `inherit.py`.
    """

    def __init__(self, store: LayerStore, staging: Path) -> None:
        self._store = store
        self._staging = staging
        self._recipe = store.recipes.new()
        self._implied: Collection[tuple[str, ...]] = ()

    @property
    def directory(self) -> Path:
        """The directory for the layer's files, which does not exist yet."""
        return self._staging

    def pack(self, chunks: Callable[[int], Iterable[tuple[bytes, str, int]]]) -> str:
        """Use instead of `extract` when the files are already in `directory`, and return the diff id.

        `chunks` yields their archive, as `pack_layer.packed` does. Call `sync` afterwards. Raises OSError.
        """
        digest = hashlib.sha256()
        with directory_descriptor(self._staging) as descriptor, self._recipe.open("wb") as out:
            recorder = RecipeWriter(out)
            for data, file, size in chunks(descriptor):
                digest.update(data)
                recorder.feed(data)
                recorder.skip(size)
                recorder.extent(file, size)
            recorder.finish()
        return "sha256:" + digest.hexdigest()

    def sync(self) -> None:
        """Raises OSError."""
        with directory_descriptor(self._staging) as descriptor:
            syncfs(descriptor)

    def extract(self, archive: IO[bytes], diff_id: str, *, is_verified: bool = False) -> None:
        """Extract an archive, compressed or not, in one pass. Raises BadLayer, WrongDigest, ResourceExhausted.

        Pass `is_verified` if the caller has compared it with `diff_id` already.
        """
        try:
            self._staging.mkdir()
            self._staging.chmod(0o755)  # the container's root directory must not depend on the daemon's umask
            with directory_descriptor(self._staging) as descriptor:
                with ReplacedFiles(self._staging.with_name(f"{self._staging.name}-replaced")) as replaced:
                    with self._recipe.open("wb") as out:
                        expected_id = "" if is_verified else diff_id
                        self._implied = _extract(archive, descriptor, RecipeWriter(out), replaced, expected_id)
                    if replaced:
                        with self._recipe.open("rb") as stale:
                            self._recipe.unlink()
                            with self._recipe.open("wb") as out:
                                rebuild_recipe(stale, descriptor, replaced, out)
                # A layer under its final name is assumed complete, also after a power failure.
                syncfs(descriptor)
        except OSError as error:
            raise disk_error(error, "a layer", self._staging.parent) from error

    def commit(self, diff_id: str, chain_id: str, below: Sequence[str]) -> None:
        """Rename the layer into place. The layers `below`, lowest first, must be committed. Raises ResourceExhausted.

        If the layer already exists, from a version that wrote no recipes, it gets what it lacks: its recipe, and the
        directory metadata inherited from lower layers.
        """
        exists = self._store.has(chain_id)
        try:
            with directory_descriptor(self._store.path(chain_id) if exists else self._staging) as descriptor:
                if inherit(descriptor, self._implied, [str(self._store.path(chain)) for chain in below]):
                    syncfs(descriptor)
            self._recipe.rename(self._store.recipes.path(diff_id))
            if not exists:
                self._rename_into_place(chain_id)
        except OSError as error:
            raise disk_error(error, "a layer", self._staging.parent) from error

    def commit_linked_copy(self, chains: Sequence[str]) -> None:
        """Commit `directory` under the last of `chains`. It holds the files of a stored layer that has a recipe and an
        entry for every directory but the root. Raises OSError.
        """
        with directory_descriptor(self._staging) as descriptor:
            inherit(descriptor, [()], [str(self._store.path(chain)) for chain in chains[:-1]])
            syncfs(descriptor)
        self._rename_into_place(chains[-1])

    def _rename_into_place(self, chain_id: str) -> None:
        try:
            self._staging.rename(self._store.path(chain_id))
        except OSError as error:
            # A load that runs concurrently with a pull may have stored it first.
            if error.errno not in (errno.EEXIST, errno.ENOTEMPTY):
                raise

    def erase(self) -> None:
        """Remove whatever was not committed."""
        self._recipe.unlink(missing_ok=True)
        remove_partial(self._staging)


def remove_partial(path: Path) -> None:
    """Remove a temporary directory if it exists. On failure, the next daemon tries again."""
    with suppress(OSError):
        remove_tree(str(path))


def diff_id_of(archive: IO[bytes]) -> str:
    """Return the digest of an archive's uncompressed content. Blocks. Raises BadLayer, OSError."""
    digest = hashlib.sha256()
    with decompressed(archive) as source:
        TeeReader(source, digest.update).drain()
    return f"sha256:{digest.hexdigest()}"


def check_diff_id(actual: str, diff_id: str) -> None:
    """Raises WrongDigest."""
    if actual != diff_id:
        raise WrongDigest(f"layer digest mismatch: expected {diff_id}, got {actual} after unpacking")


def _extract(
    file: IO[bytes], directory: int, recorder: RecipeWriter, replaced: ReplacedFiles, diff_id: str
) -> Collection[tuple[str, ...]]:
    """Extract an archive, compressed or not, and check it if a `diff_id` is given; return what `extract` returns."""
    digest = hashlib.sha256()

    with decompressed(file) as source:
        reader = TeeReader(source, digest.update if diff_id else lambda _: None)
        implied = extract(reader, directory, recorder=recorder, replaced=replaced)
    recorder.finish()
    if diff_id:
        check_diff_id("sha256:" + digest.hexdigest(), diff_id)
    return implied


@contextmanager
def decompressed(file: IO[bytes]) -> Iterator[IO[bytes]]:
    """Yield a file's decompressed content, or the file itself if it is not compressed.

    Registries use gzip and zstd; users also compress saved images with bzip2 and xz. Raises BadLayer.
    """
    head = file.read(max(map(len, (_GZIP, _ZSTD, _BZIP2, _XZ))))
    file.seek(0)
    try:
        if head.startswith(_GZIP):
            yield cast("IO[bytes]", _GzipReader(file))
        elif head.startswith((_ZSTD, *_ZSTD_SKIPPABLE)):
            frames = cast("IO[bytes]", _ZstdFrames(file))
            yield zstandard.ZstdDecompressor().stream_reader(frames, read_across_frames=True)
        elif head.startswith(_BZIP2):
            with bz2.BZ2File(file) as source:
                yield source
        elif head.startswith(_XZ):
            with lzma.LZMAFile(file) as source:
                yield source
        else:
            yield file
    except (zstandard.ZstdError, lzma.LZMAError, EOFError) as error:
        raise BadLayer(f"failed to decompress the archive: {error}") from error
    except OSError as error:
        if error.errno is not None:
            raise
        # bzip2 reports invalid data as an OSError without an errno.
        raise BadLayer(f"failed to decompress the archive: {error}") from error


class _ZstdFrames:
    """Streams a zstd file block by block (RFC 8878, 3.1), and raises BadLayer if it ends within a frame.

    zstandard's reader treats that as a normal EOF, and its other interfaces do not limit their output.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._chunks = filter(None, self._frames())

    def read(self, _size: int) -> bytes:
        return next(self._chunks, b"")

    def _frames(self) -> Iterator[bytes]:
        while first_byte := self._file.read(1):
            magic = first_byte + self._read_exactly(3)
            if magic in _ZSTD_SKIPPABLE:
                size = int.from_bytes(self._read_exactly(4), "little")
                for start in range(0, size, _COMPRESSED_CHUNK):
                    self._read_exactly(min(_COMPRESSED_CHUNK, size - start))
                continue
            header = magic + self._read_exactly(1)
            yield header + self._read_exactly(zstandard.frame_header_size(header) - len(header))
            is_last = False
            while not is_last:
                fields = int.from_bytes(block_header := self._read_exactly(3), "little")
                is_last, is_repeated_byte = bool(fields & 1), fields >> 1 & 3 == 1
                yield block_header + self._read_exactly(1 if is_repeated_byte else fields >> 3)
            has_checksum = header[-1] & 4
            yield self._read_exactly(4 if has_checksum else 0)

    def _read_exactly(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (chunk := self._file.read(size - len(data))):
                raise BadLayer("the layer's archive is truncated")
            data += chunk
        return data


class _GzipReader(io.RawIOBase):
    """Decompresses a gzip file with any number of members, using ISA-L, which is twice as fast as zlib."""

    def __init__(self, file: IO[bytes]) -> None:
        from isal import igzip_lib

        self._file = file
        self._new_inflater = partial(igzip_lib.IgzipDecompressor, flag=igzip_lib.DECOMP_GZIP)
        self._error_type = cast("type[Exception]", igzip_lib.IsalError)
        self._inflater = self._new_inflater()

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        """Return `size` bytes, fewer only at the end. Unlike a BufferedReader, this rarely copies them."""
        assert size >= 0, "an archive is never read into memory as a whole"
        chunks = []
        while size and (chunk := self._inflate(size)):
            chunks.append(chunk)
            size -= len(chunk)
        return b"".join(chunks)

    def _inflate(self, max_bytes: int) -> bytes:
        while True:
            data = b""
            if self._inflater.eof:
                data = self._inflater.unused_data or self._file.read(_COMPRESSED_CHUNK)
                if not data:
                    return b""
                self._inflater = self._new_inflater()
            elif self._inflater.needs_input and not (data := self._file.read(_COMPRESSED_CHUNK)):
                raise BadLayer("the layer's archive is truncated")
            try:
                out = self._inflater.decompress(data, max_bytes)
            except self._error_type as error:
                raise BadLayer(f"failed to decompress the archive: {error}") from error
            if out:
                return out
