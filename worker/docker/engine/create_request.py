"""Translate a `ContainerConfig` into the body of `POST /containers/create`, for Linux or Windows (pure).

On Linux a container gets the defaults of pyswarm's own runtime. `fields.py` lists what is translated.
"""

import hashlib
import math
from collections.abc import Sequence
from typing import Any, Final

from pyswarm.common.docker_api.container_body.limits import memory_and_swap
from pyswarm.common.docker_api.field_tables import to_json
from pyswarm.common.docker_api.host_config_fields import TUNING, confinement_json
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.specs.log_settings import JSON_FILE, LogSettings
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.confinement import Confinement, Tuning
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.resources import PIDS_MAX, Resources
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.docker.engine.fields import check_supported
from pyswarm.worker.docker.engine.info import EngineInfo
from pyswarm.worker.docker.engine.inspection import DIGEST_LABEL, ID_LABEL, NODE_LABEL
from pyswarm.worker.docker.engine.mounts import mounts_json

Json = dict[str, Any]

PortBinding = tuple[str, int, int]
"""The protocol, the node's port and the container's port."""

DEFAULT_PIDS: Final = 4096
"""The process limit of pyswarm's own runtime."""

_DISCARDABLE: Final = """CpuShares CpuQuota CpuPeriod CpuRealtimeRuntime CpuRealtimePeriod MemoryReservation BlkioWeight
BlkioDeviceReadBps BlkioDeviceWriteBps BlkioDeviceReadIOps BlkioDeviceWriteIOps Memory CpusetCpus CpusetMems
MemorySwappiness OomKillDisable BlkioWeightDevice""".split()  # noqa: SIM905
"""Settings that an Engine drops, with only a warning, if its kernel lacks the cgroup controller."""


def create_request(
    container_id: str, config: pb.ContainerConfig, *, engine: EngineInfo, node_id: str, ports: Sequence[PortBinding]
) -> Json:
    """Raises FailedPrecondition for a setting that this Engine would refuse or ignore."""
    check_supported(config, engine)
    bindings: Json = {}
    # On the host network a container listens on the node's ports itself.
    for protocol, node_port, port in () if config.network_namespace == HOST else ports:
        bindings.setdefault(f"{port}/{protocol}", []).append({"HostIp": "", "HostPort": str(node_port)})
    host_config = {
        "RestartPolicy": {"Name": "no"},
        "NetworkMode": config.network_namespace or "default",
        "PortBindings": bindings,
        "Dns": list(config.dns_servers),
        "DnsSearch": list(config.dns_search),
        "LogConfig": _log_config(config.log_driver, engine),
        "Memory": config.limits.memory_bytes,
        # The Engine rejects a limit above the machine's CPU count, so the limit is capped at that count.
        "NanoCpus": min(config.limits.nano_cpus, engine.cpus * 10**9 or config.limits.nano_cpus),
        **mounts_json(config.mounts, is_windows=engine.is_windows),
        **(_windows_host_config(config) if engine.is_windows else _linux_host_config(config)),
    }
    body = {
        "Image": config.image,
        "Entrypoint": list(config.entrypoint),
        "Cmd": list(config.args),
        "Env": list(config.env),
        "WorkingDir": config.dir,
        "User": config.user,
        # The Engine refuses a hostname for a container that shares the machine's.
        "Hostname": "" if config.confinement.uts_namespace == HOST else config.hostname,
        "Domainname": config.domainname,
        "MacAddress": "" if engine.is_windows or config.network_namespace else hardware_address_of(container_id),
        "Labels": {**config.labels, NODE_LABEL: node_id, ID_LABEL: container_id, DIGEST_LABEL: config_digest(config)},
        "Tty": config.tty,
        "OpenStdin": config.open_stdin,
        "StopSignal": config.stop_signal,
        "StopTimeout": math.ceil(config.stop_grace_period_seconds),
        # The agent runs the image's check itself.
        "Healthcheck": {"Test": ["NONE"]},
        "ExposedPorts": {port: {} for port in bindings},
        "HostConfig": _without_empty(host_config) | _swappiness(config.tuning),
    }
    return _without_empty(body)


def hardware_address_of(container_id: str) -> str:
    """Return a locally administered address for the Engine's default network. The metadata guard matches it."""
    return (b"\x0a" + hashlib.sha256(container_id.encode()).digest()[:5]).hex(":")


def config_digest(config: pb.ContainerConfig) -> str:
    """Return the value of DIGEST_LABEL, which distinguishes a repeated create from a different one."""
    return hashlib.sha256(config.SerializeToString(deterministic=True)).hexdigest()[:32]


def discarded_settings(config: pb.ContainerConfig, request: Json, inspection: JsonObject) -> list[str]:
    """Return the limits that the service asked for and the created container lacks. Our defaults do not count."""
    sent, applied = request["HostConfig"], inspection.inner("HostConfig")
    names = [*_DISCARDABLE, *(["PidsLimit"] if 0 < config.limits.pids < PIDS_MAX else [])]
    discarded = [
        name for name in names if name in sent and applied.value(name) != sent[name] and not applied.value(name)
    ]
    if config.limits.swap_bytes > 0 and applied.integer("MemorySwap") != sent.get("MemorySwap", 0):
        discarded.append("MemorySwap")
    return discarded


def _log_config(driver: types_pb2.LogDriver, engine: EngineInfo) -> Json:
    """Without a driver, the Engine's default applies. Unlike in Docker, json-file has a size limit by default."""
    name, options = driver.name or engine.log_driver or JSON_FILE, dict(driver.options)
    if name == JSON_FILE and options.get("max-size") == "-1":
        # The Engine has no value for "unlimited", and rejects rotation options without a size.
        options = {key: text for key, text in options.items() if key not in ("max-size", "max-file", "compress")}
    elif name == JSON_FILE:
        options = {"max-size": str(LogSettings.max_file_bytes), "max-file": str(LogSettings.max_files), **options}
    return {"Type": name, "Config": options}


def _windows_host_config(config: pb.ContainerConfig) -> Json:
    scheme, _, name = config.credential_spec.partition(":")
    return {
        "Isolation": config.isolation,
        "SecurityOpt": [f"credentialspec={scheme}://{name}"] if config.credential_spec else [],
    }


def _linux_host_config(config: pb.ContainerConfig) -> Json:
    limits = from_message(config.limits, Resources)
    dropped = {_capability(name) for name in config.capability_drop} - {"ALL"}
    return {
        # The Engine grants a capability that is both added and dropped; pyswarm drops it.
        "CapAdd": [name for name in config.capability_add if _capability(name) not in dropped],
        "CapDrop": list(config.capability_drop),
        "ReadonlyRootfs": config.read_only,
        "Init": config.init,
        "ExtraHosts": list(config.extra_hosts),
        "DnsOptions": list(config.dns_options),
        "Sysctls": dict(config.sysctls),
        "Ulimits": [{"Name": ulimit.name, "Soft": ulimit.soft, "Hard": ulimit.hard} for ulimit in config.ulimits],
        "GroupAdd": list(config.groups),
        "OomScoreAdj": config.oom_score_adj,
        "PidsLimit": -1 if limits.pids >= PIDS_MAX else limits.pids or DEFAULT_PIDS,
        "MemorySwap": memory_and_swap(limits),
        **_confinement(from_message(config.confinement, Confinement), new_privileges=config.new_privileges),
        **to_json(from_message(config.tuning, Tuning), TUNING),
    }


def _capability(name: str) -> str:
    return name.upper().removeprefix("CAP_")


def _confinement(confinement: Confinement, *, new_privileges: bool) -> Json:
    profiles = {"seccomp": confinement.seccomp, "apparmor": confinement.apparmor}
    paths = {"MaskedPaths": confinement.masked_paths, "ReadonlyPaths": confinement.read_only_paths}
    return {
        **confinement_json(confinement),
        "SecurityOpt": [
            "no-new-privileges=false" if new_privileges else "no-new-privileges",
            *(f"{kind}={profile}" for kind, profile in profiles.items() if profile),
        ],
        # Tuples, so that empty ones are sent: they mean "none", whereas absent ones mean the default paths.
        **(paths if confinement.own_paths else {}),
    }


def _swappiness(tuning: types_pb2.Tuning) -> Json:
    """Swappiness is the only numeric setting for which 0 does not mean unset."""
    return {"MemorySwappiness": int(tuning.swappiness)} if tuning.swappiness else {}


def _without_empty(fields: Json) -> Json:
    return {name: value for name, value in fields.items() if value or isinstance(value, tuple)}
