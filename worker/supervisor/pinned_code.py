"""Run the daemons from a private copy of pyswarm's files, so that an upgrade on disk cannot change their code.

pyswarmd copies the installation when it starts, and puts the copy first on `PYTHONPATH`, which the daemons and their
child processes inherit. It has imported all of its own modules by then. It then watches the installation, and reports
when a restart is required. See docs/contributing/decisions/one-version-per-daemon.md.
"""

import asyncio
import errno
import os
import re
import shlex
import shutil
import sys
import time
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib.util import cache_from_source
from itertools import chain
from pathlib import Path

from pyswarm.common.concurrency.dedicated_thread import run_in_dedicated_thread
from pyswarm.common.log import get_logger
from pyswarm.common.procfs import boot_id
from pyswarm.proto.packages import PACKAGES
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor.daemons import MODULES
from pyswarm.worker.supervisor.processes import Process

log = get_logger(__name__)

INSTALLATION = Path(__file__).parents[2]
CHECK_SECONDS = 2.0
FULL_SCAN_SECONDS = 60.0
"""A scan of all files takes 20 ms. Between two scans, only the changes that git, pip and dpkg make are looked for."""
FREE_BYTES_MIN = 128 << 20
"""The copy must not be what fills the disk."""

_VERSION_FILE = "proto/_version.py"
_SURVIVES_RESTARTS = "pyswarm-floating"
_is_skipped = re.compile(r"\..*|.*(~|\.pyi|\.c)|__pycache__|node_modules").fullmatch


class PinnedCode:
    """A copy is named by its build id, `VERSION_FINGERPRINT`."""

    def __init__(self, paths: NodePaths, installation: Path = INSTALLATION) -> None:
        self._paths = paths
        self._installation = installation
        self._copies = paths.code.absolute()
        self._build_id = self._installed_id = ""
        self._watched_paths: list[str] = []
        self._scanned_state: tuple[float, ...] = ()
        self.outdated = ""
        """Says which daemons run other code than what is installed; "" if none does."""
        self.remedy = ""

    def pin(self, *, has_systemd: bool) -> None:
        """Have all processes that start from now on use the copy. While it is missing, they use the installation."""
        self.remedy = restart_remedy(self._installation, has_systemd=has_systemd)
        self._build_id = _build_id(self._installation)
        directories = {os.path.dirname(name) for name, _ in _files(self._installation)}
        copy = str(self._copies / self._build_id)
        self._watched_paths = [copy, *(f"{self._installation}/{name}" for name in (*directories, _VERSION_FILE))]
        self._ensure_copy()
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (copy, os.environ.get("PYTHONPATH"))))

    async def watch(self) -> None:
        """Run until cancelled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            try:
                await run_in_dedicated_thread(self.check, name="code-check")
            except (OSError, RuntimeError) as error:  # RuntimeError: no thread can be started
                log.debug("failed to compare the running code with the installed code", reason=str(error))

    def check(self) -> None:
        """Update `outdated`, remove the copies that no daemon uses, and replace a missing one. Blocks."""
        running = {"pyswarmd": self._build_id, **dict(self._daemon_builds())}
        for copy in self._copies.glob("*"):
            if copy.name not in running.values():
                shutil.rmtree(copy, ignore_errors=True)
        state = (time.monotonic() // FULL_SCAN_SECONDS, *map(_modified_at, self._watched_paths))
        if state != self._scanned_state:
            self._scanned_state, self._installed_id = state, _build_id(self._installation)
            if self._installed_id == self._build_id:
                self._ensure_copy()
        running.pop(_SURVIVES_RESTARTS, None)
        self.outdated = describe_outdated(running, self._installed_id, self._installation)

    def _daemon_builds(self) -> Iterator[tuple[str, str]]:
        """Yield the name and build id of each running daemon. An adopted one may have another copy, or none."""
        for name in MODULES:
            process = Process.read(self._paths.pid_file(name))
            if process is not None and (environment := process.environment):
                first_entry = Path(environment.get("PYTHONPATH", "").partition(os.pathsep)[0])
                yield name, first_entry.name if first_entry.parent == self._copies else ""

    def _ensure_copy(self) -> None:
        copy, incomplete = self._copies / self._build_id, self._copies / "incomplete"
        if copy.exists():
            return
        try:
            self._paths.state.mkdir(parents=True, exist_ok=True, mode=0o700)
            _check_can_hold_code(self._paths.state)
            shutil.rmtree(incomplete, ignore_errors=True)
            _copy_installation(self._installation, incomplete / "pyswarm")
            if _build_id(self._installation) != self._build_id:
                raise OSError(errno.EAGAIN, "the files changed while they were copied", str(self._installation))
            incomplete.rename(copy)
        except OSError as error:
            shutil.rmtree(incomplete, ignore_errors=True)
            log.warning(
                "failed to copy pyswarm's code, so an upgrade on disk can break the running daemons",
                reason=str(error),
                remedy="Restart pyswarmd right after an upgrade. The copy is retried every minute.",
            )


def describe_outdated(running: Mapping[str, str], installed: str, installation: Path) -> str:
    """Say which daemons run other code than the installed; "" if none does. `running` maps names to build ids."""
    outdated = {name: _version_in(build_id) for name, build_id in running.items() if build_id != installed}
    if not outdated:
        return ""
    subject = "the daemons" if len(outdated) == len(running) else f"some daemons ({', '.join(outdated)})"
    versions = " and ".join(sorted(set(outdated.values())))
    if versions == _version_in(installed):
        # `git pull` does not change the version; the next build does.
        return f"{subject} run {versions}, but the files in {installation} have changed since they started"
    return f"{subject} run {versions}, but {_version_in(installed)} is installed"


def restart_remedy(installation: Path, *, has_systemd: bool) -> str:
    steps = "run `systemctl restart pyswarmd`" if has_systemd else f"run `kill {os.getpid()}` and start pyswarmd again"
    if (installation / "Makefile").exists():
        # In a clone, the generated code and the libraries may not match the sources yet.
        venv = [] if Path(sys.prefix) == installation / ".venv" else [f"VENV={sys.prefix}"]
        build = shlex.join(["make", "-C", str(installation), "build", *venv])
        link = f"run `{sys.executable} -P -m pyswarm.deploy.package.link`"
        steps = f"run `{build}`. If that succeeds, {link if has_systemd else steps}"
    return (
        f"On that node, {steps}; containers keep running. "
        "Restart managers one at a time. An autolocked manager then needs `pyswarm unlock`."
    )


def _version_in(build_id: str) -> str:
    return build_id.rpartition("_")[0] or "an earlier release"


def _build_id(installation: Path) -> str:
    """Identify the installed files. A copy is not synced to disk, so the id also changes with each boot."""
    version = "0+unknown"
    with suppress(FileNotFoundError, IndexError):  # sources that are not built, or are being built
        version = re.findall(r'BUILT = "([\w.+-]+)"', (installation / _VERSION_FILE).read_text())[0]
    # Sum the files' checksums, because a sorted list of all files would stay in pyswarmd's heap.
    entries = (f"{name} {status.st_size} {status.st_mtime_ns}" for name, status in _files(installation))
    return f"{version}_{sum(zlib.crc32(os.fsencode(entry)) for entry in chain([boot_id()], entries)):x}"


def _files(installation: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the relative path and status of each file that a process may need, except bytecode."""
    directories = list(PACKAGES)
    for directory in directories:
        with suppress(FileNotFoundError), os.scandir(installation / directory) as entries:  # an upgrade may be running
            for entry in entries:
                if _is_skipped(entry.name):
                    continue
                if entry.is_dir():
                    directories.append(f"{directory}/{entry.name}")
                elif entry.is_file():
                    yield f"{directory}/{entry.name}", entry.stat()


def _modified_at(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns
    except FileNotFoundError:
        return 0


def _check_can_hold_code(directory: Path) -> None:
    status = os.statvfs(directory)
    if status.f_flag & os.ST_NOEXEC:
        raise OSError(errno.EACCES, "the file system is mounted with noexec", str(directory))
    if status.f_bavail * status.f_frsize < FREE_BYTES_MIN:
        raise OSError(errno.ENOSPC, f"less than {FREE_BYTES_MIN >> 20} MiB is free", str(directory))


def _copy_installation(installation: Path, package: Path) -> None:
    """Sources are copied, because editors and protoc write in place. Python only ever replaces bytecode files."""
    package.mkdir(parents=True)
    # Without this file, Python would prefer the installed package. The daemons need nothing of its content.
    (package / "__init__.py").touch()
    for name, status in _files(installation):
        source, target = f"{installation}/{name}", f"{package}/{name}"
        if not os.path.isdir(bytecode_directory := f"{os.path.dirname(target)}/__pycache__"):
            os.makedirs(bytecode_directory)
        shutil.copy(source, target)
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))  # bytecode is valid for one mtime
        if name.endswith(".py"):
            with suppress(FileNotFoundError):
                _link_or_copy(cache_from_source(source), cache_from_source(target))


def _link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copyfile(source, target)
