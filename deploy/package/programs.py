"""Run the external programs of a package build, and describe its target interpreter."""

import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

_TIMEOUT_SECONDS = 1800
_MIN_PYTHON = (3, 11)


class BuildFailed(Exception):
    """A package build failed. The message states the cause and how to fix it."""


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Return a program's standard output. Raises BuildFailed with the end of its output."""
    argv = list(map(str, command))
    try:
        result = subprocess.run(
            argv, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
            timeout=_TIMEOUT_SECONDS, umask=0o022,
        )  # fmt: skip
    except FileNotFoundError as error:
        raise BuildFailed(f"{argv[0]} is not installed. Install it, and build again.") from error
    except subprocess.TimeoutExpired as error:
        raise BuildFailed(f"{' '.join(argv[:8])} timed out after {_TIMEOUT_SECONDS} seconds") from error
    if result.returncode:
        raise BuildFailed(f"{' '.join(argv[:8])} failed:\n{result.stdout[-2000:]}{result.stderr[-3000:]}")
    return result.stdout


@dataclass(frozen=True)
class Interpreter:
    program: str
    version: str
    """Such as "3.11". The build runs on any CPython of that version; nodes use `/usr/bin/python3.11`."""

    @classmethod
    def named(cls, name: str) -> "Interpreter":
        """Look up an interpreter by command name or path. Raises BuildFailed."""
        if (program := shutil.which(name)) is None:
            raise BuildFailed(f"interpreter {name} not found. Set PYTHONS to a command or a full path.")
        major, minor = map(int, run(program, "-c", "import sys; print('%d %d' % sys.version_info[:2])").split())
        if (major, minor) < _MIN_PYTHON:
            raise BuildFailed(f"{name} is Python {major}.{minor}. Set PYTHONS to version 3.11 or later.")
        return cls(str(Path(program).absolute()), f"{major}.{minor}")

    def pip(self, *arguments: str | Path) -> None:
        """Run this environment's pip with the target interpreter, which may not have pip."""
        run(sys.executable, "-m", "pip", "--python", self.program, "--disable-pip-version-check", "--quiet", *arguments)
