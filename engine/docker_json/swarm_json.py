"""The cluster as Docker's `Swarm` JSON, and parsers for cluster and node specs."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.meta_json import Json, meta_json
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.field_tables import from_json
from pyswarm.common.docker_api.times import nanoseconds
from pyswarm.common.validation.specs import validate_cluster_spec
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import DEFAULT_ADDRESS_POOLS, DEFAULT_DATA_PATH_PORT, DEFAULT_SUBNET_SIZE
from pyswarm.proto.model.objects import Cluster
from pyswarm.proto.model.spec import ClusterSpec, NodeSpec
from pyswarm.proto.model.states import Availability, keywords

_NAME: Final = "default"
_RAFT: Final = {
    "SnapshotInterval": 10_000,
    "KeepOldSnapshots": 0,
    "LogEntriesForSlowFollowers": 500,
    "ElectionTick": 10,
    "HeartbeatTick": 1,
}
"""Docker's default Raft settings, for display only. pyswarm takes snapshots by size, and its timing is in config.toml.
"""

FORCE_ROTATE: Final = "CAConfig.ForceRotate"
EXTERNAL_CA_PATHS: Final = ("CAConfig.ExternalCAs", "CAConfig.ExternalCA")
_LOG_DRIVER: Final = "TaskDefaults.LogDriver"
_ON_NODE_LOG_DRIVERS: Final = ("", "json-file", "local")
"""The default log drivers that can safely be ignored, because tasks log to size-limited files on their node anyway.

Users choose other drivers to keep logs off the node's disk or to preserve them, so those are rejected.
"""
_LOG_DRIVER_REMEDY: Final = "Set the log driver on each service, or `log-driver` in each node's config.toml."
_CA_REMEDY: Final = "Change the CA with `docker swarm ca --rotate`."
_RAFT_REMEDY: Final = "Managers take snapshots by size, and their timing is set in config.toml."
_CLI_SUBNET_SIZE: Final = 24
"""Docker's CLI sends this default even if the user specified no address pool."""


def cluster_json(cluster: Cluster, tls_info: Json) -> Json:
    """Return the cluster as shown in `/info`: without join tokens."""
    spec, root_ca = cluster.spec, cluster.root_ca
    spec_json: Json = {
        "Name": _NAME,
        "Labels": dict(spec.labels),
        "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history_retention_limit},
        "Raft": dict(_RAFT),
        "Dispatcher": {"HeartbeatPeriod": nanoseconds(spec.heartbeat_period_seconds)},
        "CAConfig": {"NodeCertExpiry": nanoseconds(spec.node_cert_expiry_seconds)},
        "TaskDefaults": {},
        "EncryptionConfig": {"AutoLockManagers": spec.autolock},
    }
    for path, text in spec.without_effect.items():
        part, _, name = path.partition(".")
        spec_json.setdefault(part, {})[name] = msgspec.json.decode(text)
    if root_ca.external_cas:
        # To Docker, `CACert` is the root that the server signs for.
        spec_json["CAConfig"]["ExternalCAs"] = [
            {"Protocol": ca.protocol, "URL": ca.url, "CACert": root_ca.certificate_pem} for ca in root_ca.external_cas
        ]
    return {
        **meta_json(cluster),
        "Spec": spec_json,
        "TLSInfo": tls_info,
        "RootRotationInProgress": root_ca.rotation is not None,
        **_network_settings_json(spec),
    }


def cluster_warnings(spec: ClusterSpec) -> list[str]:
    paths = sorted(spec.without_effect.keys() - {FORCE_ROTATE})
    return [f"WARNING: the swarm's setting {path} is stored, but has no effect. {_remedy_for(path)}" for path in paths]


def _remedy_for(path: str) -> str:
    if path in EXTERNAL_CA_PATHS:
        return _CA_REMEDY
    return _LOG_DRIVER_REMEDY if path == _LOG_DRIVER else _RAFT_REMEDY


def read_cluster(body: RecordingObject, stored: ClusterSpec | None = None) -> ClusterSpec:
    """Return the spec of a new cluster, or the updated `stored` spec. Raises InvalidArgument.

    A number that is omitted or 0 keeps its value. Raft settings have no effect, but are stored until a request omits
    them. A default log driver outside `_ON_NODE_LOG_DRIVERS` is rejected, unless an earlier release has already stored
    it, since clients send back the spec that they have read. ca_config.py and ca_update.py parse the CA settings; only
    the `ForceRotate` counter is kept in the spec.
    """
    old, ca_config = stored or ClusterSpec(), body.inner("CAConfig")
    if body.text("Name") not in ("", _NAME):
        raise InvalidArgument(f'swarm spec must be named "{_NAME}"', remedy="Leave the name out.")
    # Keep the counter if a client omits it. Otherwise the next client that sends it would cause a rotation.
    no_effect = {path: text for path, text in old.without_effect.items() if path == FORCE_ROTATE}
    for path, value in _ineffective_settings(body):
        if _pruned(value) == _pruned(msgspec.json.decode(old.without_effect.get(path, "null"))):
            no_effect[path] = old.without_effect[path]
        elif path == _LOG_DRIVER and value.get("Name", "") not in _ON_NODE_LOG_DRIVERS:
            raise InvalidArgument(
                f'{body.path_of(path)} "{value["Name"]}" is not supported: tasks would still log to their node\'s disk',
                remedy=_LOG_DRIVER_REMEDY,
            )
        elif path not in EXTERNAL_CA_PATHS:
            no_effect[path] = msgspec.json.encode(value, order="sorted").decode()
    history = body.inner("Orchestration").integer_or("TaskHistoryRetentionLimit", old.task_history_retention_limit)
    encryption = body.inner("EncryptionConfig")
    return replace(
        old,
        labels=body.text_map("Labels"),
        task_history_retention_limit=history,
        heartbeat_period_seconds=body.inner("Dispatcher").seconds("HeartbeatPeriod") or old.heartbeat_period_seconds,
        node_cert_expiry_seconds=ca_config.seconds("NodeCertExpiry") or old.node_cert_expiry_seconds,
        autolock=encryption.flag("AutoLockManagers") if "AutoLockManagers" in encryption else old.autolock,
        without_effect=no_effect,
    )


def subnet_size_of(body: RecordingObject) -> int:
    """Return the `SubnetSize` that the user of an init request asked for; 0 for none."""
    size = body.integer("SubnetSize")
    return 0 if size == _CLI_SUBNET_SIZE and not body.texts("DefaultAddrPool") else size


def check_recovery(body: RecordingObject) -> None:
    """Raise InvalidArgument if a `ForceNewCluster` request is malformed, or asks for another CA."""
    ignored_in_recovery(body, ClusterSpec())  # reading the fields checks their types
    ca_config = body.inner("Spec").inner("CAConfig")
    for name in ("SigningCACert", "SigningCAKey", "ExternalCAs", "ExternalCA"):
        if ca_config.value(name):
            raise ca_config.unsupported(name, f"Leave it out. {_CA_REMEDY}")
    body.choice("Availability", keywords(Availability), None)
    validate_cluster_spec(read_recovered_cluster(body, ClusterSpec()))


def read_recovered_cluster(body: RecordingObject, stored: ClusterSpec) -> ClusterSpec:
    """Merge a `ForceNewCluster` request into the stored spec.

    Docker's CLI sends `AutoLockManagers: false` and no labels by default, so those leave the cluster as it is.
    """
    spec = read_cluster(body.inner("Spec"), stored)
    autolock = stored.autolock or spec.autolock or body.flag("AutoLockManagers")
    # Docker's defaults are not stored, so a field that is set to its default must lose its stored value.
    sent_paths = {f"Raft.{name}" for name in _RAFT if body.inner("Spec").inner("Raft").integer(name)}
    omitted = {path: text for path, text in stored.without_effect.items() if path not in sent_paths}
    tuning = {path: text for path, text in spec.without_effect.items() if path != FORCE_ROTATE}
    return replace(spec, labels=spec.labels or stored.labels, autolock=autolock, without_effect=omitted | tuning)


def check_no_rotation(body: RecordingObject, stored: ClusterSpec) -> None:
    """Raise InvalidArgument if a `ForceNewCluster` request changes `ForceRotate`. Resending its value is allowed."""
    ca_config = body.inner("Spec").inner("CAConfig")
    if ca_config.integer("ForceRotate") not in (0, int(stored.without_effect.get(FORCE_ROTATE, 0))):
        raise InvalidArgument(
            f"{ca_config.path_of('ForceRotate')} has changed, but the root CA was not rotated by ForceNewCluster"
        )


def ignored_in_recovery(body: RecordingObject, stored: ClusterSpec) -> list[str]:
    """Return the network settings of a `ForceNewCluster` request that differ from the cluster's, which are fixed."""
    requested = {
        "DefaultAddrPool": list(body.texts("DefaultAddrPool")),
        "SubnetSize": subnet_size_of(body),
        "DataPathPort": body.integer("DataPathPort"),
    }
    return [name for name, value in _network_settings_json(stored).items() if requested[name] not in (0, [], value)]


def _network_settings_json(spec: ClusterSpec) -> Json:
    return {
        "DefaultAddrPool": list(spec.default_address_pools or DEFAULT_ADDRESS_POOLS),
        "SubnetSize": spec.subnet_size or DEFAULT_SUBNET_SIZE,
        "DataPathPort": spec.data_path_port or DEFAULT_DATA_PATH_PORT,
    }


def _pruned(value: Any) -> Any:
    """Drop empty fields, which one client sends and another omits."""
    if isinstance(value, list):
        return [_pruned(item) for item in value]
    return {key: item for key, item in value.items() if item} if isinstance(value, Mapping) else value


def _ineffective_settings(body: RecordingObject) -> Iterator[tuple[str, Any]]:
    raft, ca_config, log = body.inner("Raft"), body.inner("CAConfig"), body.inner("TaskDefaults").inner("LogDriver")
    for name, default in _RAFT.items():
        if (number := raft.integer(name)) not in (0, default):
            yield f"Raft.{name}", number
    if number := ca_config.integer("ForceRotate"):
        yield FORCE_ROTATE, number
    if external_cas := ca_config.each("ExternalCAs"):
        yield "CAConfig.ExternalCAs", [_external(ca) for ca in external_cas]
    if ca_config.inner("ExternalCA"):  # docker-py's spelling below API 1.25
        yield "CAConfig.ExternalCA", [_external(ca_config.inner("ExternalCA"))]
    if any([log.text("Name"), log.text_map("Options")]):
        yield _LOG_DRIVER, log.recorded


def _external(body: RecordingObject) -> Mapping[str, Any]:
    return {**{name: body.text(name) for name in ("Protocol", "URL", "CACert")}, "Options": body.text_map("Options")}


def read_node(body: RecordingObject, stored: NodeSpec) -> NodeSpec:
    """Return a node's updated spec. Raises InvalidArgument."""
    spec = replace(stored, name=body.text("Name"), labels=body.text_map("Labels"))
    return from_json(body, spec, {"Role": "role", "Availability": "availability"})
