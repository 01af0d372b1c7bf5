"""The jobs that the leader gives to a child process, and their outcomes (pure).

Placing an order and completing it are separate jobs, and the order is stored in between. A new leader therefore
completes its predecessor's order in the same way as its own. The challenge is posted with the order, because the CA
may not show that a validation is under way: a later job could not tell whether to post it. A DNS-01 challenge is
posted later: its TXT record is stored with the order, written by `WriteRecord`, and awaited by `CompleteOrder`.
"""

from typing import Literal

from msgspec import Struct

from pyswarm.proto.model.routes import AcmeOrder, ChallengeRecord, is_lets_encrypt


class DnsCredentials(Struct, frozen=True):
    """`secret` is the name of the secret, and `secret_id` and `data` are those of its newest version."""

    provider: str
    secret: str
    secret_id: str
    data: bytes = b""

    def __repr__(self) -> str:
        return f"<DnsCredentials {self.provider}>"


class AcmeAccount(Struct, frozen=True):
    """The settings for one host's orders. `dns` is set, without its data, if the host uses the DNS-01 challenge."""

    directory: str
    email: str
    ca_pem: str
    key_pem: str
    thumbprint: str
    dns: DnsCredentials | None = None
    dns_wait_seconds: float = 0.0

    @property
    def contact(self) -> tuple[str, ...]:
        """Let's Encrypt keeps no address with an account, but refuses the account if the address is invalid."""
        return (f"mailto:{self.email}",) if self.email and not is_lets_encrypt(self.directory) else ()

    def __repr__(self) -> str:
        return f"<AcmeAccount {self.directory}>"


class PlaceOrder(Struct, frozen=True, tag=True):
    """Run the self-test. If it passes or if `may_order_untested`, place an order and post its challenge.

    `replaced_pem` is the certificate to renew, if this CA issued it. `abandoned_order_url` names an order that
    did not end within a day.
    """

    account: AcmeAccount
    host: str
    may_order_untested: bool = False
    http_port: int = 80
    replaced_pem: str = ""
    abandoned_order_url: str = ""


class CompleteOrder(Struct, frozen=True, tag=True):
    """Wait for the validation, finalize the order and download the certificate.

    `wait_seconds` pass between the name servers having `record` and the request for its validation.
    """

    account: AcmeAccount
    host: str
    order: AcmeOrder
    may_post_challenge: bool = False
    record: ChallengeRecord | None = None
    wait_seconds: float = 0.0


class CheckRenewal(Struct, frozen=True, tag=True):
    """Update the account's contact, and ask when to renew (ACME Renewal Information, RFC 9773)."""

    account: AcmeAccount
    host: str
    certificate_pem: str


class WriteRecord(Struct, frozen=True, tag=True):
    """Add a value to a TXT record, unless it is there."""

    account: AcmeAccount
    host: str
    record: ChallengeRecord
    credentials: DnsCredentials


class RemoveRecord(Struct, frozen=True, tag=True):
    """Remove one value from a TXT record, if it is there."""

    host: str
    record: ChallengeRecord
    credentials: DnsCredentials


class CheckProvider(Struct, frozen=True, tag=True):
    """Check that the library has the provider and the secret's options, without contacting the provider."""

    credentials: DnsCredentials
    host: str = ""


class DnsJobDone(Struct, frozen=True, tag=True):
    pass


class SelfTestFailed(Struct, frozen=True, tag=True):
    error: str
    remedy: str


class OrderPlaced(Struct, frozen=True, tag=True):
    order: AcmeOrder
    self_test: SelfTestFailed | None = None
    record: ChallengeRecord | None = None


class CertificateIssued(Struct, frozen=True, tag=True):
    """`pem` is the key and the chain."""

    pem: str

    def __repr__(self) -> str:
        return "<CertificateIssued>"


class RenewalAdvice(Struct, frozen=True, tag=True):
    """`renew_at` is None if the CA gave no advice."""

    renew_at: float | None
    retry_after_seconds: float


class AcmeFailed(Struct, frozen=True, tag=True):
    """Only the kind "refused" ends an order; after the others, the same request may succeed."""

    kind: Literal["unavailable", "rate-limited", "refused"]
    error: str
    remedy: str
    retry_after_seconds: float = 0.0
    self_test: SelfTestFailed | None = None


CaJob = PlaceOrder | CompleteOrder | CheckRenewal
DnsJob = WriteRecord | RemoveRecord | CheckProvider
AcmeJob = CaJob | DnsJob
AcmeOutcome = SelfTestFailed | OrderPlaced | CertificateIssued | RenewalAdvice | DnsJobDone | AcmeFailed
