"""Explain a failed delivery from an exception's type or a status code (no I/O).

The messages of exceptions and the responses of servers are never used, because they may quote the URL or a credential.
"""

import os
import smtplib
import socket
import ssl
from collections.abc import Iterator
from http.client import responses
from typing import Final

from pyswarm.manager.features.alerts.delivery_jobs import DeliveryResult

_REPLACE: Final = "To change the URL, remove the destination and add it again."
_REACH: Final = "Check the URL's host and port, that the server is running, and that the managers can reach it."
_TLS_MODE: Final = "Check the URL's scheme and port. Mail on port 465 needs mode=ssl, and on port 587 mode=starttls."


def explain_status(status: int) -> DeliveryResult:
    if status in (401, 403, 404, 410):
        remedy = f"Check the URL's token, password and path, and that the webhook still exists. {_REPLACE}"
    elif status < 400:
        remedy = f"Redirects are not followed: use the final URL. {_REPLACE}"
    elif status == 429 or status >= 500:
        remedy = "The service is overloaded or down. Check its status, and try again later."
    else:
        remedy = (
            "Check the URL's channel or recipient. A plain https:// URL receives pyswarm's own JSON, so a chat needs "
            f"its own scheme, such as mmosts://HOST/TOKEN for Mattermost. {_REPLACE}"
        )
    return DeliveryResult(f"the server answered with HTTP status {status} {responses.get(status, '')}".strip(), remedy)


def explain_error(error: BaseException) -> DeliveryResult:
    """Explain the innermost cause that is known: requests and smtplib wrap the socket's errors."""
    explanations = filter(None, map(_explain_cause, reversed(list(_causes(error)))))
    return next(explanations, DeliveryResult(f"the request failed with {type(error).__name__}", _REACH))


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__


def _explain_cause(error: BaseException) -> DeliveryResult | None:
    match error:
        case socket.gaierror():
            return DeliveryResult("the DNS lookup of the host failed", "Check the URL's host, and the managers' DNS.")
        case ssl.SSLCertVerificationError():
            # The text for a mismatch names the host.
            is_mismatch = "mismatch" in error.verify_message
            return DeliveryResult(
                f"the server's TLS certificate was rejected: {'wrong name' if is_mismatch else error.verify_message}",
                "Use the name in the certificate, and keep it renewed. Install a private CA on every manager with "
                "update-ca-certificates.",
            )
        case ssl.SSLError():
            return DeliveryResult(f"the TLS handshake failed: {error.reason or 'connection closed'}", _TLS_MODE)
        case TimeoutError():
            return DeliveryResult("the server did not answer in time", _REACH)
        case smtplib.SMTPAuthenticationError():
            return DeliveryResult(
                f"the mail server rejected the login (SMTP {error.smtp_code})",
                f"Check the user and the password; many providers need an app password. {_REPLACE}",
            )
        case smtplib.SMTPRecipientsRefused():
            code = min(code for code, _ in error.recipients.values())
            return DeliveryResult(
                f"the mail server rejected a recipient (SMTP {code})",
                f"Check to= in the URL, and whether the server needs a login. {_REPLACE}",
            )
        case smtplib.SMTPResponseException():
            return DeliveryResult(
                f"the mail server rejected the sender or the message (SMTP {error.smtp_code})",
                f"Check from= in the URL, and whether the server needs mailtos:// and a login. {_REPLACE}",
            )
        case smtplib.SMTPNotSupportedError():
            return DeliveryResult("the mail server does not offer STARTTLS or a login", _TLS_MODE)
        case smtplib.SMTPServerDisconnected() | ConnectionResetError():
            return DeliveryResult("the server closed the connection", _TLS_MODE)
        case OSError(errno=int(number)):
            return DeliveryResult(f"the connection failed: {os.strerror(number).lower()}", _REACH)
    return None
