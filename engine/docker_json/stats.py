"""Container resource usage in Docker's stats JSON. Clients compute rates from a sample and the previous one."""

from typing import Any

from pyswarm.common.docker_api.times import rfc3339
from pyswarm.proto.v1 import runtime_pb2 as pb

Json = dict[str, Any]

_UNTRACKED_BLKIO = ("io_queue", "io_service_time", "io_wait_time", "io_merged", "io_time", "sectors")


def stats_json(current: pb.ContainerStats, previous: pb.ContainerStats, *, shown_id: str, name: str) -> Json:
    """Return the stats JSON. `current` is empty for a stopped container, and `previous` for the first sample."""
    details = current.details
    networks = {nic.name: _interface(nic) for nic in details.interfaces}
    return {
        "read": rfc3339(current.read_at),
        "preread": rfc3339(previous.read_at),
        "pids_stats": _without_zeros(current=current.pids, limit=current.pids_limit),
        "blkio_stats": {
            "io_service_bytes_recursive": _devices(details, "read_bytes", "written_bytes"),
            "io_serviced_recursive": _devices(details, "reads", "writes"),
            **{f"{kind}_recursive": None for kind in _UNTRACKED_BLKIO},
        },
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": _cpu(current),
        "precpu_stats": _cpu(previous),
        "memory_stats": _memory(current),
        "name": f"/{name}",
        "id": shown_id,
        "os_type": "linux",
        **({"networks": networks} if networks else {}),
    }


def _cpu(sample: pb.ContainerStats) -> Json:
    details = sample.details
    return {
        "cpu_usage": {
            "total_usage": sample.cpu_ns,
            **_without_zeros(percpu_usage=list(details.cpu_ns_by_cpu)),
            "usage_in_kernelmode": sample.cpu_system_ns,
            "usage_in_usermode": sample.cpu_user_ns,
        },
        **_without_zeros(system_cpu_usage=details.machine_cpu_ns, online_cpus=details.online_cpus),
        "throttling_data": {
            "periods": details.periods,
            "throttled_periods": sample.throttled_periods,
            "throttled_time": sample.throttled_ns,
        },
    }


def _memory(sample: pb.ContainerStats) -> Json:
    counts = dict(sorted(sample.details.memory.items()))
    # Clients subtract this from `usage` themselves, but the runtime has already done so.
    unused_cache = counts.get("total_inactive_file", counts.get("inactive_file", 0))
    return _without_zeros(
        usage=sample.memory_bytes + unused_cache,
        max_usage=sample.details.memory_peak_bytes,
        stats=counts,
        failcnt=sample.details.memory_failures,
        limit=sample.memory_limit_bytes,
    )


def _devices(details: pb.StatsDetails, read: str, written: str) -> list[Json]:
    return [
        {"major": device.major, "minor": device.minor, "op": op, "value": getattr(device, field)}
        for device in details.devices
        for op, field in (("read", read), ("write", written))
    ]


def _interface(counts: pb.InterfaceCounts) -> Json:
    return {
        f"{docker_prefix}_{counter}": getattr(counts, f"{prefix}_{counter}")
        for docker_prefix, prefix in (("rx", "received"), ("tx", "sent"))
        for counter in ("bytes", "packets", "errors", "dropped")
    }


def _without_zeros(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if value}
