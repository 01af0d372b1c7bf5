"""A released version beside the present one: built from the repository's history, and installed on a lab's hosts.

Both share this environment's libraries, so nothing is fetched. A host finds its code through a link on PYTHONPATH,
which an upgrade turns to the present version under the running daemons, as `git pull` does.
"""

import os
import subprocess
import sys
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path

from lib.labs.cluster import Cluster, daemon_pid
from lib.util.cache import cached, file_digests

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.packages import PACKAGES

REPOSITORY = Path(__file__).resolve().parents[3]
LAST_RELEASE = "d92dfe31"
_BUILD_LIBRARIES = ("grpcio", "grpcio-tools", "protobuf", "setuptools")
_COMMAND_LINE = "from pyswarm.cli.main import main; main()"


def require_commit(commit: str) -> None:
    """Fail with a remedy in a shallow clone, or in sources without git."""
    check = subprocess.run(["git", "-C", str(REPOSITORY), "cat-file", "-e", commit], capture_output=True, check=False)
    assert check.returncode == 0, (
        f"this test builds an earlier release from commit {commit}, which {REPOSITORY} lacks. In a shallow clone, run "
        "`git fetch --unshallow`. Sources from an archive have no history: run the test in a clone."
    )


def built(commit: str) -> Path:
    """Return the entry for PYTHONPATH of this commit's version. Its parent is the cached tree; change only a copy."""
    require_commit(commit)
    full_id = subprocess.check_output(["git", "-C", str(REPOSITORY), "rev-parse", commit], text=True).strip()
    libraries = [metadata.version(name) for name in _BUILD_LIBRARIES]
    inputs = (full_id, sys.version, os.uname().machine, libraries, file_digests([__file__]))
    return cached(f"release-{full_id[:8]}", inputs, lambda folder: _build(full_id, folder)) / "importable"


def _build(commit: str, folder: Path) -> None:
    archive = subprocess.run(["git", "-C", str(REPOSITORY), "archive", commit], capture_output=True, check=True)
    subprocess.run(["tar", "-xf", "-", "-C", str(folder)], input=archive.stdout, check=True)
    packages = [package for package in PACKAGES if (folder / package).is_dir()]
    for step in (["proto/generate.py"], ["setup.py", "-q", "build_ext", "-i"], ["-m", "compileall", "-q", *packages]):
        subprocess.run([sys.executable, *step], cwd=folder, check=True)
    importable(folder, folder / "importable")


def importable(sources: Path, folder: Path) -> Path:
    """Make `folder` an entry for PYTHONPATH under which `pyswarm` is these sources and nothing else; return it."""
    (folder / "pyswarm").mkdir(parents=True)
    (folder / "pyswarm/__init__.py").touch()
    # Links within one tree are relative, so that the tree can be renamed or copied.
    target = Path(os.path.relpath(sources, folder / "pyswarm")) if folder.parent == sources else sources
    for package in PACKAGES:
        if (sources / package).is_dir():
            (folder / "pyswarm" / package).symlink_to(target / package)
    return folder


def install(version: Path, host: LabHost) -> None:
    """Have the host's daemons be of this version from their next start on. The first call comes before its boot."""
    host.state.mkdir(parents=True, exist_ok=True)
    temporary = host.state / "installed.new"
    temporary.symlink_to(version)
    host.extra_environment["PYTHONPATH"] = str(temporary.rename(host.state / "installed"))


def upgrade(version: Path, cluster: Cluster, name: str) -> None:
    """Install a version on a running host, restart its daemons, and wait until all of them are new."""
    host = cluster.lab.host(name)
    daemons = ["pyswarm-runtime", "pyswarm-worker", *(["pyswarm-manager"] if host.plan.is_manager else [])]
    before = {daemon_pid(host, daemon) for daemon in daemons}
    install(version, host)
    _end_pyswarmd(host)
    cluster.until(lambda: before.isdisjoint(daemon_pid(host, each) for each in daemons), "its new daemons")


def upgrade_cold(version: Path, cluster: Cluster) -> None:
    """Stop pyswarmd on all managers, upgrade the workers, and start the managers with the new version."""
    managers = [host for host in cluster.up() if host.plan.is_manager]
    stop_pyswarmd(cluster, managers)
    for host in cluster.up():
        if not host.plan.is_manager:
            upgrade(version, cluster, host.name)
    start_pyswarmd(version, managers)


def stop_pyswarmd(cluster: Cluster, hosts: Sequence[LabHost]) -> None:
    """A lab host always restarts pyswarmd, so install one that does nothing."""
    idle = cluster.lab.directory / "stopped"
    (idle / "pyswarm/worker").mkdir(parents=True, exist_ok=True)
    (idle / "pyswarm/__init__.py").touch()
    (idle / "pyswarm/worker/node.py").write_text("import signal\nsignal.pause()\n")

    stopping = {host.name: _pyswarmd_pids(host) for host in hosts}
    for host in hosts:
        install(idle, host)
        _end_pyswarmd(host)
    cluster.until(lambda: all(stopping[each.name].isdisjoint(_pyswarmd_pids(each)) for each in hosts), "them to stop")


def start_pyswarmd(version: Path, hosts: Sequence[LabHost]) -> None:
    for host in hosts:
        install(version, host)
        _end_pyswarmd(host)


def _end_pyswarmd(host: LabHost) -> None:
    if pids := _pyswarmd_pids(host):
        host.run("kill", *pids)


def _pyswarmd_pids(host: LabHost) -> set[str]:
    return set(host.run("pgrep", "--full", "pyswarm.worker.node", check=False).stdout.split())


def command_line(version: Path) -> tuple[str, ...]:
    """Return what stands for `pyswarm` of this version, whichever the host has."""
    return ("env", f"PYTHONPATH={version}", sys.executable, "-c", _COMMAND_LINE)
