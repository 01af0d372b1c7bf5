"""Decide when the TXT records of DNS-01 challenges are written and removed (pure).

A record is stored together with its order, and only then written. Once no order needs it, whichever manager leads
removes it. dns_provider.py makes the changes.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from pyswarm.common.backoff import Backoff
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.features.routes.certificates.jobs import AcmeFailed, AcmeOutcome, DnsCredentials, RemoveRecord
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.routes import ChallengeRecord, HostCertificate

_REMOVAL_BACKOFF: Final = Backoff(first_seconds=2.0, cap_seconds=600.0)


def credentials_of(snapshot: Snapshot, *, provider: str, secret_name: str) -> DnsCredentials:
    secret = newest_secret(snapshot, secret_name)
    return DnsCredentials(provider, secret_name, secret.id if secret else "", secret.spec.data if secret else b"")


def needed_record(host: HostCertificate) -> ChallengeRecord | None:
    """Return the record of the host's open order."""
    records = reversed(host.challenge_records)
    return next((r for r in records if host.order and r.value == host.order.dns_value), None)


def with_record(host: HostCertificate, record: ChallengeRecord) -> HostCertificate:
    """Add the record, or replace its earlier state."""
    return replace(host, challenge_records=(*_other_records(host, record), record))


def removals(snapshot: Snapshot) -> list[tuple[float, RemoveRecord]]:
    """Return a job for each record that no order needs, with its time, the earliest first."""
    jobs = []
    for host in snapshot.found_by(HostCertificate, "challenge", YES):
        for record in host.challenge_records:
            if record != needed_record(host):
                credentials = credentials_of(snapshot, provider=record.provider, secret_name=record.secret)
                is_rotated = credentials.secret_id != record.failed_secret_id
                jobs.append((0.0 if is_rotated else record.next_removal_at, RemoveRecord(host.id, record, credentials)))
    return sorted(jobs, key=lambda item: item[0])


def record_removal(snapshot: Snapshot, job: RemoveRecord, outcome: AcmeOutcome, *, now: float, jitter: float) -> Plan:
    if (host := snapshot.find(HostCertificate, job.host)) is None:
        return Plan()
    if not isinstance(outcome, AcmeFailed):
        return Plan((Update(replace(host, challenge_records=_other_records(host, job.record))),))
    record = replace(
        job.record,
        failed_removals=job.record.failed_removals + 1,
        next_removal_at=now + _REMOVAL_BACKOFF.delay_seconds(job.record.failed_removals, jitter),
        removal_error=f"{outcome.error}\n{outcome.remedy}",
        failed_secret_id=job.credentials.secret_id,
    )
    return Plan((Update(with_record(host, record)),))


def removal_warnings(snapshot: Snapshot, can_see_host: Callable[[str], bool]) -> list[str]:
    return [
        f"{host.id}: {record.removal_error} The managers keep trying; you can also delete the value {record.value} "
        "by hand."
        for host in snapshot.found_by(HostCertificate, "challenge", YES)
        for record in host.challenge_records
        if record.removal_error and can_see_host(host.id)
    ]


def _other_records(host: HostCertificate, record: ChallengeRecord) -> tuple[ChallengeRecord, ...]:
    """A CA may return a pending order again, so the same value can be due in another place."""
    key = (record.name, record.value, record.provider)
    return tuple(other for other in host.challenge_records if (other.name, other.value, other.provider) != key)
