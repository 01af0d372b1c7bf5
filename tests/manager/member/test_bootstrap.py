"""`pyswarm init` makes a root, a cluster and a first manager, whole and for their owner's eyes only."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from lib.specs.builders import FakeClock
from lib.util.entropy import SeededEntropy

from pyswarm.common.pki.csr import check_issued
from pyswarm.common.pki.identity import NodeIdentity, identity_of
from pyswarm.common.pki.unlock_key import parse_unlock_key
from pyswarm.common.rpc.tls import read_certificates
from pyswarm.manager.core.ca.tokens import role_of_token
from pyswarm.manager.member.bootstrap import bootstrap
from pyswarm.manager.member.initial_objects import initial_objects_file, read_initial_objects
from pyswarm.manager.sealing.keys import open_key_file
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Locked
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Cluster, Node
from pyswarm.proto.model.states import Availability, Role
from pyswarm.proto.paths import NodePaths


@pytest.fixture
def paths(tmp_path: Path) -> NodePaths:
    return NodePaths(tmp_path)


def _bootstrap(paths: NodePaths, **options: Any) -> dict[str, Any]:
    return bootstrap(paths, options, FakeClock(1_700_000_000.0), SeededEntropy(1))


def test_bootstrap_creates_consistent_state_for_the_first_manager(paths: NodePaths):
    made = _bootstrap(
        paths, advertise_addr="10.0.0.1", availability="drain", cert_expiry_seconds=7200, task_history_limit=0
    )
    own = open_key_file(paths.manager / "sealing").certificates
    assert own is not None
    for role, certificates in ((Role.WORKER, read_certificates(paths.certificates)), (Role.MANAGER, own)):
        root, certificate, key = certificates
        assert identity_of(certificate) == NodeIdentity(made["node_id"], role, made["cluster_id"])
        check_issued(certificate.decode(), key_pem=key.decode(), root_pem=root.decode())
    file = paths.manager / "bootstrap.msgpack"
    assert file.stat().st_mode & 0o777 == 0o600
    cluster, node = msgspec.msgpack.decode(file.read_bytes(), type=list[Object])
    assert isinstance(cluster, Cluster)
    assert isinstance(node, Node)
    assert cluster.root_ca.certificate_pem.encode() == root
    assert role_of_token(cluster.root_ca, cluster.root_ca.join_tokens.manager) is Role.MANAGER
    assert (cluster.spec.node_cert_expiry_seconds, cluster.spec.task_history_retention_limit) == (7200, 0)
    assert (node.role, node.spec.role, node.spec.availability) == (Role.MANAGER, Role.MANAGER, Availability.DRAIN)
    assert cluster.root_ca.key_pem.encode() not in b"".join(p.read_bytes() for p in paths.certificates.iterdir())


@pytest.mark.parametrize("autolock", [False, True])
def test_an_interrupted_bootstrap_leaves_nothing_to_the_next(paths: NodePaths, autolock: bool):
    _bootstrap(paths, autolock=autolock)
    made = _bootstrap(paths, autolock=autolock)
    unlock_keys = [parse_unlock_key(made["unlock_key"])] if autolock else []
    own = open_key_file(paths.manager / "sealing", unlock_keys=unlock_keys).certificates
    assert own is not None
    assert own.root == read_certificates(paths.certificates).root


@pytest.mark.parametrize(
    "options",
    [
        {"cert_expiry_seconds": 60},
        {"heartbeat_seconds": 0.01},
        {"availability": "sometimes"},
        {"task_history_limit": "many"},
        {"cert_expiry_seconds": float("inf")},
        {"default_addr_pools": "10.0.0.0/8"},
        {"default_addr_pools": ["10.0.0.0/24"]},
        {"subnet_size": 33},
        {"data_path_port": 80},
    ],
)
def test_invalid_options_create_nothing(paths: NodePaths, options: dict[str, Any]):
    with pytest.raises(InvalidArgument):
        _bootstrap(paths, **options)
    assert not paths.state.exists()


def test_a_new_cluster_has_its_pools_its_port_and_the_current_format(paths: NodePaths):
    _bootstrap(paths, default_addr_pools=["10.20.0.0/16", "10.30.0.0/16"], subnet_size=24, data_path_port=7789)
    cluster, _ = read_initial_objects(initial_objects_file(paths), unlock_key=b"")
    assert isinstance(cluster, Cluster)
    assert cluster.spec.default_address_pools == ("10.20.0.0/16", "10.30.0.0/16")
    assert (cluster.spec.subnet_size, cluster.spec.data_path_port, cluster.format) == (24, 7789, FORMAT)


def test_a_machine_that_is_a_node_keeps_its_key(paths: NodePaths):
    paths.state.mkdir(parents=True)
    paths.node_file.write_text("{}")
    with pytest.raises(FailedPrecondition, match="already part of a cluster"):
        _bootstrap(paths)
    assert not paths.certificates.exists()


def test_a_cluster_that_is_locked_from_the_beginning_has_its_key_nowhere_on_the_disk(paths: NodePaths):
    made = _bootstrap(paths, advertise_addr="10.0.0.1", autolock=True)
    key = parse_unlock_key(made["unlock_key"])
    written = b"".join(file.read_bytes() for file in paths.state.rglob("*") if file.is_file())
    assert key not in written
    assert made["unlock_key"].encode() not in written
    with pytest.raises(Locked):
        read_initial_objects(initial_objects_file(paths), unlock_key=b"w" * 32)
    cluster, _ = read_initial_objects(initial_objects_file(paths), unlock_key=key)
    assert isinstance(cluster, Cluster)
    assert (cluster.spec.autolock, cluster.unlock_key) == (True, key)
    assert cluster.root_ca.key_pem.encode() not in written
    assert written.count(b"PRIVATE KEY-----") == 2, "the beginning and the end of the node's own"


def test_without_autolock_there_is_no_unlock_key(paths: NodePaths):
    made = _bootstrap(paths, advertise_addr="10.0.0.1", autolock=False)
    assert "unlock_key" not in made
    cluster, _ = read_initial_objects(initial_objects_file(paths), unlock_key=b"")
    assert isinstance(cluster, Cluster)
    assert (cluster.spec.autolock, cluster.unlock_key) == (False, b"")
