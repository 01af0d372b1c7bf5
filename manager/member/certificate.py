"""This manager's own certificate: the one of role manager, apart from the node's, which is a worker's.

It lies with the data keys (sealing/keys.py), under the unlock key if there is one, and is used from memory: the disk of
a locked manager makes nobody a manager, while the node's agent goes on with what it has. A manager on its way into the
group asks for it with the node's certificate, later ones are had with the one before. It is renewed in time, and at
once when its key lay open on the disk before the lock was turned on.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from pyswarm.manager.sealing.keys import KeyFile
from pyswarm.proto.clock import SYSTEM_CLOCK, Clock
from pyswarm.proto.csr import check_issued, make_csr
from pyswarm.proto.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.proto.errors import MAKE_ROOM, MANAGER_ANEW, FailedPrecondition, ResourceExhausted
from pyswarm.proto.identity import identity_of
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.states import Role
from pyswarm.proto.renewal import keep_renewed
from pyswarm.proto.rpc.tls import Certificates, read_certificates
from pyswarm.proto.v1 import ca_pb2, types_pb2

log = get_logger(__name__)

AskCA = Callable[[ca_pb2.RenewNodeCertificateRequest], Awaitable[ca_pb2.RenewNodeCertificateResponse]]
"""Have the cluster's CA answer; raises SwarmError."""


class ManagerCertificate:
    """Use `certificates` wherever this manager shows who it is."""

    def __init__(
        self, keys: KeyFile, *, ask: AskCA, clock: Clock = SYSTEM_CLOCK, entropy: Entropy = SYSTEM_ENTROPY
    ) -> None:
        self._keys = keys
        self._ask = ask
        self._clock = clock
        self._entropy = entropy
        self._at_once = asyncio.Event()

    def certificates(self) -> Certificates:
        """Return the present ones."""
        found = self._keys.certificates
        assert found is not None, "a key file without them adopts the node's when it is opened"
        return found

    def renew_soon(self) -> None:
        self._at_once.set()

    async def run(self) -> None:
        """Renew for ever, until cancelled."""
        await keep_renewed(
            lambda: self.certificates().certificate,
            self.renew,
            clock=self._clock,
            entropy=self._entropy,
            at_once=self._at_once,
        )

    async def renew(self) -> None:
        """Have a fresh key signed and keep it. Raises SwarmError, and has the present one then."""
        if self._keys.needs_renewal:
            # The managers take what one asks with for one's own until the next time (ca/renewal.py). A certificate that
            # lay open must not be renewed by others once it has expired, so there is a next time at once.
            await self._exchange(lay_open=True)
        await self._exchange(lay_open=False)
        log.info("this manager's certificate is renewed")

    async def _exchange(self, *, lay_open: bool) -> None:
        fresh = await request_certificates(self._ask)
        try:
            await asyncio.to_thread(partial(self._keys.save_certificates, fresh, lay_open=lay_open))
        except OSError as error:
            raise ResourceExhausted(
                f"this manager's new certificate cannot be written: {error}",
                remedy=MAKE_ROOM,
            ) from error


async def request_certificates(ask: AskCA) -> Certificates:
    """Have a fresh key certified as a manager's. Raises SwarmError."""
    key, csr = make_csr()
    answer = await ask(ca_pb2.RenewNodeCertificateRequest(csr_pem=csr, role=types_pb2.MANAGER))
    check_issued(answer.certificate_pem, key_pem=key, root_pem=answer.root_ca_pem)
    return Certificates(answer.root_ca_pem.encode(), answer.certificate_pem.encode(), key.encode())


def adopt_node_certificate(keys: KeyFile, directory: Path) -> None:
    """Give a manager of an earlier version a certificate of its own: the node's, which was one for all. Blocking.

    Raises FailedPrecondition when the node's is a worker's.
    """
    if keys.certificates is not None:
        return
    found = read_certificates(directory)
    if identity_of(found.certificate).role is not Role.MANAGER:
        raise FailedPrecondition("this manager has no certificate of its own", remedy=MANAGER_ANEW)
    keys.save_certificates(found, lay_open=True)
