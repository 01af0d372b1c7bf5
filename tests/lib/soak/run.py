"""Run the cycles: advance the clock, do the work, wait until the cluster is quiet, and sample it."""

import shutil
import threading
import time
from collections.abc import Collection, Mapping
from pathlib import Path

from lib.soak.clock import SteppedClock
from lib.soak.cluster import LEADER, SoakCluster, soak_cluster
from lib.soak.journal import Journal
from lib.soak.maintenance import Certificates, maintenance
from lib.soak.profiles import Profile
from lib.soak.sampler import Sampler
from lib.soak.workloads import RESIDENT, WORKLOADS, Cycle, Workload, prepare_resident

JOURNAL = "samples.jsonl"
NAMES = (*WORKLOADS, *maintenance())

_CERTIFICATE_DAYS = 90
_BACKUP_EXPIRY_CYCLES = 16
_WORKLOAD_SECONDS = 900.0
_SETTLE_SECONDS = 1.0


def run_soak(
    folder: Path, profile: Profile, *, names: Collection[str], save: Path, without_fix: Collection[str], minutes: float
) -> None:
    """Write the journal and the hosts' logs to `save`. No cycle starts after `minutes`."""
    began, clock = time.monotonic(), SteppedClock(folder / "clock")
    required = _required_counts(profile, names)
    journal = Journal(save / JOURNAL, profile=profile.name, planned_cycles=profile.cycles, required=required)
    everyday = {name: workload for name, workload in WORKLOADS.items() if name in names}
    occasional = {name: workload for name, workload in maintenance().items() if name in names}
    with soak_cluster(folder, profile, clock, without_fix=without_fix) as cluster:
        try:
            certificates = Certificates(cluster)
            _prepare(Cycle(cluster, journal, 0), everyday | occasional)
            while journal.cycle < profile.cycles and time.monotonic() - began < minutes * 60:
                journal.cycle += 1
                cycle = Cycle(cluster, journal, journal.cycle)
                durations = _work(cycle, certificates, everyday, occasional)
                sampler = _sample(cycle)
                seconds = time.monotonic() - began
                journal.end_cycle(sampler.readings, sampler.details | durations, day=clock.day, seconds=seconds)
                print(_progress(cycle, sampler, seconds), flush=True)
        finally:
            _save_logs(cluster, save)


def _required_counts(profile: Profile, names: Collection[str]) -> dict[str, int]:
    """Return what must have happened by itself, because the clock advanced."""
    renewals = int(profile.cycles * profile.days_per_cycle // _CERTIFICATE_DAYS)
    if "rotations" in names:
        renewals //= 2  # a rotation of the root replaces the certificates too
    required = {"certificate renewals": (profile.managers + profile.workers) * renewals}
    if "backups" in names and profile.cycles >= _BACKUP_EXPIRY_CYCLES:
        required |= {"expired cluster backups": 1, "expired volume backups": 1}
    return required


def _prepare(cycle: Cycle, workloads: Mapping[str, Workload]) -> None:
    """The deploys come first, because they pause hosts."""
    prepare_resident(cycle)
    for name, workload in workloads.items():
        with cycle.journal.attempt(f"preparing {name}", count=0):
            workload.prepare(cycle)
        print(f"prepared {name}", flush=True)


def _work(
    cycle: Cycle, certificates: Certificates, everyday: Mapping[str, Workload], occasional: Mapping[str, Workload]
) -> dict[str, dict[str, float]]:
    """Return how long each workload took."""
    seconds: dict[str, float] = {}

    def run(name: str, workload: Workload) -> None:
        began = time.monotonic()
        with cycle.journal.attempt(name, count=0):
            workload.run(cycle)
        seconds[name] = round(time.monotonic() - began, 1)

    run("clock", Workload(lambda _: cycle.cluster.advance_clock()))
    run("renewals", Workload(certificates.wait_for_renewals))
    if "streams" in occasional:  # first, so that the pulls which outlive their clients end before the sample
        run("streams", occasional["streams"])
    # Daemon threads, so that Ctrl-C does not wait for them.
    threads = [threading.Thread(target=run, args=item, name=item[0], daemon=True) for item in everyday.items()]
    deadline = time.monotonic() + _WORKLOAD_SECONDS
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
        if thread.is_alive():
            cycle.journal.fail(thread.name, f"it has not ended after {_WORKLOAD_SECONDS:.0f} s")
    for name, workload in occasional.items():
        if name != "streams":
            run(name, workload)
    return {"seconds": dict(seconds)}


def _sample(cycle: Cycle) -> Sampler:
    cluster, sampler = cycle.cluster, Sampler(cycle.cluster, cycle.number)
    with cycle.journal.attempt("settling", count=0):
        cluster.lab.refresh()
        cluster.recover()
        cluster.until(lambda: len(cluster.running(RESIDENT)) == len(cluster.lab.hosts), "the resident tasks", 90)
        sampler.details["leader"] = cluster.leader()
    time.sleep(_SETTLE_SECONDS)
    for host in cluster.lab.hosts.values():
        with cycle.journal.attempt("sampling", count=0):
            sampler.sample_host(host)
    with cycle.journal.attempt("sampling", count=0):
        sampler.sample_backups()
    return sampler


def _progress(cycle: Cycle, sampler: Sampler, seconds: float) -> str:
    journal, cluster = cycle.journal, cycle.cluster
    runs = journal.counts["execs"] + journal.counts["job runs"]
    disks = " ".join(f"{reading.value}%" for reading in sampler.readings if reading.subject == "disk")
    return (
        f"cycle {cycle.number} of {cluster.profile.cycles}, day {cluster.clock.day:.0f}, {seconds:.0f} s: "
        f"{journal.counts['deploys']} deploys, {runs} execs and job runs, "
        f"{journal.failures} failures; leader {sampler.details.get('leader', LEADER)}; disks {disks}"
    )


def _save_logs(cluster: SoakCluster, save: Path) -> None:
    for host in cluster.lab.hosts.values():
        shutil.rmtree(save / host.name, ignore_errors=True)
        shutil.copytree(host.state / "var/log/pyswarm", save / host.name)
