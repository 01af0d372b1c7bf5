"""An old and a new root CA with the same subject, and the cluster's `RootCA` in each phase of a rotation."""

from lib.pki.cluster_ca import ClusterCA
from msgspec.structs import replace

from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.join_token import root_digest
from pyswarm.common.rpc.tls import Certificates
from pyswarm.manager.core.ca.tokens import make_join_tokens
from pyswarm.proto.model.objects import RootCA, RootRotation
from pyswarm.proto.model.states import Role, RotationPhase


class TwoRoots:
    def __init__(self, old: ClusterCA | None = None) -> None:
        self.old = old or ClusterCA()
        self.new = ClusterCA(self.old.cluster_id)
        self.before, self.after = self.old.root, self.new.root
        self.trust = _rotating(self.before, RotationPhase.TRUST, self.after)
        self.reissue = _rotating(self.after, RotationPhase.REISSUE, self.before)
        self.retire = _rotating(self.after, RotationPhase.RETIRE, self.before)

    def issued_in(self, root_ca: RootCA, node_id: str = "n1", role: Role = Role.WORKER) -> Certificates:
        """Return what a node gets that joins while the cluster has `root_ca`."""
        key, csr = make_csr()
        signer = self.old if root_ca.certificate_pem == self.before.certificate_pem else self.new
        return Certificates(root_ca.bundle_pem.encode(), signer.sign(csr, node_id, role).encode(), key.encode())


def _rotating(signing: RootCA, phase: RotationPhase, other: RootCA) -> RootCA:
    root_ca = replace(signing, rotation=RootRotation(phase=phase, certificate_pem=other.certificate_pem))
    tokens = make_join_tokens(root_ca.bundle_pem, worker_secret=b"w" * 16, manager_secret=b"m" * 16)
    return replace(root_ca, digest=root_digest(root_ca.bundle_pem), join_tokens=tokens)
