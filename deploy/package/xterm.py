"""Fetch xterm.js, which the dashboard's terminal needs, into cli/dashboard/terminal/xterm/.

    python -m pyswarm.deploy.package.xterm [--optional]

npm downloads the versions in the lock file from the registry that it is configured for, and verifies their hashes. The
packages' install scripts are not run. Nothing is downloaded if the files are current.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from pyswarm.deploy.package.programs import BuildFailed

TERMINAL = Path(__file__).resolve().parents[2] / "cli" / "dashboard" / "terminal"
FILES = {
    "xterm.js": "@xterm/xterm/lib/xterm.js",
    "xterm.css": "@xterm/xterm/css/xterm.css",
    "xterm.LICENSE": "@xterm/xterm/LICENSE",
    "addon-fit.js": "@xterm/addon-fit/lib/addon-fit.js",
    "addon-fit.LICENSE": "@xterm/addon-fit/LICENSE",
}
"""For each file in `xterm/`, its path in `node_modules/`."""

TIMEOUT_SECONDS = 60
_LOCK = "package-lock.json"
_NPM_CI = ("ci", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier", "--fetch-retries=0")


def fetch(terminal: Path = TERMINAL, *, node_directory: Path | None = None) -> None:
    """Make `terminal/xterm` match the lock file. Raises BuildFailed, and then leaves that directory unchanged."""
    if is_current(terminal):
        return
    with tempfile.TemporaryDirectory(prefix="pyswarm-xterm-") as name:
        project, target = Path(name), terminal / "xterm"
        for file in ("package.json", _LOCK):
            shutil.copyfile(terminal / file, project / file)
        _run_npm(project, node_directory)
        if missing := [path for path in FILES.values() if not (project / "node_modules" / path).is_file()]:
            raise BuildFailed(f"the xterm.js packages lack {', '.join(missing)}. Update FILES in {__file__}.")
        shutil.rmtree(target, ignore_errors=True)
        target.mkdir()
        for file, path in FILES.items():
            shutil.copyfile(project / "node_modules" / path, target / file)
        # Written last, so that an interrupted copy is not treated as complete.
        shutil.copyfile(project / _LOCK, target / _LOCK)


def is_current(terminal: Path = TERMINAL) -> bool:
    target = terminal / "xterm"
    is_complete = all((target / file).is_file() for file in (*FILES, _LOCK))
    return is_complete and (target / _LOCK).read_bytes() == (terminal / _LOCK).read_bytes()


def _run_npm(project: Path, node_directory: Path | None) -> None:
    path = os.pathsep.join([str(node_directory), *os.get_exec_path()] if node_directory else os.get_exec_path())
    if (npm := shutil.which("npm", path=path)) is None:
        raise BuildFailed("cannot fetch xterm.js: npm is not installed. Install it with apt or dnf.")
    remedy = "Check that the registry in `npm config get registry` is reachable."
    try:
        result = subprocess.run(
            [npm, *_NPM_CI], cwd=project, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
            timeout=TIMEOUT_SECONDS, env=os.environ | {"PATH": path},
        )  # fmt: skip
    except subprocess.TimeoutExpired as error:
        raise BuildFailed(f"cannot fetch xterm.js: npm timed out after {TIMEOUT_SECONDS} seconds. {remedy}") from error
    if result.returncode:
        raise BuildFailed(f"cannot fetch xterm.js: `npm ci` failed:\n{result.stderr.strip()[-1500:]}\n{remedy}")


def main() -> None:
    parser = argparse.ArgumentParser(description="Fetch xterm.js for the dashboard's terminal.")
    parser.add_argument("--optional", action="store_true", help="if that fails, print a warning and exit with status 0")
    arguments = parser.parse_args()
    try:
        fetch(TERMINAL)
    except KeyboardInterrupt:
        sys.exit("Interrupted while fetching xterm.js.")
    except (BuildFailed, OSError) as error:
        if not arguments.optional:
            sys.exit(f"Error: {error}")
        print(f"Warning: {error}\nThe dashboard will work without its terminal.", file=sys.stderr)


if __name__ == "__main__":
    main()
