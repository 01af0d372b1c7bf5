"""Turn an ACME server's problem documents (RFC 8555, section 6.7) into failures with a cause and a remedy (pure)."""

from typing import Final

import msgspec
from msgspec import Struct

from pyswarm.common.printable import escape_line
from pyswarm.manager.features.routes.certificates.jobs import AcmeFailed

RETRY_REMEDY: Final = "The request is repeated automatically."
DIRECTORY_REMEDY: Final = "Check the CA's status and URL: `pyswarm proxy update --acme-directory URL`."
OWN_CERTIFICATE_REMEDY: Final = (
    "Fix what the CA reports, or give the route your own certificate with `certificate: SECRET`."
)
ORDER_GONE: Final = AcmeFailed("refused", "the order is no longer valid", RETRY_REMEDY)

_TYPE_PREFIX: Final = "urn:ietf:params:acme:error:"
_EXPLANATION_BYTES_MAX: Final = 2048
"""The limit on the CA's explanation, which is stored with each failure. Let's Encrypt's longest is about 1,000 bytes,
including the link that unpauses a name.
"""

_DNS_REMEDY: Final = "Point all of the name's public A and AAAA records at nodes."
_EMAIL_REMEDY: Final = "Set another address: `pyswarm proxy update --acme-email ADDRESS`."
_WAIT_REMEDY: Final = "Wait for the next attempt, or give the route your own certificate with `certificate: SECRET`."
_PAUSE_REMEDY: Final = (
    "If the CA has paused the name, waiting does not help: repair its DNS records and port 80, then open the link in "
    "the CA's message. Otherwise wait for the next attempt."
)
_RATE_LIMIT: Final = "the CA's rate limit is reached"
_CAUSES: Final = {
    "dns": ("the name does not resolve for the CA", _DNS_REMEDY),
    "connection": ("the CA cannot connect to port 80", f"Open port 80 to the internet. {_DNS_REMEDY}"),
    "caa": ("a CAA record forbids this CA", "Add the CA to the domain's CAA records."),
    "rejectedIdentifier": ("the CA does not issue for this name", OWN_CERTIFICATE_REMEDY),
    "invalidContact": ("the CA refused the email address", _EMAIL_REMEDY),
    "unsupportedContact": ("the CA refused the email address", _EMAIL_REMEDY),
    "externalAccountRequired": ("the CA requires external account binding, which is not supported", DIRECTORY_REMEDY),
    "rateLimited": (_RATE_LIMIT, _WAIT_REMEDY),
    "serverInternal": ("the CA had an internal error", RETRY_REMEDY),
}

_TRANSIENT_CODES: Final = ("badNonce", "orderNotReady", "accountDoesNotExist")
"""Each job registers the account first, so a missing account is one that a database replica does not have yet."""


class Identifier(Struct, frozen=True):
    value: str


class AcmeProblem(Struct, frozen=True):
    """`instance` is the page that the user must visit for `userActionRequired`."""

    type: str = ""
    detail: str | None = None
    instance: str | None = None
    identifier: Identifier | None = None
    subproblems: "tuple[AcmeProblem, ...] | None" = None

    @property
    def code(self) -> str:
        return self.type.removeprefix(_TYPE_PREFIX)


def parse_problem(document: object) -> AcmeProblem | None:
    """Return None unless this is an ACME problem document, so that other servers' responses are never shown."""
    try:
        problem = msgspec.convert(document, AcmeProblem)
    except msgspec.ValidationError:
        return None
    return problem if problem.type.startswith(_TYPE_PREFIX) else None


def request_failure(status: int, problem: AcmeProblem | None, retry_after_seconds: float) -> AcmeFailed:
    code = problem.code if problem is not None else ""
    if status == 429 or code == "rateLimited":
        # Let's Encrypt reports a paused name as a rate limit. Only the missing Retry-After tells them apart.
        remedy = _PAUSE_REMEDY if problem is not None and not retry_after_seconds else _WAIT_REMEDY
        return AcmeFailed("rate-limited", _with_details(_RATE_LIMIT, problem), remedy, retry_after_seconds)
    if status >= 500 or code in _TRANSIENT_CODES:
        error = _with_details(f"the ACME server failed with HTTP status {status}", problem)
        return AcmeFailed("unavailable", error, RETRY_REMEDY, retry_after_seconds)
    if problem is not None:
        return refusal(problem, retry_after_seconds)
    error = f"the ACME server sent an unexpected response (HTTP status {status})"
    return AcmeFailed("refused" if status >= 400 else "unavailable", error, DIRECTORY_REMEDY, retry_after_seconds)


def directory_failure(status: int, problem: AcmeProblem | None, retry_after_seconds: float) -> AcmeFailed:
    """Describe a failure to read the directory. No order was placed yet, so it never counts as a refused order."""
    if status == 429 or status >= 500:
        return request_failure(status, problem, retry_after_seconds)
    error = _with_details(f"the URL is not an ACME directory (HTTP status {status})", problem)
    return AcmeFailed("unavailable", error, DIRECTORY_REMEDY, retry_after_seconds)


def refusal(problem: AcmeProblem, retry_after_seconds: float = 0.0) -> AcmeFailed:
    cause, remedy = _CAUSES.get(problem.code, ("the CA refused the request", OWN_CERTIFICATE_REMEDY))
    return AcmeFailed("refused", _with_details(cause, problem), remedy, retry_after_seconds)


def validation_failure(problem: AcmeProblem, *, is_dns: bool = False) -> AcmeFailed:
    if is_dns and problem.code != "caa":
        return AcmeFailed(
            "refused",
            _with_details("the CA did not find the TXT record of its challenge", problem),
            "The CA may see the record later than the managers, so the next order waits longer. An admin can set the "
            "wait: `pyswarm proxy update --dns-wait 2m`. If that does not help, check the domain's delegation and "
            "DNSSEC from outside, and that the managers see the public zone.",
        )
    cause, remedy = _CAUSES.get(problem.code, ("the CA did not get the proxy's answer to its challenge", _DNS_REMEDY))
    return AcmeFailed("refused", _with_details(cause, problem), remedy)


def unfinished_order(problem: AcmeProblem | None, retry_after_seconds: float) -> AcmeFailed:
    """Describe an order that is still pending. `problem` is the last error of a validation that the CA is retrying."""
    error = _with_details("the CA has not completed the order yet", problem)
    return AcmeFailed("unavailable", error, RETRY_REMEDY, retry_after_seconds)


def _with_details(cause: str, problem: AcmeProblem | None) -> str:
    if problem is None:
        return cause
    text = "; ".join(map(_describe, (problem, *(problem.subproblems or ()))))
    encoded = escape_line(text).encode(errors="replace")
    suffix = " [cut]" if len(encoded) > _EXPLANATION_BYTES_MAX else ""
    return f"{cause}: {encoded[:_EXPLANATION_BYTES_MAX].decode(errors='ignore')}{suffix}"


def _describe(problem: AcmeProblem) -> str:
    """Describe a problem. The code comes last, so that no punctuation directly follows a link in the detail."""
    name = f"{problem.identifier.value}:" if problem.identifier else ""
    return " ".join(filter(None, (name, problem.detail, problem.instance, f"({problem.code})")))
