"""The server's resources: accounts, orders, authorizations and certificates."""

import math
import secrets
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lib.fakes.http_server import Reply, Request, serving
from lib.fakes.strict_ca.issuer import Issuer, key_of_csr
from lib.fakes.strict_ca.limits import Limits
from lib.fakes.strict_ca.protocol import Json, Problem, SignedRequest, thumbprint, verify_jws
from lib.fakes.strict_ca.validation import validate
from lib.routes.pebble import write_server_certificate

UNPAUSE_URL = "https://portal.ca.invalid/sfe/v1/unpause?jwt=" + ".".join(("h" * 20, "p" * 220, "s" * 43))
_DAY = 86400


@contextmanager
def running_strict_ca(directory: Path, listener: socket.socket | None = None, **options: Any) -> Iterator["StrictCA"]:
    """The default listener is on loopback. `options` are those of StrictCA."""
    listener = listener or socket.create_server(("127.0.0.1", 0))
    address, port = listener.getsockname()
    ca_pem = write_server_certificate(pem := directory / "strict-ca.pem", address)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    with ThreadPoolExecutor() as validators:
        ca = StrictCA(f"https://{address}:{port}", ca_pem, validators, **options)
        with serving(ca.reply, context.wrap_socket(listener, server_side=True)):
            yield ca


@dataclass
class Authorization:
    id: str
    owner: str
    host: str
    token: str
    expires_at: float
    status: str = "pending"
    error: Problem | None = None
    validation: Future[Problem | None] | None = None
    validated_at: float = math.inf


@dataclass
class Order:
    id: str
    authorization: Authorization
    expires_at: float
    replaces: str
    error: Problem | None = None
    certificate_id: str = ""
    issued_at: float = math.inf
    stale_reads: int = 0


@dataclass
class Certificate:
    owner: str
    host: str
    chain_pem: str
    renewal_window: tuple[float, float]


class StrictCA:
    """`ca_pem` verifies the server itself, and `root_pem()` what it issues. `hosts` maps names to their addresses.

    Tests may change the public attributes between requests.
    """

    def __init__(
        self,
        base_url: str,
        ca_pem: str,
        validators: ThreadPoolExecutor,
        *,
        hosts: Mapping[str, str],
        http_port: int = 80,
        new_socket: Callable[[], socket.socket] = socket.socket,
        now: Callable[[], float] = time.time,
        lifetime_seconds: int = 90 * _DAY,
    ) -> None:
        self.directory_url, self.ca_pem = f"{base_url}/directory", ca_pem
        self.validation_seconds = 3.0
        self.finalization_seconds = 3
        self.finalization_error: Problem | None = None
        self.stale_reads = 0
        """How often a finalized order is still read as ready, as from a database replica that lags."""
        self.bad_nonce_interval = 5
        self.limits = Limits()
        self.paused_hosts: set[str] = set()
        self.faults: dict[str, list[Reply]] = {}
        """By resource, replies that replace the next real ones."""
        self.requests: list[tuple[str, int]] = []
        """The resource and the status of each request, except those with a bad nonce."""
        self.orders: dict[str, Order] = {}
        self.authorizations: dict[str, Authorization] = {}
        self.certificates: dict[str, Certificate] = {}
        self._base_url, self._validators, self._hosts, self._http_port = base_url, validators, hosts, http_port
        self._new_socket, self._now, self._lifetime_seconds = new_socket, now, lifetime_seconds
        self._issuer = Issuer(now())
        self._accounts: dict[str, Json] = {}
        self._nonces: set[str] = set()
        self._posts = 0
        self._lock = threading.Lock()

    def root_pem(self) -> str:
        return self._issuer.root_pem

    def order_count(self) -> int:
        return len(self.orders)

    def order_polls(self) -> int:
        return len(self.statuses("order"))

    def statuses(self, resource: str) -> list[int]:
        return [status for name, status in self.requests if name == resource]

    def reply(self, request: Request) -> Reply:
        resource, _, id = request.path[1:].partition("/")
        with self._lock:
            self._finish_validations()
            try:
                status, headers, body = self._route(request, resource, id)
            except Problem as problem:
                status, headers, body = problem.reply
            if not (isinstance(body, dict) and str(body.get("type")).endswith(":badNonce")):
                self.requests.append((resource, status))
            if request.command != "GET":
                self._nonces.add(nonce := secrets.token_urlsafe(24))
                headers = {"Replay-Nonce": nonce, **headers}
            return status, {"Content-Type": "application/json", **headers}, body

    def _route(self, request: Request, resource: str, id: str) -> Reply:
        if not request.headers.get("User-Agent"):
            raise Problem(400, "malformed", "a User-Agent is required")
        signed = self._verify(request, resource) if request.command == "POST" else None
        if faults := self.faults.get(resource):
            return faults.pop(0)
        match resource, signed:
            case "directory", None:
                urls = {name: f"{self._base_url}/{name}" for name in ("newNonce", "newAccount", "newOrder")}
                meta = {"termsOfService": self._url("terms", "1"), "profiles": {"classic": "the default"}}
                return 200, {}, {**urls, "renewalInfo": f"{self._base_url}/renewalInfo", "meta": meta, "Zx9": "random"}
            case "newNonce", None:
                return 200, {}, ""
            case "renewalInfo", None:
                start, end = map(_rfc3339, _find(self.certificates, id).renewal_window)
                return 200, {"Retry-After": "21600"}, {"suggestedWindow": {"start": start, "end": end}}
            case _, None:
                raise Problem(405, "malformed", "this resource needs a POST")
        owner, payload = thumbprint(signed.jwk), signed.payload
        match resource, payload:
            case "newAccount", dict():
                return self._new_account(signed.jwk, payload)
            case "account", _:  # an update of the contact succeeds and has no effect
                return 200, {}, {"status": "valid", "key": signed.jwk}
            case "newOrder", dict():
                return self._order_reply(201, self._new_order(owner, payload))
            case "order", None:
                return self._get_order(_find(self.orders, id, owner))
            case "finalize", dict():
                return self._finalize(_find(self.orders, id, owner), signed.jwk, payload)
            case "authorization", _:
                return self._authorization(_find(self.authorizations, id, owner), payload)
            case "challenge", _:
                return self._challenge(_find(self.authorizations, id, owner), payload)
            case "certificate", None:
                chain_pem = _find(self.certificates, id, owner).chain_pem
                return 200, {"Content-Type": "application/pem-certificate-chain"}, chain_pem
        raise Problem(400, "malformed", "wrong payload for this resource")

    def _verify(self, request: Request, resource: str) -> SignedRequest:
        if request.headers.get("Content-Type") != "application/jose+json":
            raise Problem(400, "malformed", "the Content-Type must be application/jose+json")
        self._posts += 1
        if self._posts % self.bad_nonce_interval == 0:
            self._nonces.clear()  # as when a nonce server restarts
        accounts = None if resource == "newAccount" else self._accounts
        return verify_jws(request.body, url=self._base_url + request.path, nonces=self._nonces, accounts=accounts)

    def _new_account(self, jwk: Json, payload: Json) -> Reply:
        """Contacts are checked for a new account, and never stored."""
        url = self._url("account", thumbprint(jwk))
        is_new = url not in self._accounts
        if is_new and not payload.get("termsOfServiceAgreed"):
            raise Problem(400, "malformed", "the terms of service must be accepted")
        for contact in payload.get("contact", ()) if is_new else ():
            if "@" not in contact or contact.endswith(("@example.com", "@example.net", "@example.org")):
                raise Problem(400, "invalidContact", f"the contact {contact} is invalid or has a forbidden domain")
        self._accounts[url] = jwk
        return 201 if is_new else 200, {"Location": url}, {"status": "valid", "key": jwk}

    def _new_order(self, owner: str, payload: Json) -> Order:
        now, identifiers, replaces = self._now(), payload.get("identifiers", ()), payload.get("replaces", "")
        if [each["type"] for each in identifiers] != ["dns"] or payload.keys() & {"notBefore", "notAfter"}:
            raise Problem(400, "malformed", "expected one DNS name, and neither notBefore nor notAfter")
        host = identifiers[0]["value"]
        if host in self.paused_hosts:
            # Unlike a rate limit, a pause has no Retry-After.
            raise Problem(429, "rateLimited", f"orders for {host} are paused for this account. Visit: {UNPAUSE_URL}")
        if not (replaces and self._is_renewal_due(replaces, owner=owner, host=host)):
            self.limits.failed_validations.check((owner, host), now)
            self.limits.certificates.check(host, now)
            if not any(each.host == host for each in self.certificates.values()):
                self.limits.orders.check(owner, now)
                self.limits.orders.spend(owner, now)
        if host == "blocked.example":
            raise Problem(400, "rejectedIdentifier", f"policy forbids issuing for {host}")
        earlier = [each for each in self.orders.values() if (_owner(each), each.authorization.host) == (owner, host)]
        if reusable := [order for order in earlier if self._status(order) in ("pending", "ready")]:
            return reusable[0]
        valid = (each.authorization for each in earlier if each.authorization.status == "valid")
        id = str(len(self.orders) + 1)
        authorization = next((each for each in valid if each.expires_at > now + _DAY), None)
        authorization = authorization or Authorization(id, owner, host, secrets.token_urlsafe(32), now + 7 * _DAY)
        self.authorizations[authorization.id] = authorization
        self.orders[id] = Order(id, authorization, min(now + 7 * _DAY, authorization.expires_at), replaces)
        return self.orders[id]

    def _is_renewal_due(self, certificate_id: str, *, owner: str, host: str) -> bool:
        """Check `replaces`. An order within the certificate's renewal window is exempt from the rate limits."""
        if any(each.replaces == certificate_id and self._status(each) != "invalid" for each in self.orders.values()):
            raise Problem(409, "alreadyReplaced", "another order replaces this certificate")
        certificate = _find(self.certificates, certificate_id)
        if certificate.owner != owner:
            raise Problem(403, "unauthorized", "the certificate to replace belongs to another account")
        if certificate.host != host:
            raise Problem(400, "malformed", "the certificate to replace is for another name")
        return certificate.renewal_window[0] <= self._now() < certificate.renewal_window[1]

    def _get_order(self, order: Order) -> Reply:
        reply = self._order_reply(200, order)
        order.stale_reads = max(0, order.stale_reads - 1)
        return reply

    def _finalize(self, order: Order, jwk: Json, payload: Json) -> Reply:
        if order.stale_reads:
            order.error, order.stale_reads = Problem(500, "serverInternal", "the order was finalized twice"), 0
        if self._status(order) != "ready":
            raise Problem(403, "orderNotReady", f"the order is {self._status(order)}")
        now, host, lifetime = self._now(), order.authorization.host, self._lifetime_seconds
        key = key_of_csr(payload["csr"], host=host, account_jwk=jwk)
        order.issued_at, order.error = now + self.finalization_seconds, self.finalization_error
        if order.error is None:
            order.certificate_id, chain_pem = self._issuer.sign(key, host, not_before=now, not_after=now + lifetime)
            renew_at = now + lifetime * (1 / 2 if lifetime < 10 * _DAY else 2 / 3)
            window = (renew_at - lifetime / 100, renew_at + lifetime / 100)
            self.certificates[order.certificate_id] = Certificate(_owner(order), host, chain_pem, window)
            self.limits.certificates.spend(host, now)
        reply = self._order_reply(200, order)
        order.stale_reads = self.stale_reads
        return reply

    def _authorization(self, authorization: Authorization, payload: Json | None) -> Reply:
        if authorization.expires_at < self._now():
            raise Problem(404, "malformed", "the authorization has expired")
        if payload is not None:
            if payload.get("status") != "deactivated":
                raise Problem(400, "malformed", "an authorization can only be deactivated")
            authorization.status = "deactivated"
        challenges = [self._challenge_json(authorization)]
        if authorization.status == "pending":
            other = {"status": "pending", "url": self._url("unsupported", authorization.id)}
            challenges.insert(0, {"type": "dns-01", "token": authorization.token, **other})
            challenges.insert(0, {"type": "dns-persist-01", "issuer-domain-names": ["ca.invalid"], **other})
        identifier, expires = {"type": "dns", "value": authorization.host}, _rfc3339(authorization.expires_at)
        body = {"identifier": identifier, "status": authorization.status, "expires": expires, "challenges": challenges}
        return 200, {}, body

    def _challenge(self, authorization: Authorization, payload: Json | None) -> Reply:
        """The challenge stays pending while it is validated, so a client cannot see that it was posted."""
        if payload is not None and authorization.status != "valid":
            if authorization.status != "pending":
                raise Problem(400, "malformed", "the authorization is not pending")
            if authorization.validation is not None:
                raise Problem(409, "conflict", "the validation has already begun")
            authorization.validated_at = self._now() + self.validation_seconds
            authorization.validation = self._validators.submit(
                validate,
                self._new_socket,
                host=authorization.host,
                address=self._hosts.get(authorization.host),
                port=self._http_port,
                key_authorization=f"{authorization.token}.{authorization.owner}",
            )
        link = f'<{self._url("authorization", authorization.id)}>;rel="up"'
        return 200, {"Link": link}, self._challenge_json(authorization)

    def _finish_validations(self) -> None:
        """Wait for those that are due, so that results depend on the clock alone and not on threads."""
        for authorization in self.authorizations.values():
            now, key = authorization.validated_at, (authorization.owner, authorization.host)
            if authorization.status != "pending" or self._now() < now:
                continue
            assert authorization.validation is not None
            authorization.error = authorization.validation.result()
            if authorization.error is None:
                authorization.status, authorization.expires_at = "valid", now + 30 * _DAY
                self.limits.failures_until_pause.reset(key)
                continue
            authorization.status = "invalid"
            if self.limits.failures_until_pause.wait_seconds(key, now):
                self.paused_hosts.add(authorization.host)
            self.limits.failures_until_pause.spend(key, now)
            self.limits.failed_validations.spend(key, now)

    def _status(self, order: Order) -> str:
        if order.stale_reads:
            return "ready"
        if self._now() < order.issued_at < math.inf:
            return "processing"
        if order.error or order.expires_at < self._now() or order.authorization.status not in ("pending", "valid"):
            return "invalid"
        if order.authorization.status == "pending":
            return "pending"
        return "valid" if order.certificate_id else "ready"

    def _order_reply(self, http_status: int, order: Order) -> Reply:
        """A failed validation is not copied into the order's error."""
        status, headers = self._status(order), {"Location": self._url("order", order.id)}
        body = {
            "status": status,
            "expires": _rfc3339(order.expires_at),
            "identifiers": [{"type": "dns", "value": order.authorization.host}],
            "authorizations": [self._url("authorization", order.authorization.id)],
            "finalize": self._url("finalize", order.id),
            "profile": "classic",
        }
        if status == "processing":
            headers["Retry-After"] = str(self.finalization_seconds)
        elif status == "valid":
            body["certificate"] = self._url("certificate", order.certificate_id)
        elif order.error is not None:
            body["error"] = order.error.document
        return http_status, headers, body

    def _challenge_json(self, authorization: Authorization) -> Json:
        status = authorization.status if authorization.status in ("pending", "valid") else "invalid"
        error = {"error": authorization.error.document} if authorization.error else {}
        url = self._url("challenge", authorization.id)
        return {"type": "http-01", "url": url, "status": status, "token": authorization.token, **error}

    def _url(self, resource: str, id: str) -> str:
        return f"{self._base_url}/{resource}/{id}"


def _find(objects: Mapping[str, Any], id: str, owner: str = "") -> Any:
    if id not in objects or owner not in ("", _owner(objects[id])):
        raise Problem(404, "malformed", f"no such object: {id}")
    return objects[id]


def _owner(object: Order | Authorization | Certificate) -> str:
    return object.authorization.owner if isinstance(object, Order) else object.owner


def _rfc3339(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
