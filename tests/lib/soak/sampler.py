"""Measure a quiet cluster from outside its hosts: daemons, folders, the kernel's objects and the store."""

import json
import os
import re
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from lib.soak import probe
from lib.soak.cluster import LEADER, SoakCluster, inside, reports_of
from lib.soak.verdict import Reading

from pyswarm.deploy.lab.cgroups import cgroup_paths
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import cgroup_parent
from pyswarm.proto.ports import API_PORT
from pyswarm.worker.supervisor.daemons import MODULES

_DAEMONS = {module: name for name, module in MODULES.items()} | {"pyswarm.worker.node": "pyswarmd"}
_STATE = "lib/pyswarm"
_SPLIT_FOLDERS = ("lib", _STATE, f"{_STATE}/runtime", f"{_STATE}/manager", f"{_STATE}/worker", "log", "log/pyswarm")
"""Each entry of these is measured by itself, so that a large folder does not hide a small one's growth."""
_REPORT_SECONDS = 30.0
_TCP_ESTABLISHED = "01"
_CONNECTIONS_PER_NODE = 2
"""One for its session, which moves when a manager reboots, and one for relayed streams, which closes when idle."""


class Sampler:
    """Collects the readings of one cycle."""

    def __init__(self, cluster: SoakCluster, cycle: int) -> None:
        self.readings: list[Reading] = []
        self.details: dict[str, Any] = {}
        self._cluster = cluster
        self._cycle = cycle

    def sample_host(self, host: LabHost) -> None:
        if self._cycle == self._cluster.profile.cycles:
            (reports_of(host) / probe.LAST_SAMPLE_MARK).touch()
        processes = _processes(host)
        for pid, name in processes.items():
            if name in _DAEMONS.values() or name == "spawner":
                # A child of a daemon has its command line until it executes its program.
                with suppress(FileNotFoundError, ProcessLookupError):
                    if processes.get(int(_status(pid)["PPid"])) != name:
                        self._sample_daemon(host, name, pid)
        self.details[f"{host.name} processes"] = Counter(processes.values())
        self._add(host.name, "kernel", {"processes": len(processes), **_kernel_objects(host)})
        self._sample_disk(host)

    def sample_backups(self) -> None:
        for repository in ("cluster", "volumes"):
            if (folder := self._cluster.backups / repository).exists():
                self._add("target", f"backups/{repository}", {"bytes": _folder_usage(folder)["bytes"]})

    def _sample_daemon(self, host: LabHost, name: str, pid: int) -> None:
        status = _status(pid)
        life = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]
        has_probe = int(status["SigCgt"], 16) >> (probe.SIGNAL - 1) & 1
        assert has_probe or name == "spawner", f"{name} on {host.name} has not loaded the probe"
        report = _ask_probe(host, pid, status) if has_probe else {}
        status = _status(pid)  # the probe has trimmed the heap
        descriptors = _descriptors(pid)
        connections = expected_connections(pid, API_PORT) if name == "pyswarm-manager" else 0
        open_files = descriptors.total() - connections
        memory_kib = sum(int(status[key].split()[0]) for key in ("RssAnon", "RssShmem", "VmSwap"))
        gauges = {"memory": memory_kib * 1024, "open files": open_files, "threads": int(status["Threads"])}
        history_events = report.get("history_events", 0)
        self._add(host.name, name, gauges | report.get("gauges", {}), life=life, history_events=history_events)
        self.details[f"{host.name} {name}"] = {"files": descriptors, "expected connections": connections} | {
            key: report[key] for key in ("coroutines", "garbage") if key in report
        }
        if host.name == LEADER:
            for kind, usage in report.get("store", {}).items():
                self._add(host.name, f"store/{kind}", usage)

    def _sample_disk(self, host: LabHost) -> None:
        disk = host.state / "var"
        usage = os.statvfs(disk)
        self._add(host.name, "disk", {"percent used": 100 - 100 * usage.f_bavail // usage.f_blocks})
        names = [str(path.relative_to(disk)) for parent in ("", *_SPLIT_FOLDERS) for path in (disk / parent).glob("*")]
        for name in sorted(set(names) - set(_SPLIT_FOLDERS)):
            self._add(host.name, name.removeprefix("lib/").replace("pyswarm/", "", 1), _folder_usage(disk / name))
        if (pool := host.state / "pool").exists():
            self._add(host.name, "pool", {"entries": sum(1 for _ in pool.glob("pyswarm/**/*"))})
        self._add(host.name, "top folders", {"entries": len(names)})
        self._add(host.name, "run", _folder_usage(inside(host, host.state / "run/pyswarm")))

    def _add(self, host: str, subject: str, gauges: Mapping[str, int], life: str = "", history_events: int = 0) -> None:
        self.readings += [
            Reading(self._cycle, host, subject, gauge, value, life, history_events) for gauge, value in gauges.items()
        ]


def _processes(host: LabHost) -> dict[int, str]:
    """Return the names of the host's processes, those of containers included, by their pids on this machine."""
    names, pending = {}, [host.require_running().pid]
    for pid in pending:
        with suppress(FileNotFoundError, ProcessLookupError):
            words = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")
            daemon = next((_DAEMONS[word] for word in words if word in _DAEMONS), "")
            is_spawner = "no_debug_ranges" in words and any("spawner" in word for word in words)
            names[pid] = "spawner" if is_spawner else daemon or Path(f"/proc/{pid}/comm").read_text().strip()
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with suppress(FileNotFoundError, ProcessLookupError):
                    pending += map(int, (thread / "children").read_text().split())
    return names


def _status(pid: int) -> dict[str, str]:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {key: value.strip() for key, _, value in (line.partition(":") for line in lines)}


def _descriptors(pid: int) -> Counter[str]:
    """Count the open files by kind: `socket`, `pipe`, or the file's name without its numbers."""
    kinds = Counter[str]()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            kinds[re.sub(r"\d+", "", link.readlink().name)] += 1
    return kinds


def expected_connections(pid: int, port: int) -> int:
    """Count the connections to a port in a process's network namespace, up to what a node needs for each address."""
    by_address = Counter[str]()
    for table in Path(f"/proc/{pid}/net").glob("tcp*"):
        for line in table.read_text().splitlines()[1:]:
            _, local, remote, state, *_ = line.split()
            if state == _TCP_ESTABLISHED and local.endswith(f":{port:04X}"):
                by_address[remote.partition(":")[0]] += 1
    return sum(min(count, _CONNECTIONS_PER_NODE) for count in by_address.values())


def _ask_probe(host: LabHost, pid: int, status: Mapping[str, str]) -> dict[str, Any]:
    file = reports_of(host) / status["NSpid"].split()[-1]
    file.unlink(missing_ok=True)
    os.kill(pid, probe.SIGNAL)
    deadline = time.monotonic() + _REPORT_SECONDS
    while not file.exists():
        if time.monotonic() > deadline:
            raise TimeoutError(f"process {pid} of {host.name} did not answer the probe")
        time.sleep(0.01)
    report: dict[str, Any] = json.loads(file.read_text())
    assert "error" not in report, f"the probe failed on {host.name}: {report['error']}"
    return report


def _kernel_objects(host: LabHost) -> dict[str, int]:
    """Links, routes and rules are those of the host's network namespace, and of the one that routes its overlays."""
    rules = "nft list ruleset | grep -cv ' expires ' || true"  # without the handshakes of the last seconds
    script = f"ip -o link | wc -l; {{ ip -o route show table all; ip rule; }} | wc -l; {rules}"
    overlay = host.state / "run/pyswarm/overlay"
    both = f'sh -c "$0"; [ ! -e {overlay} ] || nsenter --net={overlay} sh -c "$0"'
    counts = [int(word) for word in host.run("sh", "-c", both, script).stdout.split()]
    cgroups = [cgroup_parent(host.lab.name, host.name) + suffix for suffix in ("", ".apart", ".daemons")]
    return {
        "mounts": len(Path(f"/proc/{host.require_running().pid}/mountinfo").read_text().splitlines()),
        "cgroups": max((sum(1 for _ in os.walk(path)) for name in cgroups for path in cgroup_paths(name)), default=0),
        "links": sum(counts[0::3]),
        "routes": sum(counts[1::3]),
        "nftables lines": sum(counts[2::3]),
    }


def _folder_usage(path: Path) -> dict[str, int]:
    statuses = list(_statuses(str(path)))
    bytes_by_inode = {status.st_ino: status.st_blocks * 512 for status in statuses}
    return {"bytes": sum(bytes_by_inode.values()), "entries": len(statuses)}


def _statuses(path: str, device: int | None = None) -> Iterator[os.stat_result]:
    """Yield the status of a file and of everything below it, without entering other file systems."""
    with suppress(FileNotFoundError, NotADirectoryError):
        status = os.lstat(path)
        yield status
        if device in (None, status.st_dev) and not os.path.islink(path):
            for name in os.listdir(path):
                yield from _statuses(f"{path}/{name}", status.st_dev)
