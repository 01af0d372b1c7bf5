"""The fields of `HostConfig` that are the same in create requests, in inspect, and in requests to a Docker Engine."""

from collections.abc import Callable
from typing import Any, Final

from pyswarm.common.docker_api.field_tables import FieldTable, to_json
from pyswarm.proto.model.confinement import Confinement, Tuning

RATES: Final = {
    "BlkioDeviceReadBps": "read_bytes",
    "BlkioDeviceWriteBps": "written_bytes",
    "BlkioDeviceReadIOps": "reads",
    "BlkioDeviceWriteIOps": "writes",
}


def _device_limits(key: str, field: str) -> Callable[[Tuning], object]:
    table = {"Path": "path", key: field}
    return lambda tuning: [to_json(item, table) for item in tuning.device_limits if getattr(item, field)] or None


TUNING: Final[FieldTable] = {
    "CpuShares": "cpu_shares",
    "CpuQuota": "cpu_quota_us",
    "CpuPeriod": "cpu_period_us",
    "CpuRealtimeRuntime": "cpu_realtime_runtime_us",
    "CpuRealtimePeriod": "cpu_realtime_period_us",
    "MemoryReservation": "memory_reservation_bytes",
    "BlkioWeight": "blkio_weight",
    "CpusetCpus": "cpuset_cpus",
    "CpusetMems": "cpuset_mems",
    "CgroupParent": "cgroup_parent",
    "MemorySwappiness": lambda tuning: int(tuning.swappiness) if tuning.swappiness else None,
    "OomKillDisable": "oom_kill_disable",
    "BlkioWeightDevice": _device_limits("Weight", "weight"),
    **{key: _device_limits("Rate", field) for key, field in RATES.items()},
}
DEVICE: Final[FieldTable] = {
    "PathOnHost": "source",
    "PathInContainer": lambda device: device.target or device.source,
    "CgroupPermissions": lambda device: device.permissions or "rwm",
}
DEVICE_REQUEST: Final[FieldTable] = {
    "Driver": "driver",
    "Count": "count",
    "DeviceIDs": "ids",
    "Capabilities": lambda request: [list(request.capabilities)] if request.capabilities else None,
    "Options": "options",
}
CONFINEMENT: Final[FieldTable] = {
    "Privileged": "privileged",
    "CgroupnsMode": "cgroup_namespace",
    "IpcMode": "ipc_namespace",
    "PidMode": "pid_namespace",
    "UTSMode": "uts_namespace",
    "ShmSize": "shm_size_bytes",
    "Devices": lambda confinement: [to_json(device, DEVICE) for device in confinement.devices] or None,
    "DeviceCgroupRules": "device_rules",
    "DeviceRequests": lambda confinement: [to_json(r, DEVICE_REQUEST) for r in confinement.device_requests] or None,
}


def confinement_json(confinement: Confinement) -> dict[str, Any]:
    """Return the fields of CONFINEMENT. Private namespaces are named, since an Engine may have other defaults."""
    modes = {"CgroupnsMode": confinement.cgroup_namespace, "IpcMode": confinement.ipc_namespace}
    return to_json(confinement, CONFINEMENT) | {key: mode or "private" for key, mode in modes.items()}
