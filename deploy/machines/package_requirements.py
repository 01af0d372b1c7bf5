"""Inspect a package: which Python and C library it needs, and whether it has a module.

A package needs the C library of the system that built it, or a later one. Its file name does not show that.
"""

import bz2
import gzip
import io
import lzma
import re
import tarfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO

import zstandard

from pyswarm.common.tar_stream import Readable, TarReader
from pyswarm.deploy.machines.interface import Artefact, DeployError

DEB_HEAD_BYTES = 256 * 1024
"""The control file of a .deb is within this many bytes of its start."""

_AR_MAGIC, _AR_HEADER_BYTES = b"!<arch>\n", 60
_CONTROL_BYTES_MAX = 4 * 1024**2
_DECOMPRESSORS: dict[bytes, Callable[[BinaryIO], Readable]] = {
    b"\x1f\x8b": lambda file: gzip.GzipFile(fileobj=file),
    b"\xfd7zXZ\x00": lzma.LZMAFile,
    b"BZh": bz2.BZ2File,
    b"\x28\xb5\x2f\xfd": lambda file: zstandard.ZstdDecompressor().stream_reader(file),
}
_PYTHON_IN_NAME = re.compile(r"-py(3\.[0-9]{1,3})[-_]")
_PYTHON_IN_PATH = re.compile(r"/lib/python(3\.[0-9]{1,3})/")
_SYMBOL_VERSION = re.compile(rb"\0GLIBC_(2\.[0-9]{1,3})(?=[.\0])")


@dataclass(frozen=True)
class Requirements:
    """Versions such as `3.11` and `2.36`; empty if unknown."""

    python: str = ""
    glibc: str = ""


@dataclass(frozen=True)
class Distribution:
    name: str
    python: str
    glibc: str

    @property
    def warnings(self) -> list[str]:
        return [f"the machines run {self.name}. {UBUNTU_IS_UNTESTED}"] if self.name.startswith("Ubuntu") else []


UBUNTU_IS_UNTESTED = "pyswarm is untested on Ubuntu."
DEBIAN_12 = Distribution("Debian 12", python="3.11", glibc="2.36")
DEBIAN_13 = Distribution("Debian 13", python="3.13", glibc="2.41")
UBUNTU_24_04 = Distribution("Ubuntu 24.04", python="3.12", glibc="2.39")
UBUNTU_26_04 = Distribution("Ubuntu 26.04", python="3.14", glibc="2.43")


def requirements_of(artefact: Artefact, *, head: bytes = b"") -> Requirements:
    """Inspect a local file. For a URL, use only its name, unless `head` has the first bytes of a .deb."""
    with _reading(artefact):
        if artefact.file is None or not artefact.file.is_file():
            declared = _deb_requirements(head)
        elif artefact.is_deb:
            with artefact.file.open("rb") as content:
                declared = _deb_requirements(content.read(DEB_HEAD_BYTES))
        else:
            declared = _tarball_requirements(artefact.file, artefact.sha256)
    return Requirements(declared.python or _first(_PYTHON_IN_NAME, artefact.name), declared.glibc)


def lacks_module(artefact: Artefact, module: str) -> bool:
    """Return whether a local package lacks this pyswarm module. Always False for a URL, which is not inspected."""
    if artefact.file is None or not artefact.file.is_file():
        return False
    with _reading(artefact), artefact.file.open("rb") as content:
        if (archive := _deb_member(content, "data.tar") if artefact.is_deb else _open_tar(content)) is None:
            return False
        paths = {member.name.partition("/site-packages/")[2] for member in archive}
    return f"{module.replace('.', '/')}.py" not in paths and any(path.startswith("pyswarm/") for path in paths)


def check_distribution(requirements: Requirements, distribution: Distribution) -> None:
    """Raise unless the package can be installed on a fresh image of the distribution."""
    if requirements.python not in ("", distribution.python):
        raise DeployError(
            f"the package is for Python {requirements.python}, but {distribution.name} has {distribution.python}",
            remedy=f"Run `make package` on {distribution.name}, or choose an image with that Python.",
        )
    check_glibc(requirements, system=distribution.name, glibc=distribution.glibc)


def check_glibc(requirements: Requirements, *, system: str, glibc: str) -> None:
    """Raise if `system`, which has this version of the C library, is too old for the package."""
    if requirements.glibc and glibc and _version_key(glibc) < _version_key(requirements.glibc):
        raise DeployError(
            f"the package needs the C library (libc6) {requirements.glibc} or later, but {system} has {glibc}",
            remedy="It was built on a newer system. Run `make package` on the machines' distribution, "
            "in a container if necessary.",
        )


def _deb_requirements(head: bytes) -> Requirements:
    depends = _first(re.compile(r"^Depends:(.*)", re.MULTILINE), _control_file(head))
    return Requirements(
        python=_first(re.compile(r"\bpython(3\.[0-9]{1,3})\b"), depends),
        glibc=_first(re.compile(r"\blibc6 \(>= ([0-9]{1,3}\.[0-9]{1,3})"), depends),
    )


def _control_file(head: bytes) -> str:
    """Return the control file in the start of a .deb, or "" if there is no control archive."""
    if (archive := _deb_member(io.BytesIO(head), "control.tar")) is None:
        return ""
    for member in archive:
        if member.isfile() and Path(member.name).name == "control":
            if member.size > _CONTROL_BYTES_MAX:
                raise ValueError(f"its control file has {member.size} bytes")
            return b"".join(archive.content(member)).decode()
    return ""


def _deb_member(deb: BinaryIO, prefix: str) -> TarReader | None:
    """Return the archive in the member whose name has this prefix, or None if there is none."""
    if deb.read(len(_AR_MAGIC)) != _AR_MAGIC:
        return None
    while len(header := deb.read(_AR_HEADER_BYTES)) == _AR_HEADER_BYTES:
        name, size = header[:16].rstrip(b" /"), int(header[48:58])
        if size < 0:
            raise ValueError("a member of the archive has a negative size")
        if name.startswith(prefix.encode()):
            return _open_tar(io.BytesIO(deb.read(size)))
        deb.seek(size + size % 2, io.SEEK_CUR)
    return None


def _open_tar(file: BinaryIO) -> TarReader:
    head = file.read(8)
    file.seek(0)
    source = next((decompress(file) for magic, decompress in _DECOMPRESSORS.items() if head.startswith(magic)), file)
    return TarReader(source, requires_end_marker=True)


@contextmanager
def _reading(artefact: Artefact) -> Iterator[None]:
    try:
        yield
    except (OSError, EOFError, ValueError, tarfile.TarError, zlib.error, lzma.LZMAError, zstandard.ZstdError) as error:
        raise DeployError(
            f"cannot read the package {artefact.name}: {error}", remedy="Build or download it again."
        ) from error


@lru_cache(maxsize=2)
def _tarball_requirements(file: Path, _sha256: str) -> Requirements:
    """Infer a tarball's requirements, since it has no metadata: its libraries' symbols give the glibc version."""
    python, versions = "", set[str]()
    with file.open("rb") as content:
        archive = _open_tar(content)
        for member in archive:
            python = python or _first(_PYTHON_IN_PATH, member.name)
            if member.isfile() and ".so" in Path(member.name).suffixes:
                library = b"".join(archive.content(member))
                versions.update(version.decode() for version in _SYMBOL_VERSION.findall(library))
    return Requirements(python, max(versions, key=_version_key, default=""))


def _first(pattern: re.Pattern[str], text: str) -> str:
    return match[1] if (match := pattern.search(text)) else ""


def _version_key(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]{1,6}", version)[:2]]
