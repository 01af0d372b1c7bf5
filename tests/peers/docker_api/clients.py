"""The clients that scenarios are played with, and how they get onto this machine."""

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.util.conda_forge import install_packages

FOLDER = Path(__file__).parents[3] / "build/clients"
TOOLS = Path(__file__).parent / "tools"
_FROM_CONDA_FORGE = {
    "28": ("docker-cli=28.3.1", "docker-buildx=0.30.1", "docker-compose=2.39.2"),
    "29": ("docker-cli=29.5.2", "docker-buildx=0.34.1", "docker-compose=5.5.1", "traefik=3.7.1"),
}
"""What they print is recorded, so another version needs `--record`."""

_OPENTOFU = ("opentofu=1.11.5", "terraform-provider-docker=4.2.0")

PROGRAMS = {"20.10": Path(DEBIANS_CLIENT)} | {name: FOLDER / name / "bin/docker" for name in _FROM_CONDA_FORGE}
"""Each generation of the `docker` command. Buildx and compose lie beside it, and Traefik beside the newest."""


def install() -> list[str]:
    """Return the generations that are there afterwards."""
    for name, packages in _FROM_CONDA_FORGE.items():
        install_packages(FOLDER / name, packages)
    return [name for name, program in PROGRAMS.items() if program.exists()]


def install_tools(needs: Iterable[str]) -> set[str]:
    """Install what the "# needs:" lines of tools/ name, each into `FOLDER / NAME`. Return what is there afterwards."""
    installers = {"npm": _install_npm, "pypi": _install_pypi, "opentofu": _install_opentofu}
    return {name for name in sorted(set(needs)) if installers[name](FOLDER / name)}


def _install_npm(folder: Path) -> bool:
    def npm_ci() -> None:
        for name in ("package.json", "package-lock.json"):
            shutil.copyfile(TOOLS / name, folder / name)
        options = ("--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier", "--silent")
        subprocess.run(["npm", "ci", *options], cwd=folder, check=True)

    _install_locked(folder, TOOLS / "package-lock.json", npm_ci)
    return True


def _install_pypi(folder: Path) -> bool:
    """Airflow and JupyterHub get a virtual environment of their own: their 150 packages do not belong in .venv."""
    lock = TOOLS / "requirements.txt"

    def pip_install() -> None:
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
        options = ("--quiet", "--disable-pip-version-check", "--no-compile")
        subprocess.run([folder / "bin/pip", "install", *options, "--requirement", lock], check=True)

    _install_locked(folder, lock, pip_install)
    return True


def _install_opentofu(folder: Path) -> bool:
    return install_packages(folder, _OPENTOFU)


def _install_locked(folder: Path, lock: Path, fill: Callable[[], None]) -> None:
    """Empty `folder` and call `fill`, unless that was done for this lock file."""
    installed = folder / "installed.lock"
    if installed.exists() and installed.read_bytes() == lock.read_bytes():
        return
    print(f"installing the packages of {lock.name} into {folder}", flush=True)
    if folder.exists():
        shutil.rmtree(folder)
    folder.mkdir(parents=True)
    fill()
    # Written last, so that an interrupted installation is repeated.
    shutil.copyfile(lock, installed)
