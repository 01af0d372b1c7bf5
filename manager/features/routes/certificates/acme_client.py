"""Talk to an ACME server (RFC 8555) with Certbot's `acme` library. Blocks, so the manager never imports this.

The proxy answers HTTP-01 challenges from the account's thumbprint alone, so nothing is installed for a challenge.
For DNS-01, this computes the TXT record and waits for it, and dns_provider.py writes it.
problems.py turns failures into messages.
"""

import time
from email.utils import mktime_tz, parsedate_tz
from http import HTTPStatus
from typing import Any, Final

import requests
from acme import client, crypto_util, errors, messages
from cryptography import x509
from josepy.b64 import b64encode
from josepy.errors import Error as JoseError
from josepy.interfaces import JSONDeSerializable
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from msgspec.structs import replace

from pyswarm.common import libc
from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.common.pki.requests_adapter import TlsAdapter
from pyswarm.manager.core.ca.root import key_from_pem, key_to_pem, new_key
from pyswarm.manager.features.routes.certificates import problems
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeAccount,
    AcmeFailed,
    AcmeOutcome,
    CaJob,
    CertificateIssued,
    CheckRenewal,
    CompleteOrder,
    OrderPlaced,
    PlaceOrder,
    RenewalAdvice,
)
from pyswarm.proto.model.routes import AcmeOrder, ChallengeRecord

POLL_SECONDS: Final = 45.0
"""An order that takes longer is continued by a later job."""

PROPAGATION_SECONDS: Final = 30.0
"""How long one job waits for a TXT record to reach the name servers."""

_POLL_INTERVAL_SECONDS_MIN: Final = 0.25
_POLL_INTERVAL_SECONDS_MAX: Final = 2.0
_REQUEST_SECONDS: Final = 20
_NONCE_RETRIES: Final = 4
_URL_LENGTH_MAX: Final = 2048
_NOT_FOUND_DELAYS_SECONDS: Final = (1.0, 2.0, 4.0)
"""Let's Encrypt reads from database replicas, which may not have a new order yet."""

_STATUS_EXPIRED: Final = messages.Status("expired")
"""RFC 8555 has this status, but the library parses only those for which a constant was created."""

_MALFORMED_RESPONSE: Final = (errors.Error, JoseError, ValueError, KeyError, TypeError, AttributeError)
"""The library does not validate the shape of the JSON that it receives."""


def call_ca(job: CaJob) -> AcmeOutcome:
    network = _Network(job.account)
    # requests takes CA certificates only as a path.
    with network.session, open(libc.memfd_create("acme-ca"), "wb", buffering=0) as ca_file:
        if job.account.ca_pem:
            ca_file.write(job.account.ca_pem.encode())
            network.verify_ssl = f"/proc/self/fd/{ca_file.fileno()}"  # type: ignore[assignment]
        try:
            if (directory := _read_directory(job.account.directory, network)) is None:
                return problems.directory_failure(network.status, network.problem, network.retry_after_seconds)
            return _Session(job.account, network, directory).run(job)
        except requests.exceptions.SSLError:
            return AcmeFailed(
                "unavailable",
                "failed to verify the ACME server's TLS certificate",
                "For a private CA, give its root certificate: `pyswarm proxy update --acme-ca FILE`.",
            )
        except (requests.ConnectionError, requests.Timeout):
            return AcmeFailed(
                "unavailable",
                "the leader cannot reach the ACME server",
                f"Allow DNS and outgoing HTTPS on the managers. {problems.DIRECTORY_REMEDY}",
            )
        except (requests.RequestException, *_MALFORMED_RESPONSE):
            return network.failure()


class _NewOrder(messages.NewOrder):
    replaces: str | None = field("replaces", omitempty=True)


class _Network(client.ClientNetwork):
    """Records the last response's status, problem and Retry-After, which the library's errors partly lack."""

    def __init__(self, account: AcmeAccount) -> None:
        key = JWKEC(key=key_from_pem(account.key_pem))
        super().__init__(key, alg=ES256, user_agent="pyswarm", timeout=_REQUEST_SECONDS)
        self.status = 0
        self.problem: problems.AcmeProblem | None = None
        self.retry_after_seconds = 0.0
        self.session.mount("https://", TlsAdapter(client_tls_context(loads_system_cas=False)))
        self.session.hooks["response"].append(self._record_response)

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        """Retry a rejected nonce several times, because the library retries only once."""
        for _ in range(_NONCE_RETRIES):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)

    def failure(self) -> AcmeFailed:
        return problems.request_failure(self.status, self.problem, self.retry_after_seconds)

    def _record_response(self, response: requests.Response, **_options: object) -> None:
        self.status = response.status_code
        self.retry_after_seconds = _retry_after_seconds(response.headers.get("Retry-After", ""))
        try:
            self.problem = None if response.ok else problems.parse_problem(response.json())
        except requests.JSONDecodeError:
            self.problem = None


def _read_directory(url: str, network: _Network) -> messages.Directory | None:
    """Fetch the ACME directory. Return None if the response is not a directory."""
    try:
        directory = client.ClientV2.get_directory(url, network)
    except _MALFORMED_RESPONSE:
        return None
    return directory if "newOrder" in directory.to_partial_json() else None


class _Session:
    def __init__(self, account: AcmeAccount, network: _Network, directory: messages.Directory) -> None:
        self._account = account
        self._network = network
        self._client = client.ClientV2(directory, network)
        self._challenge_type = "http-01" if account.dns is None else "dns-01"

    def run(self, job: CaJob) -> AcmeOutcome:
        # Leave the contact unchanged while completing an order: a rejected email address would fail the order.
        self._register(updates_contact=not isinstance(job, CompleteOrder))
        match job:
            case PlaceOrder():
                return self._place_order(job)
            case CompleteOrder():
                try:
                    return self._complete_order(job)
                except errors.Error:
                    if self._network.status == HTTPStatus.NOT_FOUND:
                        return problems.ORDER_GONE
                    raise
            case CheckRenewal():
                return self._check_renewal(job.certificate_pem)

    def _register(self, *, updates_contact: bool) -> None:
        """Find the account of the key, or create it."""
        contact = self._account.contact
        request = messages.NewRegistration(contact=contact, terms_of_service_agreed=True)
        response = self._post(self._client.directory["newAccount"], request)
        url, registration = response.headers["Location"], messages.Registration.from_json(response.json())
        self._network.account = messages.RegistrationResource(uri=url, body=registration)
        if updates_contact and response.status_code == HTTPStatus.OK and tuple(registration.contact or ()) != contact:
            self._post(url, messages.UpdateRegistration(contact=contact))

    def _place_order(self, job: PlaceOrder) -> OrderPlaced | AcmeFailed:
        location = None
        if job.account.dns is not None:
            from pyswarm.manager.features.routes.certificates.dns_lookup import locate_record

            if isinstance(lookup := locate_record(job.host), AcmeFailed):
                return lookup
            location = replace(lookup, provider=job.account.dns.provider, secret=job.account.dns.secret)
        url, order = self._new_order(job)
        if url == job.abandoned_order_url and order.status == messages.STATUS_PENDING:
            # Let's Encrypt returns the same order for as long as it is pending, even if its validation never ends.
            for authorization_url in order.authorizations:
                self._post(authorization_url, messages.UpdateAuthorization(status=messages.STATUS_DEACTIVATED))
            url, order = self._new_order(job)
        if len(url) > _URL_LENGTH_MAX:
            raise ValueError("the order's URL is too long")
        record = None
        if order.status == messages.STATUS_PENDING:
            if location is not None:
                record = self._challenge_record(order, location)
            elif (failure := self._post_challenges(order)) is not None:
                return failure
        placed = AcmeOrder(self._account.directory, url, key_to_pem(new_key()))
        return OrderPlaced(replace(placed, dns_value=record.value if record else ""), record=record)

    def _challenge_record(self, order: messages.Order, location: ChallengeRecord) -> ChallengeRecord | None:
        """Return None if the name is still authorized, or has no such challenge, which completing the order reports."""
        (url,) = order.authorizations
        authorization = self._get_authorization(url)
        challenge = _challenge(authorization, self._challenge_type)
        if challenge is None or authorization.status != messages.STATUS_PENDING:
            return None
        return replace(location, value=challenge.chall.validation(self._network.key))

    def _new_order(self, job: PlaceOrder) -> tuple[str, messages.Order]:
        """Create an order. The library's `new_order` cannot name the certificate to replace (RFC 9773, section 5)."""
        url = self._client.directory["newOrder"]
        has_ari = "renewalInfo" in self._client.directory.to_partial_json()
        replaces = _ari_certificate_id(job.replaced_pem) if has_ari and job.replaced_pem else None
        identifiers = [messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=job.host)]
        try:
            response = self._post(url, _NewOrder(identifiers=identifiers, replaces=replaces))
        except errors.Error:
            failure = self._network.failure()
            if replaces is None or failure.kind == "rate-limited" or failure.retry_after_seconds:
                raise
            # Retry without `replaces`: a lost order may already have claimed it, and CAs report that differently.
            response = self._post(url, _NewOrder(identifiers=identifiers))
        return response.headers["Location"], messages.Order.from_json(response.json())

    def _post_challenges(self, order: messages.Order) -> AcmeFailed | None:
        """Request validation. It may already be running: Let's Encrypt shows a challenge as pending until it ends."""
        for url in order.authorizations:
            if (challenge := self._pending_challenge(url)) is None:
                continue
            try:
                self._post(challenge.uri, challenge.response(self._network.key))
            except errors.ConflictError:
                continue  # the validation is under way
            except messages.Error as error:
                # A validation that has ended since the last read has a result, which matters more than this error.
                failure = self._network.failure()
                if error.code != "malformed" or self._pending_challenge(url) is not None:
                    return failure
        return None

    def _pending_challenge(self, url: str) -> messages.ChallengeBody | None:
        authorization = self._get_authorization(url)
        challenge = _challenge(authorization, self._challenge_type)
        is_pending = challenge is not None and authorization.status == challenge.status == messages.STATUS_PENDING
        return challenge if is_pending else None

    def _complete_order(self, job: CompleteOrder) -> CertificateIssued | AcmeFailed:
        """Continue from whichever state the order is in."""
        deadline, interval = time.monotonic() + POLL_SECONDS, _POLL_INTERVAL_SECONDS_MIN
        may_post_challenge, is_finalized = job.may_post_challenge or job.record is not None, False
        while True:
            order, problem = messages.Order.from_json(self._get(job.order.url).json()), None
            # A replica may still show a finalized order as ready, and Let's Encrypt fails one that is finalized twice.
            if order.status == messages.STATUS_READY and not is_finalized:
                order, is_finalized = self._finalize(job, order), True
            if order.status == messages.STATUS_VALID and order.certificate:
                return CertificateIssued(job.order.key_pem + self._get(order.certificate).text)
            delay = max(interval, self._network.retry_after_seconds)
            if order.status == messages.STATUS_PENDING and may_post_challenge:
                if job.record is not None:
                    from pyswarm.manager.features.routes.certificates.dns_lookup import wait_for_record

                    if (failure := wait_for_record(job.record, PROPAGATION_SECONDS)) is not None:
                        return failure
                    time.sleep(job.wait_seconds)
                    deadline = time.monotonic() + POLL_SECONDS
                if (failure := self._post_challenges(order)) is not None:
                    return failure
                may_post_challenge = False
            if order.status not in (messages.STATUS_READY, messages.STATUS_PROCESSING):
                authorizations = [self._get_authorization(url) for url in order.authorizations]
                if (failure := _order_failure(order, authorizations, self._challenge_type)) is not None:
                    return failure
                problem = next(
                    filter(None, (_challenge_problem(a, self._challenge_type) for a in authorizations)), None
                )
                delay = max(delay, self._network.retry_after_seconds)
            if time.monotonic() + delay > deadline:
                return problems.unfinished_order(problem, delay)
            time.sleep(delay)
            interval = min(2 * interval, _POLL_INTERVAL_SECONDS_MAX)

    def _finalize(self, job: CompleteOrder, order: messages.Order) -> messages.Order:
        csr_pem = crypto_util.make_csr(job.order.key_pem.encode(), [job.host])
        resource = messages.OrderResource(body=order, uri=job.order.url, csr_pem=csr_pem)
        return self._client.begin_finalization(resource).body

    def _check_renewal(self, certificate_pem: str) -> RenewalAdvice:
        try:
            renew_at, check_at = self._client.renewal_time(certificate_pem.encode())
        except errors.ARIError as error:
            renew_at, check_at = None, error.retry_after
        seconds = max(check_at.timestamp() - time.time(), self._network.retry_after_seconds)
        return RenewalAdvice(renew_at.timestamp() if renew_at else None, seconds)

    def _get_authorization(self, url: str) -> messages.Authorization:
        authorization: messages.Authorization = messages.Authorization.from_json(self._get(url).json())
        return authorization

    def _get(self, url: str) -> requests.Response:
        """Send a POST-as-GET."""
        for seconds in _NOT_FOUND_DELAYS_SECONDS:
            try:
                return self._post(url, None)
            except errors.Error:
                if self._network.status != HTTPStatus.NOT_FOUND:
                    raise
            time.sleep(seconds)
        return self._post(url, None)

    def _post(self, url: str, body: JSONDeSerializable | None) -> requests.Response:
        return self._network.post(url, body, new_nonce_url=self._client.directory["newNonce"])


def _order_failure(
    order: messages.Order, authorizations: list[messages.Authorization], challenge_type: str
) -> AcmeFailed | None:
    """Return None while the order can still succeed. Let's Encrypt puts a validation's error in the challenge only."""
    for authorization in authorizations:
        if authorization.status == messages.STATUS_PENDING:
            if _challenge(authorization, challenge_type) is None:
                return AcmeFailed(
                    "refused",
                    f"the CA offers no {challenge_type.upper()} challenge for this name",
                    problems.OWN_CERTIFICATE_REMEDY,
                )
        elif authorization.status != messages.STATUS_VALID and (
            problem := _challenge_problem(authorization, challenge_type)
        ):
            return problems.validation_failure(problem, is_dns=challenge_type == "dns-01")
    if order.status == messages.STATUS_PENDING:
        return None
    problem = _problem_of(order.error)
    return problems.ORDER_GONE if problem is None else problems.refusal(problem)


def _challenge(authorization: messages.Authorization, challenge_type: str) -> messages.ChallengeBody | None:
    return next((body for body in authorization.challenges or () if body.chall.typ == challenge_type), None)


def _challenge_problem(authorization: messages.Authorization, challenge_type: str) -> problems.AcmeProblem | None:
    challenge = _challenge(authorization, challenge_type)
    return None if challenge is None else _problem_of(challenge.error)


def _problem_of(error: messages.Error | None) -> problems.AcmeProblem | None:
    return None if error is None else problems.parse_problem(error.to_json())


def _ari_certificate_id(certificate_pem: str) -> str | None:
    """Return the ARI certificate id (RFC 9773, section 4.1). The library's function for this is private."""
    certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
    try:
        key_id = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return None
    # As in DER, a number whose highest bit is set gets a leading zero byte.
    serial = certificate.serial_number.to_bytes(certificate.serial_number.bit_length() // 8 + 1, signed=True)
    return f"{b64encode(key_id).decode()}.{b64encode(serial).decode()}" if key_id else None


def _retry_after_seconds(header: str) -> float:
    """Parse seconds or a date; 0 if it is neither. The library's parser reads a date as local time."""
    try:
        date = parsedate_tz(header)
        return max(0.0, mktime_tz(date) - time.time() if date else float(int(header)))
    except (ValueError, OverflowError):
        return 0.0
