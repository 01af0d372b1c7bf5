"""Plan the writes that keep one HostCertificate and one secret per HTTPS host (pure). schedule.py sets the times."""

import hashlib
from typing import Final

from msgspec.structs import replace

from pyswarm.common.validation.routes import uses_dns
from pyswarm.manager.core.isolation import Isolate, no_isolation
from pyswarm.manager.core.orchestrator.updates.in_place import effective_template
from pyswarm.manager.core.references.proxy_network import proxy_settings
from pyswarm.manager.core.tasks.revisions import revisions_in_use
from pyswarm.manager.features.routes.certificates.challenge_records import credentials_of, needed_record, with_record
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeAccount,
    AcmeFailed,
    AcmeOutcome,
    CaJob,
    CertificateIssued,
    WriteRecord,
)
from pyswarm.manager.features.routes.certificates.pem import CertificateBundle, inspect_pem
from pyswarm.manager.features.routes.certificates.schedule import after_attempt, after_issuance, without_failures
from pyswarm.manager.features.routes.certificates.sources import is_signed_locally, with_shared_certificates
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.changes import Change, Create, Delete, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Secret, Service
from pyswarm.proto.model.routes import (
    CERTIFICATE_LABEL,
    DEFAULT_ACME_DIRECTORY,
    LOCAL_ISSUER,
    PROXY_NAME,
    HostCertificate,
    Proxy,
    ProxySpec,
    is_private_host,
)
from pyswarm.proto.model.spec import SecretSpec, payload_ids_of

RETENTION_SECONDS: Final = 7 * 86400.0
"""How long a record outlives its routes, so that removing and deploying a stack does not run into rate limits."""

_SECRET_PREFIX: Final = f"{PROXY_NAME}-cert-"
_TASK_RECHECK_SECONDS: Final = 5.0


def account_of(proxy: Proxy) -> AcmeAccount:
    return AcmeAccount(
        directory=proxy.spec.acme_directory or DEFAULT_ACME_DIRECTORY,
        email=proxy.spec.acme_email,
        ca_pem=proxy.spec.acme_ca_pem,
        key_pem=proxy.account_key_pem,
        thumbprint=proxy.account_thumbprint,
    )


def account_for_host(snapshot: Snapshot, account: AcmeAccount, host: str) -> AcmeAccount:
    settings = proxy_settings(snapshot)
    if not uses_dns(settings, host):
        return account
    credentials = credentials_of(snapshot, provider=settings.dns_provider, secret_name=settings.dns_secret)
    return replace(account, dns=replace(credentials, data=b""), dns_wait_seconds=settings.dns_wait_seconds)


def can_obtain(settings: ProxySpec, host: str) -> bool:
    """Whether a certificate can be obtained for the host. HTTP-01 cannot validate a wildcard."""
    return is_private_host(host) or (bool(host) and (not host.startswith("*") or uses_dns(settings, host)))


def is_proxy_running(snapshot: Snapshot) -> bool:
    service = snapshot.service_by_name(PROXY_NAME)
    return service is not None and snapshot.running_of_service(service.id) > 0


def reconcile_records(snapshot: Snapshot, account: AcmeAccount, *, now: float, isolate: Isolate = no_isolation) -> Plan:
    """Match the records to the routes and ACME settings, and delete unused ones. The changes are independent."""
    settings = proxy_settings(snapshot)
    hosts = {
        route.host
        for route, _ in with_shared_certificates(snapshot, all_routes(snapshot))
        if route.protocol == "https" and not route.certificate and can_obtain(settings, route.host)
    }

    def digest_of(host: str) -> str:
        return LOCAL_ISSUER if is_signed_locally(snapshot, host) else _digest(account_for_host(snapshot, account, host))

    changes: list[Change] = []
    for host in sorted(host for host in hosts if snapshot.find(HostCertificate, host) is None):
        with isolate("proxy", PROXY_NAME, step=f"first record of {host}"):
            changes.append(Create(HostCertificate(id=host, settings_digest=digest_of(host))))
    removal_times = []
    for stored in snapshot.all(HostCertificate):
        with isolate("certificate", stored.id, step="record"):
            record = replace(stored, unrouted_at=0.0 if stored.id in hosts else stored.unrouted_at or now)
            if record.unrouted_at and needed_record(record) is not None:
                record = replace(record, order=None)
            if record.unrouted_at and not record.challenge_records:
                if now >= record.unrouted_at + RETENTION_SECONDS:
                    changes.append(Delete("certificate", record.id, record.version))
                    continue
                removal_times.append(record.unrouted_at + RETENTION_SECONDS)
            if record.secret_id and snapshot.secret(record.secret_id) is None:
                record = replace(record, secret_id="", issuer="", expires_at=0.0, renew_at=0.0, next_attempt_at=0.0)
            if record.settings_digest != (digest := digest_of(record.id)):
                record = _after_new_settings(
                    replace(record, settings_digest=digest), account_for_host(snapshot, account, record.id)
                )
            if record != stored:
                changes.append(Update(record))
    return Plan(tuple(changes), min(removal_times, default=None)) + _delete_unused_secrets(snapshot, now)


def record_outcome(
    snapshot: Snapshot, job: CaJob | WriteRecord, outcome: AcmeOutcome, *, now: float, jitter: float, new_id: NewId
) -> Plan:
    record, proxy = snapshot.find(HostCertificate, job.host), snapshot.find(Proxy, PROXY_NAME)
    if record is None or proxy is None:
        return Plan()
    account = account_for_host(snapshot, account_of(proxy), job.host)
    if account != job.account:
        # The record is due again. An order that it still has is completed under the new settings.
        return Plan()
    if isinstance(outcome, CertificateIssued):
        result = _check_issued(outcome, job.host, now)
        if isinstance(result, CertificateBundle):
            return store_certificate(record, result, issuer=account.directory, secret_id=new_id(), now=now)
        outcome = result
    return Plan((Update(after_attempt(record, job, outcome, now=now, jitter=jitter)),))


def store_certificate(
    record: HostCertificate, bundle: CertificateBundle, *, issuer: str, secret_id: str, now: float
) -> Plan:
    spec = SecretSpec(name=_SECRET_PREFIX + secret_id, labels={CERTIFICATE_LABEL: record.id}, data=bundle.pem)
    record = after_issuance(record, bundle, secret_id=secret_id, issuer=issuer, now=now)
    return Plan((Create(Secret(id=secret_id, spec=spec)), Update(record)))


def _digest(account: AcmeAccount) -> str:
    dns = (account.dns.provider, account.dns.secret_id) if account.dns else ()
    wait = (str(account.dns_wait_seconds),) if account.dns_wait_seconds else ()
    settings = "\0".join((account.directory, account.email, account.ca_pem, *dns, *wait))
    return hashlib.sha256(settings.encode()).hexdigest()[:16]


def _after_new_settings(record: HostCertificate, account: AcmeAccount) -> HostCertificate:
    if record.settings_digest == LOCAL_ISSUER:
        # Clients may trust only the CA of the current certificate, so it stays in use until its renewal.
        return replace(without_failures(record), order=None, next_attempt_at=record.renew_at)
    # The CA still counts the failed validations, so the backoff continues after one immediate attempt.
    record = replace(without_failures(record), failed_orders=record.failed_orders, next_attempt_at=0.0)
    challenge = needed_record(record)
    is_same_challenge = (challenge and (challenge.provider, challenge.secret)) == (
        account.dns and (account.dns.provider, account.dns.secret)
    )
    if record.order is None or record.order.directory != account.directory or not is_same_challenge:
        return replace(record, order=None, ordered_at=0.0)
    # The wait for the CA's view of the zone follows a write, and this record is due at once.
    return record if challenge is None else with_record(record, replace(challenge, is_written=False))


def _check_issued(issued: CertificateIssued, host: str, now: float) -> CertificateBundle | AcmeFailed:
    try:
        bundle = inspect_pem(issued.pem.encode())
    except InvalidArgument as error:
        problem = error.message
    else:
        if bundle.covers(host) and bundle.expires_at > now:
            return bundle
        problem = "it has expired" if bundle.covers(host) else "it is for another name"
    return AcmeFailed(
        "refused", f"the CA issued an unusable certificate: {problem}", "Check the CA and the managers' clocks."
    )


def _delete_unused_secrets(snapshot: Snapshot, now: float) -> Plan:
    current = {record.secret_id for record in snapshot.all(HostCertificate)}
    unused = [
        secret
        for secret in snapshot.secrets()
        if secret.spec.name == _SECRET_PREFIX + secret.id
        and secret.id not in current
        and not snapshot.ids_by(Service, "payload", secret.id)
    ]
    mounted = _mounted_by_proxy_tasks(snapshot) if unused else set()
    changes = tuple(Delete("secret", secret.id, secret.version) for secret in unused if secret.id not in mounted)
    return Plan(changes, now + _TASK_RECHECK_SECONDS if len(changes) < len(unused) else None)


def _mounted_by_proxy_tasks(snapshot: Snapshot) -> set[str]:
    service = snapshot.service_by_name(PROXY_NAME)
    revisions = revisions_in_use(snapshot, service) if service is not None else ()
    return {id for revision in revisions for id in payload_ids_of(effective_template(service, revision))}
