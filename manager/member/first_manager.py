"""Issue the first manager's certificates from a local root CA, for `pyswarm init` and `restore`."""

from cryptography import x509

from pyswarm.common.pki.certificate_files import write_certificates
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.identity import NodeIdentity
from pyswarm.manager.ca.issue import issue
from pyswarm.manager.ca.root import certificate_to_pem
from pyswarm.proto.model.objects import RootCA
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.rpc.tls import Certificates


def certify_first_manager(
    paths: NodePaths, root_ca: RootCA, *, node_id: str, cluster_id: str, now: float, expiry_seconds: float
) -> Certificates:
    """Write the node's worker certificate, and return the manager certificate for the key file."""

    def certified(role: Role) -> tuple[str, str]:
        key, csr = make_csr()
        identity = NodeIdentity(node_id, role, cluster_id)
        serial = x509.random_serial_number()
        certificate = issue(root_ca, csr, identity, now=now, expiry_seconds=expiry_seconds, serial=serial)
        return certificate_to_pem(certificate), key

    root_pem = root_ca.certificate_pem
    certificate_pem, key_pem = certified(Role.WORKER)
    write_certificates(paths.certificates, root_pem=root_pem, certificate_pem=certificate_pem, key_pem=key_pem)
    certificate_pem, key_pem = certified(Role.MANAGER)
    return Certificates(root_pem.encode(), certificate_pem.encode(), key_pem.encode())
