"""`make package`: build all installable packages from this source tree, and write their checksums.

   python -m pyswarm.deploy.package [--out DIR] [--windows] PYTHON...

It builds one sdist, and from that a wheel, a tarball and a Debian package for each interpreter, and a pure wheel for
macOS and Windows. `--windows` adds the archive for Windows workers. The packages are built in a temporary directory
and moved to `--out` only if all of them succeed. Packages from earlier builds are removed.
"""

import argparse
import hashlib
import shutil
import sys
import tempfile
from pathlib import Path
from zipfile import ZipFile

from pyswarm.deploy.package import archives, tree, xterm
from pyswarm.deploy.package.programs import BuildFailed, Interpreter, run
from pyswarm.deploy.package.pure_wheel import is_compiled, write_pure_wheel
from pyswarm.deploy.package.windows.archive import write_archive

SOURCES = Path(__file__).resolve().parents[2]
SUMS = "SHA256SUMS"
_SDIST = "import sys; from setuptools.build_meta import build_sdist; print(build_sdist(sys.argv[1]))"


def build(pythons: list[str], out: Path, *, with_windows: bool = False) -> list[Path]:
    """Return the built files. Raises BuildFailed."""
    if not (SOURCES / "requirements.lock").exists():
        raise BuildFailed(
            "packages can only be built from a source tree, not from an installed pyswarm. Run `make package` in a "
            "clone."
        )
    interpreters = {python.version: python for python in map(Interpreter.named, pythons)}
    xterm.fetch()
    with tempfile.TemporaryDirectory(prefix="pyswarm-package-") as directory:
        staging = Path(directory, "made")
        staging.mkdir()
        sdist = _build_sdist(SOURCES, staging)
        for python in interpreters.values():
            print(f"Building for Python {python.version}", file=sys.stderr)
            wheel = _build_wheel(sdist, python, staging)
            version = wheel.name.split("-")[1]
            program = Path(directory, python.version, "pyswarm")
            tree.lay_out(program, wheel=wheel, python=python, sources=SOURCES)
            archives.tarball(program, version=version, python=python, out=staging)
            archives.deb(program, version=version, python=python, out=staging)
        write_pure_wheel(wheel, staging)
        if with_windows:
            _build_for_windows(staging)
        return _publish(sorted(staging.iterdir()), out)


def _build_for_windows(out: Path) -> None:
    if shutil.which("micromamba") is None:
        print(
            "Skipping the Windows archive: micromamba, which downloads its Python, is not installed. "
            "Install it and run `make package` again.",
            file=sys.stderr,
        )
        return
    print("Building for Windows", file=sys.stderr)
    write_archive(out, SOURCES)


def _build_sdist(sources: Path, out: Path) -> Path:
    """Wheels are built from the sdist, which keeps stray files out of them and shows that the sdist is complete."""
    return out / run(sys.executable, "-c", _SDIST, out, cwd=sources).splitlines()[-1]


def _build_wheel(sdist: Path, python: Interpreter, out: Path) -> Path:
    """Return a wheel with all C extensions compiled. Raises BuildFailed."""
    python.pip("wheel", "--no-deps", "--wheel-dir", out, sdist)
    (wheel,) = out.glob(f"*-cp{python.version.replace('.', '')}-*.whl")
    with ZipFile(wheel) as archive:
        names = archive.namelist()
    # pip treats the extensions as optional, and nodes would silently be slower without them.
    compiled = {name.partition(".")[0].replace("/pyswarm-init", "/_init") for name in names if is_compiled(name)}
    if missing := [name for name in names if name.endswith(".c") and name.removesuffix(".c") not in compiled]:
        raise BuildFailed(
            f"{', '.join(missing)} could not be compiled for {python.program}. "
            f"Install gcc and its headers: python{python.version}-dev."
        )
    return wheel


def _publish(files: list[Path], out: Path) -> list[Path]:
    out.mkdir(parents=True, exist_ok=True)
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
    parser.add_argument("pythons", nargs="+", metavar="PYTHON", help="an interpreter with the nodes' Python version")
    arguments = parser.parse_args()
    try:
        for file in build(arguments.pythons, arguments.out, with_windows=arguments.windows):
            print(f"{file.stat().st_size / 1e6:5.1f} MB  {file}")
    except (BuildFailed, OSError) as error:
        sys.exit(f"make package: {error}")


if __name__ == "__main__":
    main()
