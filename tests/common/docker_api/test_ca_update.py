"""What Docker's clients mean by the `CAConfig` that they send, and the `TLSInfo` that their progress display reads."""

import pytest
from lib.pki.imported_cas import make_ca
from lib.pki.rotation import an_upgraded_cluster, an_upgraded_node, having_reported
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.pki.join_token import root_digest
from pyswarm.engine.docker_json.ca_config import read_external_cas
from pyswarm.engine.docker_json.ca_update import CAUpdate, read_ca_update
from pyswarm.engine.docker_json.certificate import node_tls_info, swarm_tls_info, tls_info
from pyswarm.engine.docker_json.swarm_json import cluster_json, read_cluster
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Cluster, ExternalCA, RootCA, RootRotation
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import RotationPhase

OLD, NEW = make_ca().certificate_pem, make_ca().certificate_pem
LOCAL = an_upgraded_cluster()
EXTERNAL = replace(LOCAL, root_ca=RootCA(OLD, external_cas=(ExternalCA("cfssl", "https://a.test", OLD),)))
LEGACY = replace(LOCAL, spec=ClusterSpec(without_effect={"CAConfig.ExternalCAs": '[{"URL":"https://a.test"}]'}))
OTHER_SERVERS = [{"Protocol": "cfssl", "URL": "https://b.test"}]
OTHER = (ExternalCA("cfssl", "https://b.test"),)


def read_servers(config: RecordingObject, root_ca: RootCA) -> tuple[ExternalCA, ...]:
    return read_external_cas(config, lambda path: pytest.fail(f"read {path}"), root_ca.external_cas)


def send(cluster: Cluster, **changed: object) -> tuple[CAUpdate | None, Cluster]:
    """Read the spec, change fields of its `CAConfig` and send it back."""
    shown = cluster_json(cluster, {})["Spec"]
    body = RecordingObject({**shown, "CAConfig": shown["CAConfig"] | changed})
    spec = read_cluster(body, cluster.spec)
    return read_ca_update(body, cluster, spec, read_servers), replace(cluster, spec=spec)


@pytest.mark.parametrize("cluster", [LOCAL, EXTERNAL, LEGACY], ids=["local", "external", "stored but unused"])
def test_servers_that_are_only_sent_back_change_nothing(cluster: Cluster) -> None:
    assert send(cluster) == (None, cluster)
    assert send(cluster, ExternalCAs=None)[0] is None
    assert send(cluster, ForceRotate=1)[0] == CAUpdate()
    assert send(cluster, SigningCACert=NEW, SigningCAKey="key")[0] == CAUpdate(NEW, "key")


def test_force_rotate_rotates_once_for_each_value() -> None:
    _, cluster = send(LOCAL, ForceRotate=1)
    assert cluster_json(cluster, {})["Spec"]["CAConfig"]["ForceRotate"] == 1
    assert send(cluster) == send(cluster, ForceRotate=0) == (None, cluster)
    assert send(cluster, ForceRotate=2)[0] == CAUpdate()


def test_new_servers_sign_for_the_certificate_that_is_sent_or_else_the_current_one() -> None:
    assert send(EXTERNAL, SigningCACert=NEW, ExternalCAs=OTHER_SERVERS)[0] == CAUpdate(NEW, external_cas=OTHER)
    assert send(EXTERNAL, ExternalCAs=OTHER_SERVERS)[0] == CAUpdate(OLD, external_cas=OTHER)
    with pytest.raises(InvalidArgument, match="ForceRotate generates a new root CA"):
        send(EXTERNAL, ExternalCAs=OTHER_SERVERS, ForceRotate=1)


def test_a_node_matches_the_swarm_once_it_has_the_new_certificate_and_roots() -> None:
    node, root_ca = an_upgraded_node("w1"), RootCA()
    observed = []
    for phase, signer, other in ((1, OLD, NEW), (2, NEW, OLD), (3, NEW, OLD)):
        root_ca = RootCA(signer, rotation=RootRotation(RotationPhase(phase), other))
        root_ca = replace(root_ca, digest=root_digest(root_ca.bundle_pem))
        assert cluster_json(replace(LOCAL, root_ca=root_ca), {})["RootRotationInProgress"]
        assert swarm_tls_info(root_ca)["CertIssuerPublicKey"] == tls_info(NEW)["CertIssuerPublicKey"]
        observed.append(node_tls_info(root_ca, node))
        node = having_reported(node, root_ca)
    observed.append(node_tls_info(root_ca, node))
    assert observed == [tls_info(OLD), tls_info(OLD + NEW), tls_info(OLD + NEW, issuer_pem=NEW), tls_info(NEW)]
    assert observed[1]["CertIssuerPublicKey"] == observed[0]["CertIssuerPublicKey"]
