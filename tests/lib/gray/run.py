"""Run rounds of gray failures on a lab, and print a line for each and the totals as JSON."""

import json
import shutil
import tempfile
from collections.abc import Sequence
from itertools import cycle, islice
from pathlib import Path
from random import Random

from lib.gray.cluster import GrayCluster, gray_cluster
from lib.gray.faults import FAULTS, Fault
from lib.gray.promise import Observation, violations
from lib.gray.rounds import Round, choose_target

from pyswarm.proto.model.conditions import CLOCK_SKEW


def run_gray_nemesis(*, seed: int, rounds: int, kinds: Sequence[str], save: Path) -> int:
    """Inject the faults whose names begin with one of `kinds`, each in turn. Return the exit status.

    Stops at the first violation, because later rounds would begin on a broken cluster.
    """
    random = Random(seed)
    faults = [fault for fault in FAULTS if fault.name.startswith(tuple(kinds))]
    if not faults:
        raise SystemExit(f"no fault is called so; choose from {', '.join(fault.name for fault in FAULTS)}")
    random.shuffle(faults)
    observations: list[Observation] = []
    plan = list(islice(cycle(faults), rounds))
    # libfaketime slows the daemons down, so only the clock faults run in a lab that has it.
    for has_clock_offsets in (False, True):
        group = [fault for fault in plan if (fault.condition == CLOCK_SKEW) == has_clock_offsets]
        observations += _run_rounds(group, random, has_clock_offsets=has_clock_offsets, save=save) if group else []
        if observations and (broken := list(violations(observations[-1]))):
            again = f"--gray --seed {seed} --rounds {rounds} --kinds '{','.join(kinds)}'"
            print(f"FAILED: {'; '.join(broken)}\nlogs in {save}; again: python tests/e2e/nemesis.py {again}")
            return 1
    totals = {
        "rounds": len(observations),
        "slowest_repair_s": max((each.repaired_seconds or 0.0 for each in observations), default=0.0),
        "slowest_report_s": max((each.reported_seconds or 0.0 for each in observations), default=0.0),
    }
    print(json.dumps(totals))
    return 0


def _run_rounds(faults: Sequence[Fault], random: Random, *, has_clock_offsets: bool, save: Path) -> list[Observation]:
    """Run the faults on one new lab, up to the first violation."""
    observations: list[Observation] = []
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-gray-") as directory,
        gray_cluster(Path(directory), has_clock_offsets=has_clock_offsets) as cluster,
    ):
        for fault in faults:
            host = choose_target(cluster, fault, random)
            observations.append(Round(cluster, fault, host).run())
            print(f"{fault.name} on {host.name}: {_summary(observations[-1])}", flush=True)
            if any(violations(observations[-1])):
                _save_logs(cluster, save)
                break
    return observations


def _summary(observation: Observation) -> str:
    times = {
        "repaired": observation.repaired_seconds,
        "reported": observation.reported_seconds,
        "new service running": observation.started_seconds,
    }
    return ", ".join(f"{what} after {seconds} s" for what, seconds in times.items() if seconds is not None)


def _save_logs(cluster: GrayCluster, save: Path) -> None:
    for host in cluster.lab.hosts.values():
        shutil.copytree(host.state / "var/log/pyswarm", save / host.name, dirs_exist_ok=True)
