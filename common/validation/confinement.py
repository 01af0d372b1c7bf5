"""Validate a container's isolation settings and cgroup tuning (pure).

The manager, the worker, the runtime and the CLI all use this. Messages are Docker's where Docker has one.
common/specs/privileges.py checks the node's policy for services, and the runtime checks what the kernel supports.
"""

import re
from collections.abc import Iterator
from typing import Final

import msgspec

from pyswarm.common.problems import negative_problems, problems_from
from pyswarm.common.specs.devices.device_text import are_permissions, is_cdi_name, parse_rule
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import (
    ALL_DEVICES,
    CDI,
    OF_CONTAINER,
    OF_THE_NODE,
    UNCONFINED,
    Confinement,
    DeviceRequest,
    Tuning,
)
from pyswarm.proto.model.resources import MEMORY_LIMIT_MIN_BYTES, Resources

CPUS_MAX: Final = 8192
"""No kernel supports more CPUs than this."""
_SET: Final = re.compile(r"([0-9]{1,4})(?:-([0-9]{1,4}))?")
_PARENT: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:@-]{0,254}")
_APPARMOR: Final = re.compile(r"[!-~]{1,255}")
_SECOND_US: Final = 1_000_000


def confinement_problems(confinement: Confinement) -> Iterator[Problem]:
    for device in confinement.devices:
        for path in (device.source, device.target or device.source):
            yield from _path_problems("device", path)
        if device.permissions and not are_permissions(device.permissions):
            yield Problem(f"invalid device mode: {device.permissions}", "Use a combination of r, w and m.")
    for rule in confinement.device_rules:
        yield from problems_from(parse_rule, rule)
    for request in confinement.device_requests:
        yield from _request_problems(request)
    if confinement.shm_size_bytes < 0:
        yield Problem("SHM size can not be less than 0", "Give a positive size, or omit it for 64 MiB.")
    for what, value, modes, may_join in (
        ("PID", confinement.pid_namespace, (), True),
        ("IPC", confinement.ipc_namespace, ("private", "shareable", "none"), True),
        ("UTS", confinement.uts_namespace, (), False),
        ("cgroup namespace", confinement.cgroup_namespace, ("private",), False),
    ):
        is_joined = may_join and value.startswith(OF_CONTAINER) and value != OF_CONTAINER
        if value not in ("", OF_THE_NODE, *modes) and not is_joined:
            choices = (OF_THE_NODE, *modes, *([f"{OF_CONTAINER}NAME"] if may_join else ()))
            yield Problem(f"invalid {what} mode: {value}", f"Use {', '.join(choices)}, or leave it out.")
    if confinement.seccomp not in ("", UNCONFINED):
        yield from _profile_problems(confinement.seccomp)
    if confinement.apparmor and not _APPARMOR.fullmatch(confinement.apparmor):
        yield Problem(f"invalid AppArmor profile {confinement.apparmor!r}", f"Use a loaded profile, or {UNCONFINED}.")
    for path in (*confinement.masked_paths, *confinement.read_only_paths):
        yield from _path_problems("masked or read-only path", path)


def tuning_problems(tuning: Tuning, limits: Resources) -> Iterator[Problem]:
    """Yield what is wrong with `tuning` for a container that has these `limits`."""
    yield from _cpu_problems(tuning, limits)
    reservation = tuning.memory_reservation_bytes
    if reservation and reservation < MEMORY_LIMIT_MIN_BYTES:
        yield Problem("Minimum memory reservation allowed is 6MB", "Give at least 6 MiB, or omit it.")
    if 0 < limits.memory_bytes < reservation:
        yield Problem(
            "Minimum memory limit can not be less than memory reservation limit, see usage", "Reserve less memory."
        )
    if tuning.swappiness and tuning.swappiness not in map(str, range(101)):
        yield Problem(f"invalid value: {tuning.swappiness}, valid memory swappiness range is 0-100", "Give 0 to 100.")
    for weight in (tuning.blkio_weight, *(device.weight for device in tuning.device_limits)):
        if weight and not 10 <= weight <= 1000:
            yield Problem("Range of blkio weight is from 10 to 1000", "Give 10 to 1000, or omit it.")
    for device in tuning.device_limits:
        yield from _path_problems("block device", device.path)
        rate = min(device.read_bytes, device.written_bytes, device.reads, device.writes)
        yield from negative_problems(f"the I/O rate of {device.path}", rate)
    parent = tuning.cgroup_parent
    if parent and not all(_PARENT.fullmatch(name) for name in parent.strip("/").split("/")):
        yield Problem(f"invalid cgroup parent {parent!r}", "Use letters, digits, `_`, `.` and `-`, with / between.")


def numbers_in(text: str) -> frozenset[int] | None:
    """Return the CPUs or memory nodes in `0-3,7`; None if the syntax is invalid."""
    numbers: set[int] = set()
    for part in dict.fromkeys(text.split(",", CPUS_MAX)):
        match = _SET.fullmatch(part)
        if match is None or not int(match[1]) <= int(match[2] or match[1]) < CPUS_MAX:
            return None
        numbers.update(range(int(match[1]), int(match[2] or match[1]) + 1))
    return frozenset(numbers)


def _cpu_problems(tuning: Tuning, limits: Resources) -> Iterator[Problem]:
    if tuning.cpu_shares < 0:
        yield Problem(
            f"invalid CPU shares ({tuning.cpu_shares}): value must be a positive integer", "The default is 1024."
        )
    for what, value in (("Period", tuning.cpu_period_us), ("Quota", tuning.cpu_quota_us)):
        if limits.nano_cpus and value > 0:
            yield Problem(f"Conflicting options: Nano CPUs and CPU {what} cannot both be set", "Give one of them.")
    if tuning.cpu_period_us and not 1000 <= tuning.cpu_period_us <= _SECOND_US:
        yield Problem(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)",
            "Give it in microseconds.",
        )
    if tuning.cpu_quota_us not in (0, -1) and tuning.cpu_quota_us < 1000:
        yield Problem(
            "CPU cfs quota can not be less than 1ms (i.e. 1000)", "Give it in microseconds, or -1 for no limit."
        )
    yield from negative_problems("CPU real-time period", tuning.cpu_realtime_period_us)
    yield from negative_problems("CPU real-time runtime", tuning.cpu_realtime_runtime_us)
    if 0 < tuning.cpu_realtime_period_us < tuning.cpu_realtime_runtime_us:
        yield Problem("cpu real-time runtime cannot be higher than cpu real-time period", "Give a shorter runtime.")
    for what, text in (("cpus", tuning.cpuset_cpus), ("mems", tuning.cpuset_mems)):
        if text and numbers_in(text) is None:
            yield Problem(f"Invalid value {text[:80]} for cpuset {what}", "Write numbers and ranges: 0-3,7.")


def _request_problems(request: DeviceRequest) -> Iterator[Problem]:
    if request.count and request.ids:
        yield Problem("cannot set both Count and DeviceIDs on device request", "Give either a count or device IDs.")
    if request.count < ALL_DEVICES:
        yield Problem(f"invalid device count {request.count}", "Request a positive number, or all.")
    for name in request.ids:
        if not name or not name.isprintable() or (request.driver == CDI and not is_cdi_name(name)):
            yield Problem(f"invalid device ID {name!r}", "Give its number or id; for CDI, VENDOR/CLASS=NAME.")


def _profile_problems(text: str) -> Iterator[Problem]:
    remedy = f"Give a profile in Docker's format, or {UNCONFINED}."
    try:
        profile = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, RecursionError, UnicodeError) as error:
        yield Problem(f"Decoding seccomp profile failed: {error}", remedy)
        return
    if "defaultAction" not in profile and "syscalls" in profile:
        yield Problem("the seccomp profile has no defaultAction", remedy)


def _path_problems(what: str, path: str) -> Iterator[Problem]:
    if not path.startswith("/") or "\0" in path or ".." in path.split("/") or not path.strip("/"):
        yield Problem(f"{what} {path!r} is not an absolute path below /", "Use an absolute path without `..`.")
