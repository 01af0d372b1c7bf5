"""Sign leaf certificates with the cluster's CA: with its key, or through its external CAs, tried in order."""

import asyncio
from collections.abc import Callable
from typing import Final

from cryptography import x509

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.log import get_logger
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.identity import NodeIdentity
from pyswarm.common.rpc.tls import Certificates
from pyswarm.common.values.human import utc_time
from pyswarm.manager.core.ca import cfssl_protocol
from pyswarm.manager.core.ca.cfssl_client import post
from pyswarm.manager.core.ca.issue import public_key_of, sign_locally
from pyswarm.manager.core.ca.profile import Profile, node_profile
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import ExternalCA, RootCA
from pyswarm.proto.model.states import Role

log = get_logger(__name__)

SIGN_TIMEOUT_SECONDS: Final = 5.0
"""The timeout for each external CA."""

CHECK_TIMEOUT_SECONDS: Final = 2.0

REQUESTS_MAX: Final = 64
"""The limit on concurrent signing requests. In a root rotation, every node asks at once."""

_PROBE: Final = node_profile(NodeIdentity("probe", Role.WORKER, "pyswarm-probe"), expiry_seconds=3600.0)


class ExternalCAUnavailable(FailedPrecondition):
    """No external CA returned a usable certificate.

    This is not an `Unavailable`, because callers would then retry on the other managers and report them as down.
    """


class Signer:
    """Each manager has one signer. It stores no CA: each call names the CA to use."""

    def __init__(
        self,
        clock: Clock = SYSTEM_CLOCK,
        *,
        own_certificates: Callable[[], Certificates] | None = None,
        timeout_seconds: float = SIGN_TIMEOUT_SECONDS,
    ) -> None:
        """`own_certificates` returns this manager's certificates, for an external CA that has no `cert=`."""
        self._clock = clock
        self._own_certificates = own_certificates
        self._timeout_seconds = timeout_seconds
        self._requests = asyncio.Semaphore(REQUESTS_MAX)
        self._bad_responses: dict[str, str] = {}
        """What was wrong with the last response to a signing request, by URL."""

    async def sign(self, root: RootCA, csr_pem: str, profile: Profile) -> x509.Certificate:
        """Return a certificate for the key in `csr_pem`. An external CA chooses its dates: read them from the result.

        Raises:
            InvalidArgument: the request is malformed, not P-256, or contains names that an external CA would copy.
            ExternalCAUnavailable: all external CAs failed.
            FailedPrecondition: the CA has expired, or the certificate would outlast a strict expiry.
        """
        certificate = x509.load_pem_x509_certificate(root.certificate_pem.encode())
        if self._clock.now() >= certificate.not_valid_after_utc.timestamp():
            raise FailedPrecondition(
                "the cluster's CA certificate expired on "
                + utc_time(certificate.not_valid_after_utc, with_seconds=False),
                remedy="Check this manager's clock. A cluster whose CA has expired must be created again.",
            )
        if not root.external_cas:
            return sign_locally(root, csr_pem, profile, now=self._clock.now(), serial=x509.random_serial_number())
        async with self._requests:
            return await self._sign_externally(root, certificate, csr_pem, profile)

    async def probe(self, root: RootCA) -> x509.Certificate:
        """Check that a CA can sign, using a throwaway key and a dummy cluster name. Raises like `sign`."""
        return await self.sign(root, make_csr()[1], _PROBE)

    async def check(self, root: RootCA) -> list[str]:
        """Return an error message for each external CA, or "" if it works. Contacts them all, but signs nothing."""

        async def problem_of(server: ExternalCA) -> str:
            try:
                cfssl_protocol.check_is_cfssl(*await self._post(root, server, b"{}", CHECK_TIMEOUT_SECONDS))
            except cfssl_protocol.ExternalCAFailure as failure:
                return failure.problem
            return self._bad_responses.get(server.url, "")

        async with asyncio.TaskGroup() as group:
            checks = [group.create_task(problem_of(server)) for server in root.external_cas]
        return [check.result() for check in checks]

    async def _sign_externally(
        self, root: RootCA, root_certificate: x509.Certificate, csr_pem: str, profile: Profile
    ) -> x509.Certificate:
        key = public_key_of(csr_pem)
        body = cfssl_protocol.encode_request(csr_pem, profile)
        problems, remedies = [], []
        for server in root.external_cas:
            response = None
            try:
                response = await self._post(root, server, body, self._timeout_seconds)
                certificate = cfssl_protocol.decode_response(*response)
                now = self._clock.now()
                cfssl_protocol.verify_certificate(certificate, root=root_certificate, key=key, profile=profile, now=now)
            except cfssl_protocol.ExternalCAFailure as failure:
                log.warning("external CA failed", url=server.url, reason=failure.problem)
                if response is not None:
                    self._bad_responses[server.url] = f"failed its last signing request: it {failure.problem}"
                problems.append(f"{server.url} {failure.problem}")
                remedies.append(failure.remedy)
                continue
            self._bad_responses.pop(server.url, None)
            cfssl_protocol.check_lifetime(certificate, profile, now=now)
            return certificate
        raise ExternalCAUnavailable(
            f"the external CA issued no certificate: {'; '.join(problems)}", remedy=" ".join(dict.fromkeys(remedies))
        )

    async def _post(self, root: RootCA, server: ExternalCA, body: bytes, timeout_seconds: float) -> tuple[int, bytes]:
        own = self._own_certificates() if self._own_certificates is not None else None
        return await post(server, body, root_pem=root.certificate_pem, own=own, timeout_seconds=timeout_seconds)
