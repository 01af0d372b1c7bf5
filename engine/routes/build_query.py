"""Parse the query of `POST /build`: JSON values, resource limits for RUN steps, and ignored parameters."""

from typing import Any, Final

import msgspec

from pyswarm.common.docker_api.container_body.limits import limits_of, tuning_of
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.engine.http.request import Request
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import Tuning
from pyswarm.proto.v1 import types_pb2

_DEFAULT_CPU_PERIOD_US: Final = 100_000
_NANO_CPUS_MAX: Final = 10**15


class Ulimit(msgspec.Struct, rename="pascal"):
    name: str
    soft: int
    hard: int


def typed_query(request: Request, key: str, kind: Any) -> Any:
    try:
        return msgspec.convert(request.query_json(key), kind | None) or {}
    except msgspec.ValidationError as error:
        raise InvalidArgument(f"invalid value for {key}: {error}", remedy="See the Docker API reference.") from error


def step_limits(request: Request) -> tuple[types_pb2.Resources, types_pb2.Tuning | None]:
    """Return the resource limits for the classic builder's RUN steps. They are parsed like a container's limits."""
    host = JsonObject(
        {
            "Memory": request.integer("memory"),
            "MemorySwap": request.integer("memswap"),
            "CpuShares": request.integer("cpushares"),
            "CpusetCpus": request.text("cpusetcpus"),
            "CpusetMems": request.text("cpusetmems"),
        }
    )
    memory, tuning = limits_of(host), tuning_of(host)
    quota, period = request.integer("cpuquota") or 0, request.integer("cpuperiod") or _DEFAULT_CPU_PERIOD_US
    limits = types_pb2.Resources(
        memory_bytes=memory.memory_bytes,
        swap_bytes=memory.swap_bytes,
        nano_cpus=min(max(0, quota * 10**9 // period), _NANO_CPUS_MAX),
    )
    return limits, None if tuning == Tuning() else to_message(tuning, types_pb2.Tuning)


def ignored_parameters(request: Request) -> list[str]:
    """Return a warning for each parameter that dockerd's classic builder supports and ours ignores."""
    warnings = []
    if typed_query(request, "cachefrom", list[str]):
        warnings.append("cachefrom is ignored: only the node's own build cache is used")
    if not request.flag("rm", True) and not request.flag("forcerm"):
        warnings.append("rm=false is ignored: intermediate containers are always removed")
    return warnings
