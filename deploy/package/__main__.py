"""`make package`: build all installable packages from this source tree, and write their checksums.

   python -m pyswarm.deploy.package [--out DIR] [--arch amd64|arm64]... [--wheel PYTHON_VERSION]... [--windows]

It builds one sdist, and from that a wheel, a tarball and a Debian package for each architecture, and a pure wheel for
macOS and Windows. On macOS it builds no Linux wheels.
The packages are built in a temporary directory and moved to `--out` only if all of them succeed.
Packages from earlier builds are removed.
"""

import argparse
import hashlib
import shutil
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

from pyswarm.common import set_up_process
from pyswarm.deploy.package import xterm
from pyswarm.deploy.package.bundle import archives, downloads, tree
from pyswarm.deploy.package.bundle.targets import (
    ARCHITECTURES,
    PYTHON_VERSION,
    Architecture,
    builds_on_macos,
    host_architecture,
)
from pyswarm.deploy.package.bundle.wheels import build_sdist, build_wheel, build_wheel_on_macos
from pyswarm.deploy.package.programs import SOURCES, BuildFailed
from pyswarm.deploy.package.pure_wheel import write_pure_wheel
from pyswarm.deploy.package.windows.archive import write_archive

SUMS = "SHA256SUMS"


def build(
    architectures: Iterable[Architecture], out: Path, *, wheel_pythons: Iterable[str] = (), with_windows: bool = False
) -> list[Path]:
    """Return the built files. Raises BuildFailed."""
    if not (SOURCES / "requirements.lock").exists():
        raise BuildFailed(
            "packages can only be built from a source tree, not from an installed pyswarm. Run `make package` in a "
            "clone."
        )
    out.mkdir(parents=True, exist_ok=True)
    if not xterm.is_current():
        # The machine's own npm may be too old, or in WSL be the one of Windows.
        xterm.fetch(node_directory=downloads.tool("nodejs", "nodejs >=20"))
    with tempfile.TemporaryDirectory(prefix="pyswarm-package-") as directory:
        staging = Path(directory, "made")
        staging.mkdir()
        sdist = build_sdist(staging)
        if builds_on_macos():
            wheel = build_wheel_on_macos(sdist, staging)
            for architecture in architectures:
                _write_node_packages(wheel, architecture, staging)
        else:
            for architecture in architectures:
                wheel = build_wheel(sdist, architecture, staging)
                _write_node_packages(wheel, architecture, staging)
            write_pure_wheel(wheel, staging)
        for python_version in wheel_pythons:
            print(f"Building the wheel for Python {python_version}", file=sys.stderr)
            build_wheel(sdist, host_architecture(), staging, python_version)
        if with_windows:
            print("Building for Windows", file=sys.stderr)
            write_archive(staging)
        return _publish(sorted(staging.iterdir()), out)


def _write_node_packages(wheel: Path, architecture: Architecture, staging: Path) -> None:
    print(f"Building for {architecture.name}", file=sys.stderr)
    version = wheel.name.split("-")[1]
    program = staging.parent / architecture.name / "pyswarm"
    tree.lay_out(program, wheel=wheel, architecture=architecture)
    archives.tarball(program, version=version, architecture=architecture, out=staging)
    archives.deb(program, version=version, architecture=architecture, out=staging)


def _publish(files: list[Path], out: Path) -> list[Path]:
    if (out / SUMS).exists():
        for line in (out / SUMS).read_text().splitlines():
            if "  " in line:
                (out / Path(line.partition("  ")[2]).name).unlink(missing_ok=True)
    sums = "".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
    (out / SUMS).write_text(sums)
    return [Path(shutil.move(file, out / file.name)) for file in files]


def main() -> None:
    parser = argparse.ArgumentParser(prog="make package", description="Build the packages for nodes.")
    parser.add_argument("--out", type=Path, default=Path("dist"), help="output directory (dist)")
    parser.add_argument("--windows", action="store_true", help="also build the archive for Windows workers")
    parser.add_argument("--arch", action="append", choices=ARCHITECTURES, help="may be repeated (all)")
    parser.add_argument(
        "--wheel", action="append", default=[], choices=("3.11", "3.12", "3.13", "3.14"),
        help=f"also build a wheel for this Python on this machine's architecture ({PYTHON_VERSION} only)",
    )  # fmt: skip
    arguments = parser.parse_args()
    architectures = [each for name, each in ARCHITECTURES.items() if name in (arguments.arch or ARCHITECTURES)]
    try:
        for file in build(architectures, arguments.out, wheel_pythons=arguments.wheel, with_windows=arguments.windows):
            print(f"{file.stat().st_size / 1e6:5.1f} MB  {file}")
    except (BuildFailed, OSError) as error:
        sys.exit(f"make package: {error}")


if __name__ == "__main__":
    set_up_process()
    main()
