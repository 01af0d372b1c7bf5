"""A valid service spec for each setting that needs an admin. tests/manager/api/access checks that none is missing."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from pyswarm.proto.model.confinement import CDI, Confinement, Device, DeviceRequest, Tuning
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.spec import (
    EndpointSpec,
    Hook,
    LogDriver,
    Mount,
    Placement,
    PortConfig,
    ServiceSpec,
    Ulimit,
    VolumeSpec,
)
from pyswarm.proto.model.states import MountType, PublishMode

Edit = Callable[[ServiceSpec], ServiceSpec]


def template(**fields: Any) -> Edit:
    return lambda spec: replace(spec, task_template=replace(spec.task_template, **fields))


def container(**fields: Any) -> Edit:
    return lambda spec: template(container_spec=replace(spec.task_template.container_spec, **fields))(spec)


def on_windows(edit: Edit) -> Edit:
    return lambda spec: template(placement=Placement(constraints=("node.platform.os==windows",)))(edit(spec))


def volume(source: str = "shop_data", **fields: Any) -> Edit:
    return container(mounts=(Mount(MountType.VOLUME, source, "/data", **fields),))


def port(number: int, protocol: str = "tcp", mode: PublishMode = PublishMode.INGRESS) -> Edit:
    return lambda spec: replace(spec, endpoint_spec=EndpointSpec(ports=(PortConfig("", protocol, 80, number, mode),)))


def _bind(**fields: Any) -> Edit:
    return container(mounts=(Mount(MountType.BIND, "/srv/db", "/data", **fields),))


def _confinement(**fields: Any) -> Edit:
    return container(confinement=Confinement(**fields))


def _tuning(**fields: Any) -> Edit:
    return container(tuning=Tuning(**fields))


def _log(driver: str, options: Mapping[str, str]) -> Edit:
    return template(log_driver=LogDriver(driver, options))


def _tmpfs(option: str) -> Edit:
    return container(mounts=(Mount(MountType.TMPFS, "", "/tmp", tmpfs_options=(option,)),))


ELEVATED: Mapping[str, Edit] = {
    "ServiceSpec.labels": lambda spec: replace(spec, labels={**spec.labels, "pyswarm.task": "x"}),
    "ContainerSpec.labels": container(labels={"pyswarm.build": ""}),
    "ContainerSpec.capability_add": container(capability_add=("CAP_SYS_ADMIN",)),
    "ContainerSpec.capability_add/lower-case": container(capability_add=("CHOWN", "sys_module")),
    "ContainerSpec.capability_add/all": container(capability_add=("ALL",)),
    "ContainerSpec.credential_spec": on_windows(container(credential_spec="file:web.json")),
    "ContainerSpec.oom_score_adj": container(oom_score_adj=-1),
    "Mount.type": _bind(),
    "Mount.type/read-only": _bind(read_only=True),
    "Mount.rslave": volume(rslave=True),
    "Mount.propagation": _bind(propagation="rshared"),
    "Mount.non_recursive": _bind(non_recursive=True),
    "Mount.read_only_non_recursive": volume(read_only=True, read_only_non_recursive=True),
    "Mount.create_source": _bind(create_source=True),
    "Mount.tmpfs_options": _tmpfs("dev"),
    "Mount.tmpfs_options/shared": _tmpfs("rshared"),
    "VolumeSpec.driver": volume(volume=VolumeSpec("local-persist")),
    "VolumeSpec.options": volume(volume=VolumeSpec("local", {"type": "none", "o": "bind", "device": "/"})),
    "VolumeSpec.options/disk": volume(volume=VolumeSpec(options={"type": "ext4", "device": "/dev/sda1"})),
    "VolumeSpec.labels": volume(volume=VolumeSpec(labels={"pyswarm.task": "x"})),
    "Ulimit.name": container(ulimits=(Ulimit("rtprio", 99, 99),)),
    "Ulimit.name/nice": container(ulimits=(Ulimit("nice", 0, -1),)),
    "Hook.privileged": container(post_start=(Hook(("true",), privileged=True),)),
    "Confinement.privileged": _confinement(privileged=True),
    "Confinement.device_rules": _confinement(device_rules=("b 8:* rmw",)),
    "Confinement.pid_namespace": _confinement(pid_namespace="host"),
    "Confinement.ipc_namespace": _confinement(ipc_namespace="host"),
    "Confinement.uts_namespace": _confinement(uts_namespace="host"),
    "Confinement.cgroup_namespace": _confinement(cgroup_namespace="host"),
    "Confinement.seccomp": _confinement(seccomp="unconfined"),
    "Confinement.seccomp/profile": _confinement(seccomp='{"defaultAction": "SCMP_ACT_ALLOW"}'),
    "Confinement.apparmor": _confinement(apparmor="unconfined"),
    "Confinement.own_paths": _confinement(own_paths=True),
    "Confinement.masked_paths": _confinement(masked_paths=("/proc/acpi",)),
    "Confinement.read_only_paths": _confinement(read_only_paths=("/proc/bus",)),
    "Device.source": _confinement(devices=(Device("/dev/sda"),)),
    "DeviceRequest.ids": _confinement(device_requests=(DeviceRequest(CDI, ids=("example.com/disk=all",)),)),
    "DeviceRequest.options": _confinement(device_requests=(DeviceRequest("nvidia", -1, options={"a": "b"}),)),
    "Tuning.cpu_realtime_runtime_us": _tuning(cpu_realtime_runtime_us=1000),
    "Tuning.cpu_realtime_period_us": _tuning(cpu_realtime_period_us=1000),
    "Tuning.oom_kill_disable": _tuning(oom_kill_disable=True),
    "Tuning.cgroup_parent": _tuning(cgroup_parent="system.slice"),
    "LogDriver.options": _log("syslog", {"syslog-address": "unix:///run/example.sock"}),
    "LogDriver.options/default-driver": _log("", {"fluentd-address": "logs.example:24224"}),
    "LogDriver.options/gelf": _log("gelf", {"gelf-address": "udp://logs.example:12201"}),
    "LogDriver.options/splunk": _log("splunk", {"splunk-url": "https://logs.example:8088"}),
    "LogDriver.options/file": _log("splunk", {"splunk-capath": "/etc/example.pem"}),
    "NetworkReference.network_name": template(networks=(NetworkReference(network_name="host"),)),
    "NetworkReference.network_id": template(networks=(NetworkReference(network_id="host"),)),
    "PortConfig.published_port": port(22),
    "PortConfig.published_port/host-mode": port(2377, mode=PublishMode.HOST),
    "PortConfig.published_port/udp": port(4790, "udp"),
}
"""By `Record.field`, with `/variant` where one field has several cases."""

INVALID_AND_ELEVATED: Mapping[str, Edit] = {
    "ContainerSpec.sysctls": container(sysctls={"kernel.core_pattern": "core"}),
    "LogDriver.name": _log("plugin", {}),
}
"""Validation refuses these for everybody today. They would need an admin if it ever accepted them."""
