"""Issue the first manager's certificates, for `pyswarm init` and `restore`. No manager is running yet."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from pyswarm.common.clock import Clock
from pyswarm.common.pki.certificate_files import write_certificates
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.identity import NodeIdentity
from pyswarm.common.rpc.tls import Certificates
from pyswarm.manager.core.ca.profile import node_profile
from pyswarm.manager.core.ca.root import certificate_to_pem
from pyswarm.manager.core.ca.signer import Signer
from pyswarm.proto.model.objects import Cluster
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths


def certify_first_manager(paths: NodePaths, cluster: Cluster, *, node_id: str, clock: Clock) -> Certificates:
    """Write the node's worker certificate, and return the manager certificate for the key file. Blocking.

    Raises SwarmError, before anything is written, if the CA does not sign both.
    """
    # Use a separate thread, so that this works whether or not the caller runs an event loop.
    with ThreadPoolExecutor(1) as pool:
        worker, manager = pool.submit(asyncio.run, _sign_both(cluster, node_id, clock)).result()
    root_pem, certificate_pem, key_pem = (pem.decode() for pem in worker)
    write_certificates(paths.certificates, root_pem=root_pem, certificate_pem=certificate_pem, key_pem=key_pem)
    return manager


async def _sign_both(cluster: Cluster, node_id: str, clock: Clock) -> list[Certificates]:
    signer, root, issued = Signer(clock), cluster.root_ca, []
    for role in (Role.WORKER, Role.MANAGER):
        key, csr = make_csr()
        identity = NodeIdentity(node_id, role, cluster.id)
        profile = node_profile(identity, expiry_seconds=cluster.spec.node_cert_expiry_seconds)
        certificate = certificate_to_pem(await signer.sign(root, csr, profile))
        issued.append(Certificates(root.bundle_pem.encode(), certificate.encode(), key.encode()))
    return issued
