"""Parse, format and validate a service's autoscaling settings, for flags and stack files alike (pure).

manager/features/autoscaling/decision.py decides on the count.
"""

import math
import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.values.units import (
    format_bytes,
    format_duration,
    format_nano_cpus,
    parse_bytes,
    parse_duration,
    parse_nano_cpus,
    whole_number,
)
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Problem
from pyswarm.proto.model.resources import ResourceRequirements, Resources
from pyswarm.proto.model.spec import Autoscale, ReplicatedMode, ServiceMode, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import CompanionKind

KEYS: Final = ("min", "max", "cpu", "memory", "cpu_pressure", "scale_down_after")

TOLERANCE: Final = 0.1
"""Usage within this fraction of the target changes nothing."""

SCALE_DOWN_AFTER_SECONDS_MAX: Final = 24 * 3600.0
_NANO_CPUS_MIN: Final = 1_000_000
_MEMORY_BYTES_MIN: Final = 1024**2
_PERCENT_MAX: Final = 10_000
_EXAMPLE: Final = "min=2,max=20,cpu=70%"
_NUMBER: Final = re.compile(r"[0-9]{1,9}\.[0-9]{1,9}|[0-9]{1,9}")


def parse_autoscale(text: str, base: Autoscale | None = None) -> Autoscale:
    """Return `base` with the settings in `min=2,max=20,cpu=70%` changed. Raises InvalidArgument."""
    autoscale, keys = base or Autoscale(), set()
    for part in text.split(","):
        name, equals, value = part.partition("=")
        key = name.strip().replace("-", "_")
        if not equals:
            raise InvalidArgument(f'the autoscale setting "{part}" is not KEY=VALUE', remedy=f"Write {_EXAMPLE}.")
        if key in keys:
            raise InvalidArgument(f"the autoscale setting {key} is given twice", remedy="Give it once.")
        keys.add(key)
        try:
            autoscale = with_setting(autoscale, key, value)
        except InvalidArgument as error:
            raise InvalidArgument(f"autoscale {key}: {error.message}", remedy=error.remedy) from error
    return autoscale


def with_setting(autoscale: Autoscale, key: str, text: str) -> Autoscale:
    """Return `autoscale` with one of `KEYS` set. A target of 0 removes it. Raises InvalidArgument."""
    text = text.strip()
    match key:
        case "min":
            return replace(autoscale, min_replicas=_count(text))
        case "max":
            return replace(autoscale, max_replicas=_count(text))
        case "cpu" if text.endswith("%"):
            return replace(autoscale, nano_cpus=0, cpu_percent=_percent(text))
        case "cpu":
            return replace(autoscale, nano_cpus=parse_nano_cpus(text), cpu_percent=0.0)
        case "memory" if text.endswith("%"):
            return replace(autoscale, memory_bytes=0, memory_percent=_percent(text))
        case "memory":
            return replace(autoscale, memory_bytes=parse_bytes(text), memory_percent=0.0)
        case "cpu_pressure":
            return replace(autoscale, cpu_pressure_percent=0.0 if text == "0" else _percent(text))
        case "scale_down_after":
            return replace(autoscale, scale_down_after_seconds=parse_duration(text))
    raise InvalidArgument("there is no such setting", remedy=f"Use {', '.join(KEYS)}.")


def _count(text: str) -> int:
    count = whole_number(text, maximum=2**63 - 1)
    if count is None:
        raise InvalidArgument(f'"{text}" is not a number of replicas', remedy="Write a whole number: 2.")
    return count


def _percent(text: str) -> float:
    if not text.endswith("%") or not _NUMBER.fullmatch(text[:-1]):
        raise InvalidArgument(f'"{text}" is not a percentage', remedy="Write a number and a percent sign: 70%.")
    return float(text[:-1])


def format_autoscale(autoscale: Autoscale) -> str:
    """Format the settings as a value for `--autoscale`."""
    settings = {
        "min": str(autoscale.min_replicas),
        "max": str(autoscale.max_replicas),
        "cpu": format_nano_cpus(autoscale.nano_cpus) if autoscale.nano_cpus else _percent_text(autoscale.cpu_percent),
        "memory": format_bytes(autoscale.memory_bytes)
        if autoscale.memory_bytes
        else _percent_text(autoscale.memory_percent),
        "cpu_pressure": _percent_text(autoscale.cpu_pressure_percent),
        "scale_down_after": format_duration(autoscale.scale_down_after_seconds),
    }
    return ",".join(f"{key}={text}" for key, text in settings.items() if text)


def _percent_text(percent: float) -> str:
    return f"{percent:g}%" if percent else ""


def replica_resources(task: TaskSpec) -> ResourceRequirements:
    """Return the base for percentage targets: the summed resources of the main container and its sidecars.

    A container without a reservation counts with its limit. The task has a limit only if each container has one.
    """
    sidecars = [r.resources for r in task.companions if r.kind is CompanionKind.SIDECAR]
    if not sidecars:
        return task.resources
    running = [task.resources, *sidecars]
    cpu_limits, memory_limits = zip(*((r.limits.nano_cpus, r.limits.memory_bytes) for r in running), strict=True)
    return ResourceRequirements(
        limits=Resources(sum(cpu_limits) * all(cpu_limits), sum(memory_limits) * all(memory_limits)),
        reservations=Resources(
            sum(r.reservations.nano_cpus or r.limits.nano_cpus for r in running),
            sum(r.reservations.memory_bytes or r.limits.memory_bytes for r in running),
        ),
    )


def target_nano_cpus(autoscale: Autoscale, resources: ResourceRequirements) -> float:
    """Return the CPU target per replica; 0 if there is none."""
    base = resources.reservations.nano_cpus or resources.limits.nano_cpus
    return autoscale.nano_cpus or base * autoscale.cpu_percent / 100


def target_memory_bytes(autoscale: Autoscale, resources: ResourceRequirements) -> float:
    """Return the memory target per replica; 0 if there is none."""
    base = resources.reservations.memory_bytes or resources.limits.memory_bytes
    return autoscale.memory_bytes or base * autoscale.memory_percent / 100


def manual_scaling_error(spec: ServiceSpec) -> FailedPrecondition:
    """Return the error for a request to set the replica count of an autoscaled service."""
    return FailedPrecondition(
        f"service {spec.name} is autoscaled, so its number of replicas cannot be set",
        remedy=f"Change its bounds with `pyswarm service update --autoscale min=N,max=N {spec.name}`, or turn "
        f"autoscaling off with `pyswarm service update --no-autoscale --replicas N {spec.name}`.",
    )


def autoscale_problems(spec: ServiceSpec, *, replicas_max: int) -> Iterator[Problem]:
    autoscale = spec.autoscale
    if autoscale is None:
        return
    if spec.mode.replicated is None:
        yield Problem(f"a {spec.mode.name} service cannot be autoscaled", "Use mode replicated, or remove autoscale.")
    yield from _bound_problems(autoscale, replicas_max)
    yield from _target_problems(autoscale, replica_resources(spec.task_template))
    if not 0 <= autoscale.scale_down_after_seconds <= SCALE_DOWN_AFTER_SECONDS_MAX:
        yield Problem(
            f"autoscale scale_down_after is {autoscale.scale_down_after_seconds:g} seconds", "Give 0s to 24h."
        )


def _bound_problems(autoscale: Autoscale, replicas_max: int) -> Iterator[Problem]:
    minimum, maximum = autoscale.min_replicas, autoscale.max_replicas
    if minimum < 1:
        yield Problem(
            f"autoscale min is {minimum}", "Give at least 1: a service without tasks has no usage to scale by."
        )
    if not maximum:
        yield Problem("autoscale has no max", f"Give the maximum number of replicas, as in {_EXAMPLE}.")
    elif maximum < minimum:
        yield Problem(f"autoscale max {maximum} is less than min {minimum}", "Raise max, or lower min.")
    elif maximum > replicas_max:
        yield Problem(f"autoscale max {maximum} is too large", f"Use at most {replicas_max} replicas.")


def _target_problems(autoscale: Autoscale, resources: ResourceRequirements) -> Iterator[Problem]:
    cpu, memory = (autoscale.nano_cpus, autoscale.cpu_percent), (autoscale.memory_bytes, autoscale.memory_percent)
    if not any((*cpu, *memory, autoscale.cpu_pressure_percent)):
        yield Problem("autoscale has no target", f"Give cpu, memory or cpu_pressure, as in {_EXAMPLE}.")
    if not 0 <= autoscale.cpu_pressure_percent < 100:
        yield Problem(f"autoscale cpu_pressure is {autoscale.cpu_pressure_percent:g}%", "Give less than 100%.")
    limits = resources.limits
    for key, (absolute, percent), target, minimum, limit, example in (
        ("cpu", cpu, target_nano_cpus(autoscale, resources), _NANO_CPUS_MIN, limits.nano_cpus, "0.5"),
        ("memory", memory, target_memory_bytes(autoscale, resources), _MEMORY_BYTES_MIN, limits.memory_bytes, "512M"),
    ):
        if absolute and percent:
            yield Problem(f"autoscale {key} is both absolute and a percentage", "Give one of them.")
        elif not math.isfinite(percent) or not 0 <= percent <= _PERCENT_MAX:
            yield Problem(f"autoscale {key} is {percent:g}%", f"Give a percentage up to {_PERCENT_MAX}%: 70%.")
        elif percent and not target:
            yield Problem(
                f"autoscale {key} is {percent:g}%, but the service has neither a {key} reservation nor a limit",
                f"Set one (deploy.resources, or --reserve-{key}), or give an absolute target such as {example}.",
            )
        elif target and target < minimum:
            yield Problem(f"the autoscale {key} target is too small", f"Give a percentage, or an amount: {example}.")
        elif limit and target * (1 + TOLERANCE) >= limit:
            yield Problem(
                f"the autoscale {key} target is {target / limit:.0%} of the limit, so usage can never exceed it by the "
                f"{TOLERANCE:.0%} that adds a replica",
                "Give a target of at most 90% of the limit, or raise the limit.",
            )


def scaled(spec: ServiceSpec, replicas: int) -> ServiceSpec:
    """Set the replica count. Raises InvalidArgument unless it is replicated, and FailedPrecondition if autoscaled."""
    if spec.mode.replicated is None:
        raise InvalidArgument(
            f"{spec.name}: scale can only be used with replicated mode",
            remedy="Use constraints to limit a global service. To run a job again, update it.",
        )
    if spec.autoscale is not None:
        raise manual_scaling_error(spec)
    return replace(spec, mode=ServiceMode(replicated=ReplicatedMode(replicas=replicas)))
