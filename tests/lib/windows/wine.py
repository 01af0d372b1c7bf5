"""Run Windows programs under Debian's Wine, inside a lab host. Powering off the host ends all of Wine's processes."""

import subprocess
from dataclasses import dataclass
from pathlib import Path, PureWindowsPath
from zipfile import ZipFile

from pyswarm.deploy.lab.machine import LabHost

PROGRAM_DIRECTORY = PureWindowsPath(r"C:\Program Files\pyswarm-agent")
PYTHON = PROGRAM_DIRECTORY / "python/python.exe"
_FIRST_START_SECONDS = 300.0
_BCRYPTPRIMITIVES = "LIBRARY bcryptprimitives\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n"
"""cryptography needs this function, and Wine 8 lacks its DLL."""


@dataclass(frozen=True)
class Wine:
    host: LabHost
    directory: Path
    """Holds the prefix and Wine's temporary files."""

    def start(self) -> None:
        """Start Wine's server and service manager. The first start creates the prefix."""
        for name in ("prefix", "tmp"):
            (self.directory / name).mkdir(parents=True, exist_ok=True)
        # The processes that stay behind must not inherit a pipe.
        script = '{ /usr/lib/wine/wineserver --persistent && wine wineboot; } > "$0" 2>&1'
        log = str(self.directory / "wine.log")
        self.host.run(*self._environment(), "sh", "-c", script, log, timeout_seconds=_FIRST_START_SECONDS)
        definition = self.directory / "bcryptprimitives.def"
        definition.write_text(_BCRYPTPRIMITIVES)
        dll = self.path(r"C:\windows\system32\bcryptprimitives.dll")
        subprocess.run(["ld", "-m", "i386pep", "--shared", "--entry=0", "-o", dll, definition], check=True)

    def install(self, archive: Path) -> None:
        """Unpack the Windows archive as its guide says."""
        with ZipFile(archive) as files:
            files.extractall(self.path(PROGRAM_DIRECTORY.parent))

    def path(self, path: str | PureWindowsPath) -> Path:
        """Return where a path on drive C is stored."""
        return self.directory.joinpath("prefix/drive_c", *PureWindowsPath(path).parts[1:])

    def command(self, *arguments: str | PureWindowsPath) -> list[str]:
        """Return a command for the lab host that runs a Windows program."""
        return [*self._environment(), "wine", *map(str, arguments)]

    def run(self, *arguments: str | PureWindowsPath, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.host.run(*self.command(*arguments), check=check, timeout_seconds=180)

    def _environment(self) -> list[str]:
        return [
            "env",
            "--unset=PYSWARM_ROOT",
            f"HOME={self.directory}",
            f"TMPDIR={self.directory / 'tmp'}",
            f"WINEPREFIX={self.directory / 'prefix'}",
            "WINEDEBUG=-all",
            # Wine would offer to download Mono and Gecko, and write menu entries.
            "WINEDLLOVERRIDES=mscoree,mshtml,winemenubuilder.exe=",
        ]
