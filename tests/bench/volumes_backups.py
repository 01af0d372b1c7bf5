"""Backups and restores of volumes and of a whole cluster, compared with restic by hand.

The peer does less: it does not freeze or snapshot, applies no retention, and does not verify a restore.
"""

from collections.abc import Iterator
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


def backup_and_restore(bench: VolumeBench) -> Iterator[Comparison]:
    assert bench.target.exists()
    for driver in PORTS:
        first, *later = (_backup(bench, driver, is_first=number == 0) for number in range(bench.rounds + 1))
        yield Comparison(f"{driver}_first_backup", "restic init and backup", [first], at_most=1.2)
        yield Comparison(f"{driver}_backup", "restic backup", later, at_most=1.2)
        pause_seconds = bench.record(driver).backups[-1].pause_seconds
        yield Comparison(f"{driver}_backup_pause", "restic backup", [(pause_seconds, later[-1][1])])
    # Last, because each new volume makes the leader back up the cluster's state.
    for driver in PORTS:
        samples = [_restore(bench, driver, number) for number in range(bench.rounds)]
        yield Comparison(f"{driver}_restore", "restic restore", samples, at_most=1.2)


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


def _backup(bench: VolumeBench, volume: str, *, is_first: bool) -> tuple[float, float]:
    (host, _), directory, repository = bench.hosts(volume), bench.data_directory(volume), bench.folder / f"by-{volume}"

    def by_hand() -> None:
        if is_first:
            _restic(host, repository, "benchmark", "init")
        _restic(host, repository, "benchmark", "backup", str(directory))

    bench.change_data(volume)
    return seconds_of(bench.pyswarm, "volume", "backup", volume), seconds_of(by_hand)


def _restore(bench: VolumeBench, volume: str, number: int) -> tuple[float, float]:
    host, _ = bench.hosts(volume)
    directory = (host.state if volume == "local" else pool_of(host)) / "by-hand"
    ours = seconds_of(bench.pyswarm, "volume", "restore", "--yes", "--as", f"copy-{volume}-{number}", volume)
    by_hand = seconds_of(_restore_by_hand, bench, host, volume, directory)
    host.run("rm", "-r", str(directory))
    return ours, by_hand


def _restore_by_hand(bench: VolumeBench, host: LabHost, volume: str, directory: Path) -> None:
    """Restore pyswarm's latest backup with restic alone, and make it durable."""
    (repository,) = bench.target.glob(f"volumes/{volume}-*")
    password = repository_password(bench.key_file.read_text().strip(), f"volumes/{repository.name}")
    _restic(host, repository, password, "restore", "latest", "--tag=complete", f"--target={directory}")
    host.run("sync", "--file-system", str(directory / "_data/pg/PG_VERSION"), timeout_seconds=TIMEOUT_SECONDS)


def _restic(host: LabHost, repository: Path, password: str, *arguments: str) -> None:
    options = ("--quiet", f"--repo={repository}", f"--cache-dir={host.state}/restic-cache")
    host.run("env", f"RESTIC_PASSWORD={password}", "restic", *options, *arguments, timeout_seconds=TIMEOUT_SECONDS)
