"""Snapshots, a standby's rounds and its first copy, compared with rsync and btrfs send through ssh."""

import os
import resource
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from lib.applications.postgres import DATA
from lib.labs.laptop import Laptop, sshd_on
from lib.volumes.volume_lab import cluster_status, volumes_api, wait_for_standby
from volumes_lab import TIMEOUT_SECONDS, WORKERS, Comparison, VolumeBench, pool_of, seconds_of

from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.model.volumes import OperationPhase
from pyswarm.proto.v1 import volumes_pb2

_INTERVAL_SECONDS = 10
_IDLE_FILES_PER_SCALE = 2000


def snapshot_freeze(bench: VolumeBench) -> Iterator[Comparison]:
    """The snapshot is taken under load. rsync copies the `local` volume after a checkpoint, with no client."""
    samples = []
    with _rsync_of(bench, "local") as rsync, ThreadPoolExecutor(1) as background:
        for _ in range(bench.rounds):
            load = background.submit(bench.client, "pgbench", "cluster", "--no-vacuum", "--rate=100", "--time=3")
            time.sleep(1)
            pause_seconds = _take_snapshot(bench)
            load.result()
            snapshot = bench.record("cluster").cluster.snapshots[-1]
            bench.pyswarm("volume", "discard", "--yes", "cluster", snapshot.id)
            bench.change_data("local")
            samples.append((pause_seconds, seconds_of(rsync)))
    yield Comparison("snapshot_freeze", "final rsync pass", samples, at_most=0.05)


def first_copy(bench: VolumeBench) -> Iterator[Comparison]:
    """From the command until the managers show the standby's age. Both sides read a new snapshot, and sync."""
    (source, destination), samples = bench.hosts("cluster"), []
    snapshot, pool = pool_of(source) / "by-hand", pool_of(destination)
    take = f"btrfs -q subvolume snapshot -r {bench.data_directory('cluster')} {snapshot}"
    _add_standby(bench, "cluster")  # creates the destination's pool
    _remove_standby(bench, "cluster")
    with _ssh_to(bench, source) as ssh:
        script = f"{ssh} {source.name} '{take} && btrfs send {snapshot}' | btrfs receive {pool} && sync -f {pool}"
        for _ in range(bench.rounds):
            ours = seconds_of(_add_standby, bench, "cluster")
            _remove_standby(bench, "cluster")
            send = partial(destination.run, "sh", "-c", script, timeout_seconds=TIMEOUT_SECONDS)
            samples.append((ours, seconds_of(send)))
            for host in (source, destination):
                host.run("btrfs", "subvolume", "delete", "--commit-after", str(pool_of(host) / "by-hand"))
    yield Comparison("first_copy", "btrfs send through ssh", samples, at_most=1.5)


def standby_rounds(bench: VolumeBench) -> Iterator[Comparison]:
    """CPU time on both nodes, less what their daemons use without a standby. Kernel threads count for neither side."""
    mount = f"--mount=source=files,target={DATA},volume-driver=cluster"
    bench.pyswarm("service", "create", "-d", "--name=files", "--init", mount, bench.image, "sleep", "100000")
    write = f'for number in $(seq {_IDLE_FILES_PER_SCALE * bench.scale}); do echo "$number" > "$0/$number"; done'
    bench.hosts("files")[0].run("sh", "-ec", write, str(bench.data_directory("files")))
    background_rate = _cpu_seconds_of(bench, partial(time.sleep, _INTERVAL_SECONDS), 0.0) / _INTERVAL_SECONDS

    def replicate(volume: str) -> None:
        if volume == "cluster":
            bench.change_data(volume)
        wait_for_standby(bench.cluster, volume)

    for volume, name, goal in (("cluster", "standby_round_cpu", 0.7), ("files", "idle_round_cpu", 0.1)):
        samples = []
        with _rsync_of(bench, volume) as rsync:
            _add_standby(bench, volume)
            for _ in range(min(bench.rounds, 2)):  # each takes a whole interval
                ours = _cpu_seconds_of(bench, partial(replicate, volume), background_rate)
                # rsync's client is a child of this process, and its server one of sshd.
                before = _children_cpu_seconds()
                server_seconds = _cpu_seconds_of(bench, rsync, background_rate)
                samples.append((ours, server_seconds + _children_cpu_seconds() - before))
        _remove_standby(bench, volume)
        yield Comparison(name, "rsync through ssh", samples, at_most=goal)
    bench.pyswarm("service", "rm", "files")


def _take_snapshot(bench: VolumeBench) -> float:
    """Return the seconds of the freeze."""
    with volumes_api(bench.cluster, "m1") as api:
        request = volumes_pb2.SnapshotVolumeRequest(volume=volumes_pb2.VolumeSelector(name="cluster"))
        operation_id = volumes_pb2.VolumeOperationId(id=api.SnapshotVolume(request, timeout=20).id)
        operation = partial(api.GetVolumeOperation, operation_id, timeout=20)
        bench.cluster.until(lambda: operation().phase == OperationPhase.SUCCEEDED, "the snapshot")
        assert operation().pause_seconds > 0, "PostgreSQL was not frozen"
        return operation().pause_seconds


def _add_standby(bench: VolumeBench, volume: str) -> None:
    bench.pyswarm("volume", "update", "-o", f"standby={_INTERVAL_SECONDS}s", volume)
    bench.cluster.until(
        lambda: cluster_status(bench.cluster, volume).HasField("standby_age_seconds"), "the first copy", 300
    )


def _remove_standby(bench: VolumeBench, volume: str) -> None:
    (_, standby), volume_id = bench.hosts(volume), bench.record(volume).id

    def has_replica() -> bool:
        return volume_id in standby.run("btrfs", "subvolume", "list", str(pool_of(standby))).stdout

    assert has_replica(), f"the standby is not on {standby.name}"
    bench.pyswarm("volume", "update", "-o", "standby=off", volume)
    bench.cluster.until(lambda: not has_replica(), "the standby's snapshots to be deleted", 90)


@contextmanager
def _ssh_to(bench: VolumeBench, host: LabHost) -> Iterator[Path]:
    """Run sshd on a lab host, and yield an ssh with which the other hosts can log in there."""
    with (
        tempfile.TemporaryDirectory(dir=bench.folder) as home,
        sshd_on(bench.lab, host.name, Laptop(bench.lab, Path(home))),
    ):
        yield Path(home, "bin/ssh")


@contextmanager
def _rsync_of(bench: VolumeBench, volume: str) -> Iterator[Callable[[], object]]:
    """Copy a volume to the other worker, and yield a function that updates the copy."""
    source, destination = bench.hosts(volume)
    with _ssh_to(bench, source) as ssh, tempfile.TemporaryDirectory(dir=destination.state) as copy:
        options = ("--archive", "--inplace", "--delete", f"--rsh={ssh}")
        files = f"{source.name}:{bench.data_directory(volume)}/"

        def rsync() -> None:
            done = destination.run("rsync", *options, files, copy, check=False, timeout_seconds=TIMEOUT_SECONDS)
            assert done.returncode in (0, 24), done.stderr  # 24: autovacuum has removed a file meanwhile

        rsync()
        yield rsync


def _cpu_seconds_of(bench: VolumeBench, action: Callable[[], object], background_rate: float) -> float:
    before = _workers_cpu_seconds(bench)
    elapsed_seconds = seconds_of(action)
    return max(0.0, _workers_cpu_seconds(bench) - before - background_rate * elapsed_seconds)


def _workers_cpu_seconds(bench: VolumeBench) -> float:
    """Sum the time of the workers' processes and of their finished children, without PostgreSQL."""
    ticks = 0
    for worker in WORKERS:
        for process in Path(f"/proc/{bench.lab.host(worker).init.pid}/root/proc").glob("[0-9]*"):
            with suppress(FileNotFoundError, ProcessLookupError):
                name, _, fields = (process / "stat").read_text().rpartition(")")
                ticks += 0 if name.endswith("(postgres") else sum(map(int, fields.split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def _children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
