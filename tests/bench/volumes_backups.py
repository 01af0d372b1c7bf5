"""Backups and restores of volumes and of a whole cluster, compared with restic by hand.

The peer does less: it does not freeze or snapshot, does not tag or list backups, and does not verify a restore. It
reads the live files, which are in the page cache, where a cluster volume's snapshot is read from the disk.
Further rows compare the same figures of ours with a peer that reads a snapshot, or that verifies its restore.
"""

import re
import shutil
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from volumes_lab import (
    PORTS,
    RUNTIME,
    SPARE_HOSTS,
    TIMEOUT_SECONDS,
    WORKERS,
    Comparison,
    VolumeBench,
    pool_of,
    seconds_of,
)

from pyswarm.common.restic.repository import repository_password
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.manager.features.backups.targets import VOLUME_DELAY_SECONDS

_PEER_PASSWORD = "benchmark"
_CLUSTER_BACKUP_SECONDS = VOLUME_DELAY_SECONDS + 4
"""After a first backup or a restore, the leader backs up the cluster's state, which must not slow the peer."""


def backup_and_restore(bench: VolumeBench) -> Iterator[Comparison]:
    # `local` first: a cluster volume's next backup also reads the files that were written in the last minute.
    for driver in reversed(PORTS):
        first, later, from_snapshot = _backup(bench, driver), [], []
        for _ in range(bench.rounds):
            repository_copy = shutil.copytree(_peer_repository(bench, driver), bench.folder / "repository-copy")
            later.append(_backup(bench, driver))
            if driver == "cluster":
                from_snapshot.append((later[-1][0], _backup_snapshot_by_hand(bench, driver, repository_copy)))
            shutil.rmtree(repository_copy)
        yield Comparison(f"{driver}_first_backup", "restic init and backup", [first], at_most=1.2)
        yield Comparison(f"{driver}_backup", "restic backup", later, at_most=1.2)
        if from_snapshot:
            yield Comparison(f"{driver}_backup_snapshot", "snapshot, restic backup", from_snapshot)
        yield _pause(bench, driver, later[-1][1])
        if driver == "local":
            our_forget, their_forget = _forget(bench, driver)
            totals = [(ours + our_forget, theirs + their_forget) for ours, theirs in later]
            yield Comparison(f"{driver}_backup_and_forget", "restic backup, forget", totals)
    # Last, because each new volume makes the leader back up the cluster's state.
    for driver in PORTS:
        plain, verified, repeated = zip(*(_restore(bench, driver, n) for n in range(bench.rounds)), strict=True)
        yield Comparison(f"{driver}_restore", "restic restore", plain, at_most=1.2)
        yield Comparison(f"{driver}_restore_repeated", "restic restore", repeated, at_most=1.2)
        yield Comparison(f"{driver}_restore_verify", "restic restore --verify", verified)


def busy_backup(bench: VolumeBench) -> Iterator[Comparison]:
    """A later backup at 100 transactions a second, so that a `local` volume's files change between its two passes."""
    finished = threading.Event()

    def write(driver: str) -> None:
        while not finished.is_set():
            bench.client("pgbench", driver, "--no-vacuum", "--rate=100", "--time=2")

    for driver in PORTS:
        if not _peer_repository(bench, driver).exists():
            _backup(bench, driver)
        finished.clear()
        with ThreadPoolExecutor() as threads:
            writer = threads.submit(write, driver)
            try:
                samples = [_backup(bench, driver) for _ in range(bench.rounds)]
            finally:
                finished.set()
            writer.result()
        yield Comparison(driver, "restic backup", samples, at_most=1.2)
        yield _pause(bench, driver, samples[-1][1])


def cluster_restore(bench: VolumeBench) -> Iterator[Comparison]:
    """Once: from a machine that is in no cluster until both databases answer. The peer uses `local` volumes."""
    target, (ours, theirs) = bench.target, map(bench.lab.host, SPARE_HOSTS)
    for driver in PORTS:
        bench.pyswarm("volume", "backup", driver)
    bench.pyswarm("volume", "target", "resume", "t")  # backs up the cluster's state at once
    for name in ("m1", *WORKERS):
        bench.lab.kill(name)

    def restore() -> None:
        bench.pyswarm("restore", "--target", str(target), "--key-file", str(bench.key_file), on=ours.name)
        bench.pyswarm("node", "rm", "--force", *WORKERS, on=ours.name)  # otherwise they get a minute to reconnect
        bench.pyswarm("volume", "restore", "--all-lost", "--yes", on=ours.name)
        bench.wait_for_databases(on=ours.name)

    def set_up() -> None:
        bench.pyswarm("init", "--advertise-addr", theirs.address, on=theirs.name)
        for name in PORTS:
            _restore_by_hand(bench, theirs, name, theirs.state / RUNTIME / "volumes" / name)
            bench.create_database(name, driver="local", on=theirs.name)
        bench.wait_for_databases(on=theirs.name)

    sample = seconds_of(restore), seconds_of(set_up)
    for host in SPARE_HOSTS:
        for name in PORTS:
            accounts = bench.client("psql", name, "-XAtc", "select count(*) from pgbench_accounts", on=host)
            assert int(accounts) == 100_000 * bench.scale
    yield Comparison("whole_restore", "set-up, restic restore", [sample], at_most=1.5)


def _backup(bench: VolumeBench, volume: str) -> tuple[float, float]:
    (host, _), directory, repository = (
        bench.hosts(volume),
        bench.data_directory(volume),
        _peer_repository(bench, volume),
    )
    is_first = not repository.exists()

    def by_hand() -> None:
        if is_first:
            _restic(host, repository, _PEER_PASSWORD, "init")
        _restic(host, repository, _PEER_PASSWORD, "backup", str(directory))

    assert bench.target.exists()
    bench.change_data(volume)
    ours = _profile(bench, host, "backup", volume)
    if is_first:
        time.sleep(_CLUSTER_BACKUP_SECONDS)
    return ours, seconds_of(by_hand)


def _backup_snapshot_by_hand(bench: VolumeBench, volume: str, repository: Path) -> float:
    """Time a consistent backup. The snapshot is mounted at the live files' path, so that restic finds its parent."""
    (host, _), directory = bench.hosts(volume), str(bench.data_directory(volume))
    snapshot = str(pool_of(host) / "by-hand-snapshot")
    mounted = ("unshare", "--mount", "sh", "-ec", 'mount --bind "$1" "$2"; shift 2; exec "$@"', "sh")

    def by_hand() -> None:
        host.run("btrfs", "subvolume", "snapshot", "-r", directory, snapshot)
        _restic(host, repository, _PEER_PASSWORD, "backup", directory, wrapper=(*mounted, snapshot, directory))
        host.run("btrfs", "subvolume", "delete", snapshot)

    return seconds_of(by_hand)


def _profile(bench: VolumeBench, host: LabHost, *arguments: str) -> float:
    """Time a `pyswarm volume` command, and print the restic runs that the runtime of `host` has logged meanwhile.

    A `cat` that probes the store during a long backup overlaps it, and then reduces the time outside restic.
    """
    offset = len(bench.cluster.log(host.name, "pyswarm-runtime"))
    total = seconds_of(bench.pyswarm, "volume", *arguments)
    runs = re.findall(
        r"ran restic command=(\w+) seconds=(\S+)", bench.cluster.log(host.name, "pyswarm-runtime")[offset:]
    )
    outside = total - sum(float(seconds) for _, seconds in runs)
    parts = ", ".join((*map(" ".join, runs), f"outside restic {outside:.2f}"))
    print(f"{'profile':<12}{arguments[0]} {arguments[-1]}, {total:.2f} s: {parts}", flush=True)
    return total


def _pause(bench: VolumeBench, volume: str, peer_seconds: float) -> Comparison:
    pause_seconds = bench.record(volume).backups[-1].pause_seconds
    return Comparison(f"{volume}_backup_pause", "restic backup", [(pause_seconds, peer_seconds)])


def _forget(bench: VolumeBench, volume: str) -> tuple[float, float]:
    """Time the removal of the drafts that manual backups leave for later, and of the peer's older snapshots."""
    (host, _), forget = bench.hosts(volume), ("forget", "--keep-last=1")
    ours = seconds_of(_restic, host, *_our_repository(bench, volume), *forget, "--tag=incomplete")
    return ours, seconds_of(_restic, host, _peer_repository(bench, volume), _PEER_PASSWORD, *forget)


def _restore(bench: VolumeBench, volume: str, number: int) -> list[tuple[float, float]]:
    """Return our first restore against a plain and a verified one, and our second against the plain one.

    The first grows the pool, and a virtual disk may be slower on the first write to a block. The peer and our second
    restore write to the space that has been freed since.
    """
    host, _ = bench.hosts(volume)
    first = _restore_and_remove(bench, volume, f"copy-{volume}-{number}")
    directory = (host.state if volume == "local" else pool_of(host)) / "by-hand"
    plain = seconds_of(_restore_by_hand, bench, host, volume, directory)
    _remove(host, directory)
    verified = seconds_of(_restore_by_hand, bench, host, volume, directory, "--verify")
    _remove(host, directory)
    second = _restore_and_remove(bench, volume, f"second-copy-{volume}-{number}")
    return [(first, plain), (first, verified), (second, plain)]


def _restore_and_remove(bench: VolumeBench, volume: str, copy_name: str) -> float:
    host, _ = bench.hosts(volume)
    seconds = _profile(bench, host, "restore", "--yes", "--as", copy_name, volume)
    quiet_at = time.monotonic() + _CLUSTER_BACKUP_SECONDS
    _remove(host, bench.data_directory(volume, copy_name=copy_name) / "pg")
    time.sleep(max(0, quiet_at - time.monotonic()))
    return seconds


def _remove(host: LabHost, directory: Path) -> None:
    host.run("rm", "-r", str(directory), timeout_seconds=TIMEOUT_SECONDS)
    host.run("sync", "--file-system", str(directory.parent), timeout_seconds=TIMEOUT_SECONDS)


def _restore_by_hand(bench: VolumeBench, host: LabHost, volume: str, directory: Path, *options: str) -> None:
    """Restore pyswarm's latest backup with restic alone, and make it durable."""
    arguments = ("restore", "latest", "--tag=complete", f"--target={directory}", *options)
    _restic(host, *_our_repository(bench, volume), *arguments)
    host.run("sync", "--file-system", str(directory / "_data/pg/PG_VERSION"), timeout_seconds=TIMEOUT_SECONDS)


def _our_repository(bench: VolumeBench, volume: str) -> tuple[Path, str]:
    """Return its directory and password."""
    (repository,) = bench.target.glob(f"volumes/{volume}-*")
    return repository, repository_password(bench.key_file.read_text().strip(), f"volumes/{repository.name}")


def _peer_repository(bench: VolumeBench, volume: str) -> Path:
    return bench.folder / f"by-{volume}"


def _restic(host: LabHost, repository: Path, password: str, *arguments: str, wrapper: Sequence[str] = ()) -> None:
    options = ("--quiet", f"--repo={repository}", f"--cache-dir={host.state}/restic-cache")
    command = (*wrapper, "env", f"RESTIC_PASSWORD={password}", "restic", *options, *arguments)
    host.run(*command, timeout_seconds=TIMEOUT_SECONDS)
