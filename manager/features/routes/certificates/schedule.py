"""Decide which job a host's certificate needs, and when the next one is due after each outcome (pure)."""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.backoff import Backoff
from pyswarm.manager.features.routes.certificates.challenge_records import needed_record, with_record
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeAccount,
    AcmeFailed,
    CaJob,
    CheckRenewal,
    CompleteOrder,
    DnsJobDone,
    OrderPlaced,
    PlaceOrder,
    RenewalAdvice,
    SelfTestFailed,
    WriteRecord,
)
from pyswarm.manager.features.routes.certificates.pem import CertificateBundle
from pyswarm.proto.model.routes import DEFAULT_DNS_WAIT_SECONDS, LOCAL_ISSUER, HostCertificate

_HOUR: Final = 3600.0
_DAY: Final = 24 * _HOUR

ADVICE_INTERVAL_SECONDS: Final = 6 * _HOUR

_ATTEMPT_BACKOFF: Final = Backoff(first_seconds=2.0, cap_seconds=600.0)
_ORDER_BACKOFF: Final = Backoff(first_seconds=240.0, cap_seconds=6 * _HOUR)
"""Even at its shortest, this backoff allows only five failed validations per hour, which is Let's Encrypt's limit."""

_SELF_TESTS_BEFORE_ORDER: Final = 3
"""After this many failed self-tests, order anyway: the CA may reach a host that the leader cannot, as behind NAT."""

_HOURLY_ORDERS_MAX: Final = 24
"""After this many failures, untested orders slow down: CAs suspend names that keep failing."""

_ORDERS_BEFORE_DAILY: Final = 100
"""After this many failures, order once a day. Let's Encrypt pauses a name at 1,152 failures, and forgives one a day."""

_VALIDATION_SECONDS_MAX: Final = 300.0
"""A challenge that is still pending by then is posted again: earlier releases stored an order before posting it."""

_JOB_WAIT_SECONDS_MAX: Final = 30.0
"""The part of the wait for DNS that fits into a job. The rest passes between the write and that job."""

_GROWN_WAIT_SECONDS_MAX: Final = 600.0

_RETRY_AFTER_SECONDS_MAX: Final = 7 * _DAY
_ORDER_SECONDS_MAX: Final = _DAY


def next_job(record: HostCertificate, account: AcmeAccount, *, pem: bytes, now: float) -> CaJob:
    """Return the job for a record that is due. `pem` is the content of its secret."""
    if record.order is not None and now < record.ordered_at + _ORDER_SECONDS_MAX:
        is_overdue = now >= record.ordered_at + _VALIDATION_SECONDS_MAX
        wait_seconds = min(_dns_wait_seconds(record, account), _JOB_WAIT_SECONDS_MAX)
        return CompleteOrder(account, record.id, record.order, is_overdue, needed_record(record), wait_seconds)
    chain_pem = pem[pem.find(b"-----BEGIN CERTIFICATE") :].decode() if record.issuer == account.directory else ""
    if record.issuer == account.directory and now < record.renew_at:
        return CheckRenewal(account, record.id, chain_pem)
    interval = _HOUR if record.failed_orders < _HOURLY_ORDERS_MAX else 6 * _HOUR
    interval = interval if record.failed_orders < _ORDERS_BEFORE_DAILY else _DAY
    may_order = record.failed_attempts >= _SELF_TESTS_BEFORE_ORDER and now >= record.ordered_at + interval
    return PlaceOrder(
        account,
        record.id,
        may_order_untested=may_order,
        replaced_pem=chain_pem,
        abandoned_order_url=record.order.url if record.order is not None else "",
    )


def after_issuance(
    record: HostCertificate, bundle: CertificateBundle, *, secret_id: str, issuer: str, now: float
) -> HostCertificate:
    two_thirds = bundle.not_before + (bundle.expires_at - bundle.not_before) * 2 / 3
    # A short-lived certificate that is backdated may already be past two thirds of its lifetime.
    renew_at = max(two_thirds, (now + bundle.expires_at) / 2)
    return replace(
        without_failures(record),
        secret_id=secret_id,
        issuer=issuer,
        expires_at=bundle.expires_at,
        renew_at=renew_at,
        next_attempt_at=renew_at if issuer == LOCAL_ISSUER else min(renew_at, now + ADVICE_INTERVAL_SECONDS),
        order=None,
    )


def after_attempt(
    record: HostCertificate,
    job: CaJob | WriteRecord,
    outcome: SelfTestFailed | OrderPlaced | RenewalAdvice | DnsJobDone | AcmeFailed,
    *,
    now: float,
    jitter: float,
) -> HostCertificate:
    """Return the record after a job that produced no certificate. `jitter` is a random number in [0, 1), for jitter."""
    if (challenge := needed_record(record)) is not None:
        # After a failure the value is written again, in case it was lost.
        record = with_record(record, replace(challenge, is_written=isinstance(outcome, DnsJobDone)))
    match outcome:
        case DnsJobDone():
            rest_seconds = _dns_wait_seconds(record, job.account) - _JOB_WAIT_SECONDS_MAX
            return replace(record, next_attempt_at=now + rest_seconds) if rest_seconds > 0 else record
        case SelfTestFailed():
            return _with_failure(record, outcome, now + _ATTEMPT_BACKOFF.delay_seconds(record.failed_attempts, jitter))
        case OrderPlaced(order, self_test, challenge):
            record = record if challenge is None else with_record(record, challenge)
            error, remedy = (self_test.error, self_test.remedy) if self_test else ("", "")
            order = replace(order, is_untested=self_test is not None)
            return replace(record, order=order, ordered_at=now, next_attempt_at=now, error=error, remedy=remedy)
        case RenewalAdvice(advised_at, retry_after_seconds):
            renew_at = advised_at if advised_at is not None and advised_at < record.expires_at else record.renew_at
            check_at = now + min(max(retry_after_seconds, _HOUR), _DAY)
            return replace(without_failures(record), renew_at=renew_at, next_attempt_at=min(renew_at, check_at))
        case AcmeFailed():
            if not isinstance(job, CheckRenewal):
                return _after_failed_order(record, job, outcome, now=now, jitter=jitter)
            check_at = min(record.renew_at, now + max(outcome.retry_after_seconds, _HOUR))
            # The certificate is not due, so only a refusal (e.g. of the email address) needs the user's attention.
            if outcome.kind == "refused":
                return _with_failure(record, outcome, check_at)
            return replace(record, next_attempt_at=check_at)


def without_failures(record: HostCertificate) -> HostCertificate:
    return replace(record, error="", remedy="", order_error="", failed_attempts=0, failed_orders=0)


def _after_failed_order(
    record: HostCertificate,
    job: PlaceOrder | WriteRecord | CompleteOrder,
    failure: AcmeFailed,
    *,
    now: float,
    jitter: float,
) -> HostCertificate:
    self_test = failure.self_test
    if isinstance(job, PlaceOrder):
        record = replace(record, order=None, ordered_at=now)
    elif isinstance(job, CompleteOrder) and job.order.is_untested:
        self_test = SelfTestFailed(record.error, record.remedy)
    # After an untested order the self-tests continue on their own schedule, so that a repair is noticed soon.
    delay = _ATTEMPT_BACKOFF.delay_seconds(record.failed_attempts, jitter)
    order_error = failure.error if self_test else ""
    if failure.kind == "rate-limited":
        # `order_error` keeps the CA's message, which may have a link, when the next self-test replaces `error`.
        self_test = None
        delay = delay if failure.retry_after_seconds > 0 else _HOUR
    elif failure.kind == "refused":
        delay = delay if self_test else _order_delay_seconds(record.failed_orders, jitter)
        record = replace(record, order=None, failed_orders=record.failed_orders + 1)
    delay = max(delay, min(failure.retry_after_seconds, _RETRY_AFTER_SECONDS_MAX))
    return _with_failure(replace(record, order_error=order_error), self_test or failure, now + delay)


def _dns_wait_seconds(record: HostCertificate, account: AcmeAccount) -> float:
    """Triple the wait with each failed order: the CA may ask other instances of the name servers than the leader."""
    first = account.dns_wait_seconds or DEFAULT_DNS_WAIT_SECONDS
    return max(first, min(first * 3.0 ** min(record.failed_orders, 10), _GROWN_WAIT_SECONDS_MAX))


def _order_delay_seconds(failed_orders: int, jitter: float) -> float:
    return _ORDER_BACKOFF.delay_seconds(failed_orders, jitter) if failed_orders < _ORDERS_BEFORE_DAILY else _DAY


def _with_failure(record: HostCertificate, cause: SelfTestFailed | AcmeFailed, retry_at: float) -> HostCertificate:
    attempts = record.failed_attempts + 1
    return replace(record, error=cause.error, remedy=cause.remedy, failed_attempts=attempts, next_attempt_at=retry_at)
