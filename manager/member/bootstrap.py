"""Bootstrap a new cluster: root CA, join tokens, and the first manager's identity.

    echo '{"advertise_addr": "10.0.0.1"}' | python -m pyswarm.manager.member.bootstrap --root ROOT

pyswarmd runs it for `pyswarm init` (docs/contributing/internal-interfaces.md). Writes `certificates/`, the
manager's keys and `manager/bootstrap.msgpack` (the objects of the first Raft entry), and prints one JSON object. With
`autolock`, that object includes the unlock key, which is never written to disk: pyswarmd passes it to the manager.
"""

import math
from typing import Any

from cryptography import x509
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.daemon import one_shot
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.common.pki.ca_options import decode_ca
from pyswarm.common.pki.external_ca import validate_external_cas
from pyswarm.common.pki.identity import expiry_of
from pyswarm.common.pki.imported_ca import import_ca
from pyswarm.common.pki.join_token import root_digest
from pyswarm.common.pki.unlock_key import UNLOCK_KEY_BYTES, format_unlock_key
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.validation.specs import validate_cluster_spec
from pyswarm.manager.core.ca.lifetimes import with_certificate_until
from pyswarm.manager.core.ca.root import certificate_to_pem, key_to_pem, new_key, self_signed_root
from pyswarm.manager.core.ca.tokens import make_join_tokens
from pyswarm.manager.member.first_manager import certify_first_manager
from pyswarm.manager.member.initial_objects import initial_objects_file, write_initial_objects
from pyswarm.manager.sealing.keys import Kek, create_key_file
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Cluster, Node, NodeStatus, RootCA
from pyswarm.proto.model.spec import ClusterSpec, NodeSpec
from pyswarm.proto.model.states import Availability, Role
from pyswarm.proto.paths import NodePaths

MIN_CERT_EXPIRY_SECONDS = 3600.0


def bootstrap(paths: NodePaths, options: dict[str, Any], clock: Clock, entropy: Entropy) -> dict[str, Any]:
    """Write a new cluster's files and return its ids.

    Raises InvalidArgument, or FailedPrecondition if this machine is already a node, whose key must not be overwritten,
    or if an external CA does not sign.
    """
    if path_exists(paths.node_file):
        raise FailedPrecondition(
            "this machine is already part of a cluster", remedy="Leave the cluster first: `pyswarm leave`."
        )
    spec = _cluster_spec(options)
    availability = _availability(options)
    root_ca = _root_ca(options, clock.now(), entropy)
    node_id, cluster_id = entropy.new_id(), entropy.new_id()
    unlock_key = entropy.bytes(UNLOCK_KEY_BYTES) if spec.autolock else b""
    cluster = Cluster(
        id=cluster_id, spec=spec, root_ca=root_ca, unlock_key=unlock_key, format=FORMAT, has_data_locations=True
    )
    certificates = certify_first_manager(paths, cluster, node_id=node_id, clock=clock)
    objects: list[Object] = [
        with_certificate_until(cluster, expiry_of(certificates.certificate), now=clock.now()),
        Node(
            id=node_id,
            spec=NodeSpec(role=Role.MANAGER, availability=availability),
            role=Role.MANAGER,
            status=NodeStatus(addr=str(options.get("advertise_addr", ""))),
        ),
    ]
    create_key_file(paths.manager / "sealing", kek=Kek(unlock_key), certificates=certificates, entropy=entropy)
    write_initial_objects(initial_objects_file(paths), objects, unlock_key=unlock_key, entropy=entropy)
    ids = {"node_id": node_id, "cluster_id": cluster_id}
    return {**ids, "unlock_key": format_unlock_key(unlock_key)} if unlock_key else ids


def _root_ca(options: dict[str, Any], now: float, entropy: Entropy) -> RootCA:
    """Return the operator's CA or else a new one, with join tokens and a ticket key."""
    if (supplied := decode_ca(options)) is not None:
        external_cas = validate_external_cas(supplied.external_cas)
        root = import_ca(supplied.certificate_pem.encode(), supplied.key_pem.encode() or None, external_cas, now=now)
    else:
        key = new_key()
        certificate = self_signed_root(key, now=now, serial=x509.random_serial_number())
        root = RootCA(certificate_pem=certificate_to_pem(certificate), key_pem=key_to_pem(key))
    return replace(
        root,
        digest=root_digest(root.bundle_pem),
        join_tokens=make_join_tokens(
            root.bundle_pem, worker_secret=entropy.bytes(16), manager_secret=entropy.bytes(16)
        ),
        ticket_key_pem=key_to_pem(new_key()),
    )


def _availability(options: dict[str, Any]) -> Availability:
    name = str(options.get("availability") or "active").upper()
    if name not in ("ACTIVE", "PAUSE", "DRAIN"):
        raise InvalidArgument(f"no such availability: {name.lower()}", remedy="Use active, pause or drain.")
    return Availability[name]


def _cluster_spec(options: dict[str, Any]) -> ClusterSpec:
    default = ClusterSpec()
    expiry = _number(options, "cert_expiry_seconds", default.node_cert_expiry_seconds)
    if expiry < MIN_CERT_EXPIRY_SECONDS:
        raise InvalidArgument(
            f"a certificate expiry of {expiry:g} s is too short", remedy="Use an expiry of at least 1h."
        )
    heartbeat = _number(options, "heartbeat_seconds", default.heartbeat_period_seconds)
    if heartbeat < 0.1:
        raise InvalidArgument(f"a heartbeat of {heartbeat:g} s is too short", remedy="Use at least 100ms.")
    pools = options.get("default_addr_pools") or []
    if not isinstance(pools, list) or not all(isinstance(pool, str) for pool in pools):
        raise InvalidArgument(f"default_addr_pools is not a list of subnets: {pools!r}")
    spec = ClusterSpec(
        task_history_retention_limit=int(
            _number(options, "task_history_limit", float(default.task_history_retention_limit))
        ),
        heartbeat_period_seconds=heartbeat,
        node_cert_expiry_seconds=expiry,
        autolock=options.get("autolock") is True,
        default_address_pools=tuple(pools),
        subnet_size=int(_number(options, "subnet_size", 0)),
        data_path_port=int(_number(options, "data_path_port", 0)),
        remove_down_nodes_after_seconds=_number(options, "remove_down_nodes_after_seconds", 0),
        labels=_string_map(options, "labels"),
        without_effect=_string_map(options, "without_effect"),
    )
    validate_cluster_spec(spec)
    return spec


def _string_map(options: dict[str, Any], name: str) -> dict[str, str]:
    value = options.get(name) or {}
    if not isinstance(value, dict) or not all(isinstance(item, str) for item in value.values()):
        raise InvalidArgument(f"{name} is not a map of strings: {value!r}")
    return value


def _number(options: dict[str, Any], name: str, default: float) -> float:
    value = options.get(name)
    if value is None:
        return default
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise InvalidArgument(f"{name} is not a number: {value!r}")
    return float(value)


def main() -> None:
    """Entry point: reads JSON options from standard input and writes a JSON result to standard output."""
    one_shot.run(
        lambda paths, options: bootstrap(paths, options, SYSTEM_CLOCK, SYSTEM_ENTROPY),
        description="create a new cluster's root CA and first node",
        creates_node=True,
    )


if __name__ == "__main__":
    main()
