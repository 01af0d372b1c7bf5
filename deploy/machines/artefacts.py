"""Locate and verify the package, a local file or a URL with a checksum, and store the deployment's copy of it."""

import hashlib
import re
import shutil
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote, urlsplit

from pyswarm.deploy.machines.interface import Artefact, DeployError
from pyswarm.deploy.machines.package_contents import file_names

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._+~-]{0,200}\.(?:deb|tar\.gz)")
_SHA256 = re.compile(r"[0-9a-f]{64}")
_URL = re.compile(r"(?:https?|s3)://[A-Za-z0-9._~:/?#\[\]@!&()*+,;=%-]{1,2000}")
_MAGIC_BYTES = {True: b"!<arch>\n", False: b"\x1f\x8b"}
"""The expected first bytes of a package, keyed by whether it is a .deb."""
_PACKAGE_REMEDY = "Pass the .deb or tarball that `make package` built in dist/."


def artefact_of(package: str, sha256: str) -> Artefact:
    """Return the artefact that `--package` and `--sha256` name. A file is read; a URL is not fetched yet."""
    sha256 = sha256.lower()
    if sha256 and not _SHA256.fullmatch(sha256):
        raise DeployError(f"invalid --sha256 {sha256[:80]!r}", remedy="Copy the 64 hex digits from SHA256SUMS.")
    return _from_url(package, sha256) if "://" in package else _from_file(Path(package).absolute(), sha256)


def _from_url(url: str, sha256: str) -> Artefact:
    try:
        parts = urlsplit(url if _URL.fullmatch(url) else "")
        is_url = bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_url = False
    if not is_url:
        raise DeployError("invalid --package URL", remedy="Use a URL that starts with https://, http:// or s3://.")
    if "@" in parts.netloc:
        raise DeployError(
            "the package URL contains credentials, which any process on the machines could read",
            remedy="Download the package and pass the local file.",
        )
    name = _checked_name(unquote(parts.path.rpartition("/")[2]))
    if not sha256:
        raise DeployError(
            "a package from a URL needs its checksum", remedy="Add --sha256 with the value from SHA256SUMS."
        )
    return Artefact(name, sha256, url=url)


def _from_file(file: Path, sha256: str) -> Artefact:
    name = _checked_name(file.name)
    if not file.is_file():
        raise DeployError(f"no such file: {file}", remedy=_PACKAGE_REMEDY)
    artefact = Artefact(name, _digest(file), path=str(file))
    with file.open("rb") as content:
        if not content.read(8).startswith(_MAGIC_BYTES[artefact.is_deb]):
            raise DeployError(f"the content of {file} does not match its file extension", remedy=_PACKAGE_REMEDY)
    digest = sha256 or _listed_checksum(file)
    if digest and digest != artefact.sha256:
        raise DeployError(
            f"{file} has the SHA-256 {artefact.sha256}, but {'--sha256' if sha256 else 'SHA256SUMS'} expects {digest}",
            remedy="The file is damaged or from another build. Build or download it again.",
        )
    if not digest:
        file_names(artefact)  # without a checksum, only reading it reveals an interrupted download
    return artefact


def _checked_name(name: str) -> str:
    # The sdist ends in .tar.gz, too.
    if not _NAME.fullmatch(name) or name.startswith("pyswarm_cluster-"):
        raise DeployError(f"{name[:200]!r} is not a node package (a .deb or tarball)", remedy=_PACKAGE_REMEDY)
    return name


def _listed_checksum(file: Path) -> str:
    sums = file.with_name("SHA256SUMS")
    lines = sums.read_text(errors="replace").splitlines() if sums.is_file() else []
    return next((line[:64] for line in lines if line[66:] == file.name), "")


def _digest(file: Path) -> str:
    with file.open("rb") as content:
        return hashlib.file_digest(content, "sha256").hexdigest()


def stored_copy(artefact: Artefact, directory: Path, *, downloads_locally: bool) -> Artefact:
    """Return a copy of the artefact in the deployment's directory: the next `make package` deletes the one in dist/.

    A URL is left as it is for machines that fetch it themselves.
    """
    if artefact.url and not downloads_locally:
        return artefact
    copy = stored_path(artefact, directory)
    if not copy.exists():
        if not artefact.url and not Path(artefact.path).is_file():
            raise DeployError(f"{artefact.path} no longer exists", remedy="Pass --package again.")
        copy.parent.mkdir(parents=True, exist_ok=True)
        temporary = copy.with_name("part")
        try:
            if artefact.url:
                from pyswarm.deploy.machines.download import download

                download(artefact.url, temporary)
            else:
                shutil.copyfile(artefact.path, temporary)
            if (actual := _digest(temporary)) != artefact.sha256:
                raise DeployError(
                    f"{artefact.url or artefact.path} has the SHA-256 {actual}, not {artefact.sha256}",
                    remedy="Check the URL and --sha256. Nothing was installed.",
                )
            temporary.rename(copy)
        finally:
            temporary.unlink(missing_ok=True)
    return replace(artefact, path=str(copy), url="")


def stored_path(artefact: Artefact, directory: Path) -> Path:
    return directory / "packages" / artefact.sha256 / artefact.name


def prune_packages(artefact: Artefact, directory: Path) -> None:
    for entry in (directory / "packages").glob("*"):
        if entry.name != artefact.sha256:
            shutil.rmtree(entry)
