"""Sign a request with AWS Signature Version 4 (pure). A test compares it with botocore's signer."""

import hashlib
import hmac
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

_DEFAULT_PORTS = {"https": ":443", "http": ":80"}


@dataclass(frozen=True)
class Credentials:
    key_id: str
    secret: str = field(repr=False)
    token: str = field(repr=False)


def sign_request(
    url: str,
    headers: Mapping[str, str],
    body: bytes,
    *,
    credentials: Credentials,
    region: str,
    service: str,
    now: float,
    method: str = "POST",
) -> dict[str, str]:
    """Return all headers to send, including the given ones."""
    parts = urlsplit(url)
    timestamp = datetime.fromtimestamp(now, UTC).strftime("%Y%m%dT%H%M%SZ")
    canonical_headers = {name.lower(): " ".join(value.split()) for name, value in headers.items()}
    canonical_headers["host"] = parts.netloc.lower().removesuffix(_DEFAULT_PORTS.get(parts.scheme, ""))
    canonical_headers["x-amz-date"] = timestamp
    if credentials.token:
        canonical_headers["x-amz-security-token"] = credentials.token
    names = ";".join(sorted(canonical_headers))
    lines = [f"{name}:{canonical_headers[name]}" for name in sorted(canonical_headers)]
    query = urlencode(sorted(parse_qsl(parts.query, keep_blank_values=True)), quote_via=quote)
    request = "\n".join([method, quote(parts.path or "/"), query, *lines, "", names, hashlib.sha256(body).hexdigest()])
    scope = (timestamp[:8], region, service, "aws4_request")
    key = f"AWS4{credentials.secret}".encode()
    for part in scope:
        key = hmac.digest(key, part.encode(), "sha256")
    string_to_sign = "\n".join(
        ["AWS4-HMAC-SHA256", timestamp, "/".join(scope), hashlib.sha256(request.encode()).hexdigest()]
    )
    signature = hmac.digest(key, string_to_sign.encode(), "sha256").hex()
    parameters = f"Credential={credentials.key_id}/{'/'.join(scope)}, SignedHeaders={names}, Signature={signature}"
    return {**canonical_headers, "authorization": f"AWS4-HMAC-SHA256 {parameters}"}
