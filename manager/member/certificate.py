"""The manager certificate: storage and renewal. It is separate from the node's certificate, which has the worker role.

It is stored with the data keys (sealing/keys.py), encrypted under the unlock key if there is one, and used from memory.
A locked manager's disk therefore grants no manager access, while the node's agent keeps running with the worker
certificate. A joining manager requests it with the node's certificate; renewals use the previous one. It is renewed
before it expires, and immediately if its key was stored unencrypted before autolock was enabled.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.common.log import get_logger
from pyswarm.common.pki.csr import check_issued, make_csr
from pyswarm.common.pki.identity import identity_of
from pyswarm.common.pki.renewal import run_renewal
from pyswarm.common.pki.trust import check_not_older
from pyswarm.common.rpc.tls import Certificates, read_certificates
from pyswarm.manager.sealing.keys import KeyFile
from pyswarm.proto.errors import DISK_FULL_REMEDY, RESET_MANAGER_REMEDY, FailedPrecondition, ResourceExhausted
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import ca_pb2, types_pb2

log = get_logger(__name__)

RequestCertificate = Callable[[ca_pb2.RenewNodeCertificateRequest], Awaitable[ca_pb2.RenewNodeCertificateResponse]]
"""Send a renewal request to the cluster's CA; raises SwarmError."""


class ManagerCertificate:
    """Use `certificates` wherever this manager authenticates itself."""

    def __init__(
        self,
        keys: KeyFile,
        *,
        request: RequestCertificate,
        clock: Clock = SYSTEM_CLOCK,
        entropy: Entropy = SYSTEM_ENTROPY,
    ) -> None:
        self._keys = keys
        self._request = request
        self._clock = clock
        self._entropy = entropy
        self._renew_now = asyncio.Event()
        self._update_lock = asyncio.Lock()
        """Held during a renewal and a change of the bundle, so that neither undoes the other."""

    def certificates(self) -> Certificates:
        current = self._keys.certificates
        assert current is not None, "a key file without certificates adopts the node's when it is opened"
        return current

    def renew_soon(self) -> None:
        self._renew_now.set()

    async def run(self) -> None:
        """Renew the certificate whenever it is due, until cancelled."""
        await run_renewal(
            lambda: self.certificates().certificate,
            self.renew,
            clock=self._clock,
            entropy=self._entropy,
            renew_now=self._renew_now,
        )

    async def renew(self) -> None:
        """Get a new key signed and store it. Raises SwarmError, leaving the current certificate in place."""
        if self._keys.needs_renewal:
            # The certificate presented in a renewal stays valid until the next renewal (ca/renewal.py). Renew twice, so
            # that a copy of the exposed certificate cannot be renewed after it expires.
            await self._rotate(was_exposed=True)
        await self._rotate(was_exposed=False)
        log.info("this manager's certificate is renewed")

    async def _rotate(self, *, was_exposed: bool) -> None:
        async with self._update_lock:
            current = self.certificates()
            renewed = await request_certificates(self._request, bundle=current.root)
            check_not_older(renewed.certificate, current=current.certificate, bundle=current.root)
            await self._save(partial(self._keys.save_certificates, renewed, was_exposed=was_exposed))

    async def install_bundle(self, bundle: bytes) -> None:
        """Replace the trusted roots, durably. Raises SwarmError, leaving the current ones in place."""
        async with self._update_lock:
            await self._save(partial(self._keys.save_bundle, bundle))

    async def _save(self, write: Callable[[], None]) -> None:
        try:
            await asyncio.to_thread(write)
        except OSError as error:
            raise ResourceExhausted(
                f"failed to write this manager's new certificate: {error}", remedy=DISK_FULL_REMEDY
            ) from error


async def request_certificates(request: RequestCertificate, *, bundle: bytes = b"") -> Certificates:
    """Request a manager certificate for a new key. Raises SwarmError.

    A manager that has a `bundle` keeps it, since the one in the response may predate a phase of a root rotation.
    """
    key, csr = make_csr()
    response = await request(ca_pb2.RenewNodeCertificateRequest(csr_pem=csr, role=types_pb2.MANAGER))
    bundle = bundle or response.root_ca_pem.encode()
    check_issued(response.certificate_pem, key_pem=key, root_pem=bundle.decode())
    return Certificates(bundle, response.certificate_pem.encode(), key.encode())


def adopt_node_certificate(keys: KeyFile, directory: Path) -> None:
    """Upgrade path: adopt the node's certificate, which older versions also used for the manager. Blocking.

    Raises FailedPrecondition if the node's certificate has the worker role.
    """
    if keys.certificates is not None:
        return
    node_certificates = read_certificates(directory)
    if identity_of(node_certificates.certificate).role is not Role.MANAGER:
        raise FailedPrecondition("this manager has no certificate of its own", remedy=RESET_MANAGER_REMEDY)
    keys.save_certificates(node_certificates, was_exposed=True)
