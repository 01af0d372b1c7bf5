"""Build the sdist, and the wheels from it. This keeps a clone's stray files out of wheels, and proves the sdist
complete.
"""

import sys
from pathlib import Path
from zipfile import ZipFile

from pyswarm.deploy.package.programs import BuildFailed, Interpreter, run

_SDIST = "import sys; from setuptools.build_meta import build_sdist; print(build_sdist(sys.argv[1]))"


def sdist(sources: Path, out: Path) -> Path:
    return out / run(sys.executable, "-c", _SDIST, out, at=sources).splitlines()[-1]


def wheel(of: Path, python: Interpreter, out: Path) -> Path:
    """Return a wheel with all that is written in C. Raises BuildFailed."""
    python.pip("wheel", "--no-deps", "--wheel-dir", out, of)
    (made,) = out.glob(f"*-cp{python.version.replace('.', '')}-*.whl")
    with ZipFile(made) as archive:
        names = archive.namelist()
    # pip treats the extensions as optional, and nodes would silently be slower without them.
    compiled = {name.partition(".")[0].replace("/pyswarm-init", "/_init") for name in names if _is_compiled(name)}
    if missing := [name for name in names if name.endswith(".c") and name.removesuffix(".c") not in compiled]:
        raise BuildFailed(
            f"{', '.join(missing)} could not be compiled for {python.program}. "
            f"Install gcc and its headers: python{python.version}-dev."
        )
    return made


def _is_compiled(name: str) -> bool:
    return name.endswith((".so", "/pyswarm-init"))
