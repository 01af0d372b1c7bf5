"""Decide from periodic samples of a process whether it is healthy, slow or hung.

Pure: `process_samples.py` takes the samples and `watchdog.py` acts on the verdict.

Elapsed time alone never marks a process as hung. While its event loop is silent, each interval is classified by the
state of the process: stopped, sleeping or running. Time spent waiting for a CPU is not counted, and
neither is an interval in which the process made I/O progress or the supervisor itself did not run.
"""

import enum
from dataclasses import dataclass, replace
from typing import Final

SAMPLE_SECONDS: Final = 1.0

UNRESPONSIVE_SECONDS: Final = 4.0
"""A daemon that has been silent for this long is reported as not responding, whatever the cause."""

STARTUP_SECONDS: Final = 15.0
"""Like `UNRESPONSIVE_SECONDS`, for a daemon that is still starting."""

BLOCKED_SECONDS: Final = 10.0
"""How long a silent daemon may be stopped, frozen or asleep."""

SPINNING_CPU_SECONDS: Final = 15.0
SPINNING_CPU_SECONDS_PER_GIB: Final = 60.0
"""How much CPU time a silent daemon may use. Loading a snapshot or collecting garbage takes longer in a large heap."""

STARTUP_IDLE_SECONDS: Final = 20.0
"""How long a daemon with a running event loop may be idle without having opened its socket."""

SOCKET_LOST_SECONDS: Final = 4.0
"""How long its socket may be missing. A daemon that shuts down removes the socket shortly before it exits."""

SILENT_SECONDS_MAX: Final = 600.0
"""After this long, evidence of progress is ignored: an endless loop can also read files or allocate memory."""

_IDLE_CPU_SHARE: Final = 0.02
_HIGH_PRESSURE_PERCENT: Final = 40.0
_GIB: Final = 1 << 30


class RunState(enum.Enum):
    RUNNABLE = "runnable"
    POLLING = "polling"
    """Asleep in epoll, as an idle event loop is. Also any sleep on a kernel that does not expose wait channels."""
    SLEEPING = "sleeping"
    UNINTERRUPTIBLE = "uninterruptible"
    STOPPED = "stopped"
    FROZEN = "frozen"


class SocketState(enum.Enum):
    READY = "ready"
    """It accepts connections, or the daemon is not required to have one yet."""
    AWAITED = "awaited"
    LOST = "lost"


class Probe(enum.Enum):
    """What counts as a sign of life while a process has no heartbeat counter."""

    STARTING = "starting"
    """A daemon that this supervisor started: it is still importing, or older code was installed in the meantime."""
    ADOPTED = "adopted"
    """An adopted daemon: only a main thread that does not run at all counts as silent."""
    SPAWNER = "spawner"
    """The spawner has one thread and no timers: it is alive while it polls or goes from one wait to the next."""


class Hang(enum.Enum):
    STOPPED = "is stopped by a signal or a debugger"
    FROZEN = "is in a frozen cgroup"
    BLOCKED = "is blocked"
    UNINTERRUPTIBLE = "is blocked in the kernel"
    SPINNING = "uses the CPU without returning to its event loop"
    NOT_STARTED = "has not opened its socket"
    SOCKET_LOST = "has lost its socket file"


@dataclass(frozen=True, kw_only=True)
class Sample:
    """Counters are totals since the process started. The state and the context switches are the main thread's."""

    at: float
    """Seconds on the monotonic clock."""
    state: RunState
    heartbeat: int | None = None
    socket: SocketState = SocketState.READY
    cpu_seconds: float = 0.0
    run_queue_seconds: float = 0.0
    """Time that its threads waited for a CPU. It excludes a wait in progress, which `has_runnable_thread` shows."""
    has_runnable_thread: bool = False
    voluntary_switches: int = 0
    disk_bytes: int = 0
    resident_bytes: int = 0
    cpu_pressure_percent: float = 0.0
    io_pressure_percent: float = 0.0
    """The machine's pressure on I/O or on memory, whichever is higher."""


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """What is known about one process. The times are counted since its last sign of life."""

    last: Sample
    has_started: bool = False
    silent_seconds: float = 0.0
    blocked_seconds: float = 0.0
    cpu_seconds: float = 0.0
    no_socket_seconds: float = 0.0
    no_socket_idle_seconds: float = 0.0


@dataclass(frozen=True)
class Verdict:
    problem: str = ""
    """Why the process counts as not responding, as a phrase that follows its name; empty if it responds."""
    hang: Hang | None = None
    """Set when waiting longer is useless."""


def accumulate(evidence: Evidence, sample: Sample, probe: Probe) -> Evidence:
    last = evidence.last
    elapsed = sample.at - last.at
    # After a stall of the supervisor, a suspend or a clock jump, the daemon may have had no chance to run either.
    seconds = elapsed if 0 <= elapsed <= 3 * SAMPLE_SECONDS else 0.0
    cpu_seconds = min(seconds, max(0.0, sample.cpu_seconds - last.cpu_seconds))
    blocked_seconds = _blocked_seconds(last, sample, seconds - cpu_seconds)

    evidence = replace(evidence, last=sample)
    if sample.socket is SocketState.READY:
        evidence = replace(evidence, no_socket_seconds=0.0, no_socket_idle_seconds=0.0)
    else:
        is_idle = cpu_seconds <= _IDLE_CPU_SHARE * seconds
        evidence = replace(
            evidence,
            no_socket_seconds=evidence.no_socket_seconds + seconds,
            no_socket_idle_seconds=evidence.no_socket_idle_seconds + (blocked_seconds if is_idle else 0.0),
        )
    if _is_responsive(last, sample, probe):
        has_started = evidence.has_started or sample.socket is SocketState.READY
        return replace(evidence, has_started=has_started, silent_seconds=0.0, blocked_seconds=0.0, cpu_seconds=0.0)
    return replace(
        evidence,
        silent_seconds=evidence.silent_seconds + seconds,
        blocked_seconds=evidence.blocked_seconds + blocked_seconds,
        cpu_seconds=evidence.cpu_seconds + cpu_seconds,
    )


def with_baseline(evidence: Evidence, sample: Sample) -> Evidence:
    """Use the counters of `sample` as the baseline. Samples of a healthy process omit the counters."""
    return replace(evidence, last=replace(sample, at=evidence.last.at, heartbeat=evidence.last.heartbeat))


def evaluate(evidence: Evidence, *, limit_factor: float = 1.0) -> Verdict:
    """`limit_factor` multiplies the limits that slow but useful work can reach: CPU time and startup time."""
    sample = evidence.last
    if (hang := _hang(evidence, limit_factor)) is not None:
        return Verdict(hang.value, hang)
    is_starting = not evidence.has_started and evidence.blocked_seconds < UNRESPONSIVE_SECONDS
    if evidence.silent_seconds >= (STARTUP_SECONDS if is_starting else UNRESPONSIVE_SECONDS):
        return Verdict(_BLOCKED_STATES[sample.state].value if _is_mostly_blocked(evidence) else "is busy or overloaded")
    if evidence.no_socket_seconds >= STARTUP_SECONDS:
        return Verdict("is still starting")
    return Verdict()


def is_suspended(evidence: Evidence) -> bool:
    """Whether the process is silent because it is stopped or frozen, so that resuming it would repair it."""
    return evidence.silent_seconds > 0 and evidence.last.state in (RunState.STOPPED, RunState.FROZEN)


_BLOCKED_STATES: Final = {
    **dict.fromkeys(RunState, Hang.BLOCKED),
    RunState.STOPPED: Hang.STOPPED,
    RunState.FROZEN: Hang.FROZEN,
    RunState.UNINTERRUPTIBLE: Hang.UNINTERRUPTIBLE,
}


def _hang(evidence: Evidence, limit_factor: float) -> Hang | None:
    sample = evidence.last
    cpu_limit = SPINNING_CPU_SECONDS + SPINNING_CPU_SECONDS_PER_GIB * sample.resident_bytes / _GIB
    if evidence.blocked_seconds >= BLOCKED_SECONDS and _is_mostly_blocked(evidence):
        return _BLOCKED_STATES[sample.state]
    if evidence.cpu_seconds >= cpu_limit * limit_factor or evidence.silent_seconds >= SILENT_SECONDS_MAX * limit_factor:
        return Hang.SPINNING if evidence.cpu_seconds >= SPINNING_CPU_SECONDS else Hang.BLOCKED
    if sample.socket is SocketState.LOST and evidence.no_socket_seconds >= SOCKET_LOST_SECONDS:
        return Hang.SOCKET_LOST
    if sample.socket is SocketState.AWAITED and (
        evidence.no_socket_idle_seconds >= STARTUP_IDLE_SECONDS * limit_factor
        or evidence.no_socket_seconds >= SILENT_SECONDS_MAX * limit_factor
    ):
        return Hang.NOT_STARTED
    return None


def _is_mostly_blocked(evidence: Evidence) -> bool:
    """A long computation includes many short sleeps, which must not add up to a hang."""
    return evidence.blocked_seconds > evidence.cpu_seconds / 2 and evidence.last.state is not RunState.RUNNABLE


def _is_responsive(last: Sample, sample: Sample, probe: Probe) -> bool:
    if sample.heartbeat is not None:
        return sample.heartbeat != last.heartbeat
    if sample.state is RunState.POLLING:
        return True
    if probe is Probe.STARTING or sample.state in (RunState.STOPPED, RunState.FROZEN):
        return False
    has_woken = sample.voluntary_switches != last.voluntary_switches
    return has_woken or (probe is Probe.ADOPTED and sample.state is RunState.RUNNABLE)


def _blocked_seconds(last: Sample, sample: Sample, off_cpu_seconds: float) -> float:
    """Return how much of an interval's time off the CPU is evidence of a hang."""
    if sample.state in (RunState.STOPPED, RunState.FROZEN):
        return off_cpu_seconds
    if sample.has_runnable_thread:
        return 0.0
    seconds = max(0.0, off_cpu_seconds - max(0.0, sample.run_queue_seconds - last.run_queue_seconds))
    if sample.state is RunState.UNINTERRUPTIBLE:
        if sample.disk_bytes != last.disk_bytes or sample.voluntary_switches != last.voluntary_switches:
            return 0.0
        # One fsync can take a minute on a saturated disk, and SIGKILL would not shorten it.
        return seconds / (12 if sample.io_pressure_percent >= _HIGH_PRESSURE_PERCENT else 2)
    # It may be waiting for a child process or another daemon that is starved of resources.
    is_loaded = max(sample.cpu_pressure_percent, sample.io_pressure_percent) >= _HIGH_PRESSURE_PERCENT
    return seconds / 2 if is_loaded else seconds
