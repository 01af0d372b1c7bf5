"""Talk to an ACME server (RFC 8555) with Certbot's `acme` library. Blocks, so the manager never imports this.

The proxy answers HTTP-01 challenges from the account's thumbprint alone, so nothing is installed for a challenge.
"""

import os
import time
from email.utils import mktime_tz, parsedate_tz
from typing import Any, Final

import requests
from acme import challenges, client, crypto_util, errors, messages
from josepy.errors import Error as JoseError
from josepy.interfaces import JSONDeSerializable
from josepy.jwa import ES256
from josepy.jwk import JWKEC

from pyswarm.common.printable import escape_line
from pyswarm.manager.ca.root import key_from_pem, key_to_pem, new_key
from pyswarm.manager.routes.certificates.jobs import (
    AcmeAccount,
    AcmeFailed,
    AcmeJob,
    AcmeOutcome,
    CertificateIssued,
    CheckRenewal,
    CompleteOrder,
    OrderPlaced,
    PlaceOrder,
    RenewalAdvice,
)
from pyswarm.manager.routes.certificates.tls_adapter import TlsAdapter
from pyswarm.proto.model.routes import AcmeOrder

POLL_SECONDS: Final = 45.0
"""An order that takes longer is continued by a later job."""

_REQUEST_SECONDS: Final = 20
_NONCE_RETRIES: Final = 4
_TEXT_LENGTH_MAX: Final = 300
_URL_LENGTH_MAX: Final = 2048

_MALFORMED_RESPONSE: Final = (errors.Error, JoseError, ValueError, KeyError, TypeError, AttributeError)
"""The library does not validate the shape of the JSON that it receives."""

_RETRY_REMEDY: Final = "The request is repeated automatically."
_DIRECTORY_REMEDY: Final = "Check the CA's status and URL: `pyswarm proxy update --acme-directory URL`."
_DNS_REMEDY: Final = "Point all of the name's public A records at nodes, and remove its AAAA records."
_EMAIL_REMEDY: Final = "Set another address: `pyswarm proxy update --acme-email ADDRESS`."
_OWN_REMEDY: Final = "Correct that, or give the route your own certificate with `certificate: SECRET`."
_REFUSALS: Final = {
    "dns": ("the name does not resolve for the CA", _DNS_REMEDY),
    "connection": ("the CA cannot connect to port 80", f"Open port 80 to the internet. {_DNS_REMEDY}"),
    "caa": ("a CAA record forbids this CA", "Add the CA to the domain's CAA records."),
    "rejectedIdentifier": ("the CA does not issue for this name", _OWN_REMEDY),
    "invalidContact": ("the CA refused the email address", _EMAIL_REMEDY),
    "unsupportedContact": ("the CA refused the email address", _EMAIL_REMEDY),
    "externalAccountRequired": ("the CA requires external account binding, which is not supported", _DIRECTORY_REMEDY),
}


def call_ca(job: AcmeJob) -> AcmeOutcome:
    network = _Network(job.account)
    # requests takes CA certificates only as a path.
    with network.session, open(os.memfd_create("acme-ca"), "wb", buffering=0) as ca_file:
        if job.account.ca_pem:
            ca_file.write(job.account.ca_pem.encode())
            network.verify_ssl = f"/proc/self/fd/{ca_file.fileno()}"  # type: ignore[assignment]
        try:
            return _Session(job.account, network).run(job)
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
                f"Allow DNS and outgoing HTTPS on the managers. {_DIRECTORY_REMEDY}",
            )
        except (requests.RequestException, *_MALFORMED_RESPONSE) as error:
            return _request_failure(error, network.status, network.retry_after_seconds)


class _Network(client.ClientNetwork):
    """Remembers the last response's status and Retry-After, which the library's errors lack."""

    def __init__(self, account: AcmeAccount) -> None:
        key = JWKEC(key=key_from_pem(account.key_pem))
        super().__init__(key, alg=ES256, user_agent="pyswarm", timeout=_REQUEST_SECONDS)
        self.status = 0
        self.retry_after_seconds = 0.0
        self.session.mount("https://", TlsAdapter())
        self.session.hooks["response"].append(self._remember)

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        """The library retries a rejected nonce only once."""
        for _ in range(_NONCE_RETRIES):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)

    def _remember(self, response: requests.Response, **_options: object) -> None:
        self.status = response.status_code
        self.retry_after_seconds = _retry_after_seconds(response.headers.get("Retry-After", ""))


class _Session:
    def __init__(self, account: AcmeAccount, network: _Network) -> None:
        self._account = account
        self._network = network
        self._client = client.ClientV2(client.ClientV2.get_directory(account.directory, network), network)

    def run(self, job: AcmeJob) -> AcmeOutcome:
        self._register()
        match job:
            case PlaceOrder():
                return self._place_order(job.host)
            case CompleteOrder():
                return self._complete_order(job.host, job.order)
            case CheckRenewal():
                return self._check_renewal(job.certificate_pem)

    def _register(self) -> None:
        """Create the key's account or find it, and update its contact."""
        contact = (f"mailto:{self._account.email}",) if self._account.email else ()
        request = messages.NewRegistration(contact=contact, terms_of_service_agreed=True)
        response = self._post(self._client.directory["newAccount"], request)
        url, registration = response.headers["Location"], messages.Registration.from_json(response.json())
        self._network.account = messages.RegistrationResource(uri=url, body=registration)
        if response.status_code == 200 and tuple(registration.contact or ()) != contact:
            self._post(url, messages.UpdateRegistration(contact=contact))

    def _place_order(self, host: str) -> OrderPlaced:
        # The library's `new_order` makes further requests, and loses the order's URL if one of them fails.
        request = messages.NewOrder(identifiers=[messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=host)])
        url = self._post(self._client.directory["newOrder"], request).headers["Location"]
        if len(url) > _URL_LENGTH_MAX:
            raise ValueError("the order's URL is too long")
        return OrderPlaced(AcmeOrder(directory=self._account.directory, url=url, key_pem=key_to_pem(new_key())))

    def _complete_order(self, host: str, stored: AcmeOrder) -> CertificateIssued | AcmeFailed:
        """Continue from whichever state the order is in."""
        deadline, interval = time.monotonic() + POLL_SECONDS, 0.1
        while True:
            order = messages.Order.from_json(self._post(stored.url).json())
            if order.status == messages.STATUS_VALID and order.certificate:
                return CertificateIssued(stored.key_pem + self._post(order.certificate).text)
            if order.status == messages.STATUS_READY:
                csr_pem = crypto_util.make_csr(stored.key_pem.encode(), [host])
                self._client.begin_finalization(messages.OrderResource(body=order, uri=stored.url, csr_pem=csr_pem))
            elif order.status != messages.STATUS_PROCESSING:
                for url in order.authorizations:
                    if (failure := self._authorize(url)) is not None:
                        return failure
                if order.status != messages.STATUS_PENDING:
                    expired = AcmeFailed("refused", "the order is no longer valid", _RETRY_REMEDY)
                    return expired if order.error is None else _refusal(order.error)
            delay = max(interval, self._network.retry_after_seconds)
            if time.monotonic() + delay > deadline:
                return AcmeFailed("unavailable", "the CA has not completed the order yet", _RETRY_REMEDY, delay)
            time.sleep(delay)
            interval = min(2 * interval, 3.0)

    def _authorize(self, url: str) -> AcmeFailed | None:
        """Ask for validation unless it has begun, and return its failure if it has failed."""
        authorization = messages.Authorization.from_json(self._post(url).json())
        if authorization.status == messages.STATUS_VALID:
            return None
        challenge = next((each for each in authorization.challenges if isinstance(each.chall, challenges.HTTP01)), None)
        if challenge is None:
            return AcmeFailed("refused", "the CA offers no HTTP-01 challenge for this name", _OWN_REMEDY)
        if authorization.status == messages.STATUS_INVALID and challenge.error is not None:
            # The detail is left out: CAs quote the response that they got.
            default = ("the CA did not get the proxy's answer to its challenge", _DNS_REMEDY)
            return AcmeFailed("refused", *_REFUSALS.get(challenge.error.code or "", default))
        if authorization.status == challenge.status == messages.STATUS_PENDING:
            self._post(challenge.uri, challenge.response(self._network.key))
        return None

    def _check_renewal(self, certificate_pem: str) -> RenewalAdvice:
        try:
            renew_at, check_at = self._client.renewal_time(certificate_pem.encode())
        except errors.ARIError as error:
            renew_at, check_at = None, error.retry_after
        return RenewalAdvice(renew_at.timestamp() if renew_at else None, check_at.timestamp() - time.time())

    def _post(self, url: str, body: JSONDeSerializable | None = None) -> requests.Response:
        """Without a body, this is a POST-as-GET."""
        return self._network.post(url, body, new_nonce_url=self._client.directory["newNonce"])


def _request_failure(error: Exception, status: int, retry_after_seconds: float) -> AcmeFailed:
    problem = error if isinstance(error, messages.Error) and str(error.typ).startswith(messages.ERROR_PREFIX) else None
    code = problem.code if problem is not None else None
    if status == 429 or code == "rateLimited":
        message = f"the CA's rate limit is reached{_detail(problem)}"
        remedy = "Wait for the next attempt, or give the route your own certificate with `certificate: SECRET`."
        return AcmeFailed("rate-limited", message, remedy, retry_after_seconds)
    if status >= 500 or code in ("badNonce", "orderNotReady"):
        message = f"the ACME server failed with HTTP status {status}{_detail(problem)}"
        return AcmeFailed("unavailable", message, _RETRY_REMEDY, retry_after_seconds)
    if problem is not None:
        return _refusal(problem, retry_after_seconds)
    message = f"the ACME server sent an unexpected response (HTTP status {status})"
    return AcmeFailed("refused" if status >= 400 else "unavailable", message, _DIRECTORY_REMEDY, retry_after_seconds)


def _refusal(problem: messages.Error, retry_after_seconds: float = 0.0) -> AcmeFailed:
    cause, remedy = _REFUSALS.get(problem.code or "", ("the CA refused the request", _OWN_REMEDY))
    return AcmeFailed("refused", cause + _detail(problem), remedy, retry_after_seconds)


def _detail(problem: messages.Error | None) -> str:
    if problem is None or not problem.detail:
        return ""
    return ": " + escape_line(str(problem.detail)[:_TEXT_LENGTH_MAX].encode(errors="replace").decode())


def _retry_after_seconds(header: str) -> float:
    """Parse seconds or a date; 0 if it is neither. The library's parser takes a date for local time."""
    try:
        date = parsedate_tz(header)
        return max(0.0, mktime_tz(date) - time.time() if date else float(int(header)))
    except (ValueError, OverflowError):
        return 0.0
