"""Read from /proc what `hang_detection.py` needs to know about a process, and thaw a frozen one.

None of the files read here takes the process's memory-map lock, so a process that is stuck in the kernel cannot block
the supervisor.
"""

import os
from contextlib import suppress
from pathlib import Path

from pyswarm.common.procfs import read_stat
from pyswarm.worker.supervisor.hang_detection import RunState, Sample, SocketState

CGROUP_ROOT = Path("/sys/fs/cgroup")

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_RESIDENT_PAGES_FIELD = 24


def sample_process(pid: int, *, at: float, heartbeat: int | None, socket: SocketState) -> Sample | None:
    """Return a full sample, or None if the process is gone."""
    stat = read_stat(pid)
    if stat is None:
        return None
    try:
        threads = [f"/proc/{pid}/task/{thread}" for thread in os.listdir(f"/proc/{pid}/task")]
    except (FileNotFoundError, ProcessLookupError):
        return None
    schedstats = [_read(f"{thread}/schedstat").split() for thread in threads]
    io = _counters(f"/proc/{pid}/io")
    return Sample(
        at=at,
        state=_run_state(pid, stat.state),
        heartbeat=heartbeat,
        socket=socket,
        cpu_seconds=stat.cpu_ticks / _TICKS_PER_SECOND,
        run_queue_seconds=sum(int(fields[1]) for fields in schedstats if fields) / 1e9,
        has_runnable_thread=any(task is not None and task.state == "R" for task in map(read_stat, threads)),
        voluntary_switches=_counters(f"/proc/{pid}/status").get("voluntary_ctxt_switches", 0),
        disk_bytes=io.get("read_bytes", 0) + io.get("write_bytes", 0),
        resident_bytes=stat.field(_RESIDENT_PAGES_FIELD) * _PAGE_BYTES,
        cpu_pressure_percent=_pressure_percent("cpu"),
        io_pressure_percent=max(_pressure_percent("io"), _pressure_percent("memory")),
    )


def wait_channel(pid: int) -> str:
    """Return the kernel function in which the main thread sleeps; empty if it runs or the kernel does not expose it."""
    return _read(f"/proc/{pid}/wchan").removeprefix("0")


def is_polling(pid: int) -> bool:
    """Whether the main thread sleeps in epoll. This takes one read, whereas a full sample takes dozens."""
    channel = wait_channel(pid)
    return "epoll" in channel or "ep_poll" in channel


def thaw(pid: int) -> None:
    """Move a process out of a frozen cgroup into ours, which leaves the other members frozen. Raises OSError."""
    own = _freezer_cgroups(os.getpid())
    for mount, cgroup in _freezer_cgroups(pid).items():
        if _is_frozen(cgroup):
            (own[mount] / "cgroup.procs").write_text(str(pid))


def _run_state(pid: int, letter: str) -> RunState:
    if letter == "R":
        return RunState.RUNNABLE
    if any(_is_frozen(cgroup) for cgroup in _freezer_cgroups(pid).values()):
        return RunState.FROZEN
    if letter in "Tt":
        return RunState.STOPPED
    # A zombie that has not been reaped still has a thread that is stuck in the kernel.
    if letter in "DZ":
        return RunState.UNINTERRUPTIBLE
    return RunState.POLLING if is_polling(pid) or not wait_channel(pid) else RunState.SLEEPING


def _freezer_cgroups(pid: int) -> dict[Path, Path]:
    """Return a process's cgroups that can be frozen, by the mount point of their hierarchy."""
    cgroups = {}
    for line in _read(f"/proc/{pid}/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == "freezer":
            mount = CGROUP_ROOT / "freezer"
        elif not controllers:
            mount = CGROUP_ROOT if (CGROUP_ROOT / "cgroup.controllers").exists() else CGROUP_ROOT / "unified"
        else:
            continue
        cgroups[mount] = mount / path.lstrip("/")
    return cgroups


def _is_frozen(cgroup: Path) -> bool:
    return _read(f"{cgroup}/freezer.state").startswith("FR") or "frozen 1" in _read(f"{cgroup}/cgroup.events")


def _pressure_percent(resource: str) -> float:
    """Return the share of the last ten seconds in which some task waited for the resource; 0 without PSI."""
    with suppress(OSError):  # a kernel booted with psi=0 has the files, and refuses to read them
        if fields := _read(f"/proc/pressure/{resource}").split():
            return float(fields[1].removeprefix("avg10="))
    return 0.0


def _counters(path: str) -> dict[str, int]:
    pairs = (line.partition(":") for line in _read(path).splitlines())
    return {name: int(value) for name, _, value in pairs if value.strip().isdecimal()}


def _read(path: str) -> str:
    """Return a file's text; empty if the process has exited or the kernel was built without the file."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read().decode(errors="replace")
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return ""
