"""Download the pinned parts of the Windows archive into a cache: conda-forge's Python, and wheels.

micromamba and pip use the hosts that they are configured for. Nothing is downloaded if the cache is current.
"""

import hashlib
import json
import shutil
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pyswarm.deploy.package.programs import BuildFailed, run

PYTHON_VERSION = "3.11"
CONDA_PACKAGES = {
    "python=3.11.16=hb12b558_0_cpython": "2d6b42b3749d92a07ebb74fb02e1c4a3b8082cc2dede986351f8fd07a803de56",
    "bzip2=1.0.8=h0ad9c76_10": "04767466ee9227c9c57ab2c6503e0149177d34111c7418d2f420297acb1eb229",
    "libexpat=2.8.1=hac47afa_1": "1a54d874addda73b6f7164d5f3905821277a1831bcc05edd74b3085391688571",
    "libffi=3.7.0=h3d046cb_1": "613e8077c5cca5df7fe84ade7d5050301bee3c6c4c450ffe61d34a349ab4f11c",
    "liblzma=5.8.3=hfd05255_1": "d36c4a1e1f80fd08e18a407e03622ff2f34dfdd022da6488ad19603dea19e6d5",
    "libzlib=1.3.2=hfd05255_3": "0629c2cc0404d3bb29d6baa7b4ba62da80797015e86de050db81ea5a07050527",
    "openssl=3.6.4=hf411b9b_0": "9dddb559ba49744d5d94092d8d13cb0567f5c3b3f439f3acf28433d1f4256acc",
    "vc14_runtime=14.51.36247=habf1de7_41": "4e4cb599cdc41bf2109d1464c127b5bcbddf548ce3e322e612afb691338b48f8",
}
"""NAME=VERSION=BUILD and SHA-256. Left out: Tk, SQLite, CA certificates, and the C runtime that Windows includes."""
PYWIN32 = "pywin32==312 --hash=sha256:d11417d84412f859b722fad0841b3614459ed0047f7542d8362e77884f6b6e8a\n"
"""Not in requirements.lock, which is resolved on Linux."""

_COMPLETE = ".complete"


@dataclass(frozen=True)
class CondaPackage:
    name: str
    directory: Path
    """The unpacked package: its files, and `info/`."""


def fetch_python(cache: Path) -> list[CondaPackage]:
    """Return Python and the libraries that it links to. Raises BuildFailed."""

    def download(directory: Path) -> None:
        run(
            "micromamba", "create", "--quiet", "--yes", "--root-prefix", directory, "--prefix", directory / "env",
            "--platform", "win-64", "--channel", "conda-forge", "--override-channels", "--no-deps", "--no-pyc",
            *CONDA_PACKAGES,
        )  # fmt: skip
        for spec, sha256 in CONDA_PACKAGES.items():
            record = json.loads((directory / f"env/conda-meta/{spec.replace('=', '-')}.json").read_text())
            if record["sha256"] != sha256:
                raise BuildFailed(
                    f"the conda package {spec} has the SHA-256 {record['sha256']}, but {sha256} is pinned. "
                    "Check the mirror that micromamba uses."
                )
            shutil.copytree(record["extracted_package_dir"], directory / "packages" / record["name"])
        for name in ("env", "pkgs"):
            shutil.rmtree(directory / name, ignore_errors=True)

    packages = _cached(cache / "python", json.dumps(CONDA_PACKAGES), download) / "packages"
    return [CondaPackage(directory.name, directory) for directory in sorted(packages.iterdir())]


def fetch_wheels(cache: Path, requirements: str) -> list[Path]:
    """Return the wheels of pywin32 and of `requirements`, which pin versions and hashes. Raises BuildFailed."""

    def download(directory: Path) -> None:
        (directory / "requirements.txt").write_text(requirements + PYWIN32)
        run(
            sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps",
            "--only-binary", ":all:", "--platform", "win_amd64", "--python-version", PYTHON_VERSION,
            "--require-hashes", "--requirement", directory / "requirements.txt", "--dest", directory,
        )  # fmt: skip

    return sorted(_cached(cache / "wheels", requirements + PYWIN32, download).glob("*.whl"))


def _cached(directory: Path, pins: str, download: Callable[[Path], None]) -> Path:
    digest, marker = hashlib.sha256(pins.encode()).hexdigest(), directory / _COMPLETE
    if not marker.exists() or marker.read_text() != digest:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        download(directory.resolve())
        # Written last, so that an interrupted download is not treated as complete.
        marker.write_text(digest)
    return directory
