"""Problem documents, and the checks of a signed request (RFC 8555, section 6). Only ES256 is accepted."""

import base64
import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from lib.fakes.http_server import Reply

Json = dict[str, Any]


class Problem(Exception):
    def __init__(self, status: int, code: str, detail: str, *, retry_after: str = "", **fields: object) -> None:
        self.document = {"type": f"urn:ietf:params:acme:error:{code}", "detail": detail, "status": status, **fields}
        headers = {"Content-Type": "application/problem+json"} | ({"Retry-After": retry_after} if retry_after else {})
        self.reply: Reply = (status, headers, self.document)


@dataclass(frozen=True)
class SignedRequest:
    """`payload` is None for a POST-as-GET."""

    jwk: Json
    payload: Json | None


def verify_jws(body: bytes, *, url: str, nonces: set[str], accounts: Mapping[str, Json] | None) -> SignedRequest:
    """Consume the nonce. `accounts` has the keys by account URL; it is None where the request must embed its key."""
    try:
        jws = json.loads(body)
        if set(jws) != {"protected", "payload", "signature"}:
            raise Problem(400, "malformed", "expected a flattened JWS without an unprotected header")
        header = json.loads(decode(jws["protected"]))
        if header["alg"] != "ES256":
            raise Problem(400, "badSignatureAlgorithm", "expected ES256", algorithms=["ES256"])
        if header.keys() & {"jwk", "kid"} != {"jwk" if accounts is None else "kid"}:
            raise Problem(400, "malformed", "newAccount needs jwk, all other requests need kid, and none has both")
        jwk = header["jwk"] if accounts is None else accounts.get(header["kid"])
        if jwk is None:
            raise Problem(400, "accountDoesNotExist", "no such account")
        _verify_signature(jwk, f"{jws['protected']}.{jws['payload']}".encode(), decode(jws["signature"]))
        if header.get("nonce") not in nonces:
            raise Problem(400, "badNonce", "the nonce is unknown or was used before")
        nonces.remove(header["nonce"])
        if header["url"] != url:
            raise Problem(400, "malformed", "the JWS was signed for another URL")
        return SignedRequest(jwk, json.loads(decode(jws["payload"])) if jws["payload"] else None)
    except (ValueError, KeyError, InvalidSignature) as error:
        raise Problem(400, "malformed", f"invalid JWS: {error!r}") from error


def thumbprint(jwk: Json) -> str:
    members = json.dumps({name: jwk[name] for name in ("crv", "kty", "x", "y")}, separators=(",", ":"))
    return encode(hashlib.sha256(members.encode()).digest())


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def decode(text: str) -> bytes:
    if not re.fullmatch(r"[A-Za-z0-9_-]*", text):
        raise ValueError("not base64url without padding")
    return base64.urlsafe_b64decode(text + "==")


def _verify_signature(jwk: Json, message: bytes, signature: bytes) -> None:
    x, y = decode(jwk["x"]), decode(jwk["y"])
    if (jwk["kty"], jwk["crv"], len(x), len(y), len(signature)) != ("EC", "P-256", 32, 32, 64):
        raise ValueError("expected a P-256 key, and numbers with their leading zeros")
    key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), b"\x04" + x + y)
    r, s = int.from_bytes(signature[:32]), int.from_bytes(signature[32:])
    key.verify(encode_dss_signature(r, s), message, ec.ECDSA(hashes.SHA256()))
