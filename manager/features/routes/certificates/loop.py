"""The leader's loop that obtains and renews certificates. All of its progress is in the store."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.core.references.proxy_network import has_routes
from pyswarm.manager.features.routes.certificates.challenge_records import credentials_of, record_removal, removals
from pyswarm.manager.features.routes.certificates.job_process import run_in_process
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeFailed,
    AcmeJob,
    AcmeOutcome,
    CaJob,
    CertificateIssued,
    CompleteOrder,
    RemoveRecord,
    SelfTestFailed,
    WriteRecord,
)
from pyswarm.manager.features.routes.certificates.keys import sign_locally, with_local_names, with_new_keys
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.manager.features.routes.certificates.records import (
    account_for_host,
    account_of,
    is_proxy_running,
    reconcile_records,
    record_outcome,
    store_certificate,
)
from pyswarm.manager.features.routes.certificates.schedule import next_job
from pyswarm.manager.features.routes.certificates.sources import is_signed_locally
from pyswarm.manager.store.changes import Change, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Overrun, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Secret, Service
from pyswarm.proto.model.routes import LOCAL_ISSUER, PROXY_NAME, HostCertificate, Proxy

log = get_logger(__name__)

JOBS_MAX: Final = 4

_LOCAL_BATCH: Final = 20
"""Certificates signed on the event loop for one write."""

_PROXY_POLL_SECONDS: Final = 0.5
"""Polling while the proxy starts is cheaper than watching all tasks all the time."""

_FAILED_HOST_SECONDS: Final = 60.0
"""The wait after an unexpected error. Each attempt may count towards the CA's rate limits."""

_SLEEP_SECONDS_MAX: Final = 60.0
"""Sleeps are capped, because timers do not notice when the clock is set."""

RunJob = Callable[[AcmeJob], Awaitable[AcmeOutcome]]
_HostJob = CaJob | WriteRecord | RemoveRecord


async def manage_certificates(
    store: Store,
    writer: Writer,
    clock: Clock,
    entropy: Entropy,
    failures: LoopFailures,
    *,
    run_job: RunJob = run_in_process,
) -> None:
    """Run until cancelled."""
    async with asyncio.TaskGroup() as group:
        await _CertificateLoop(store, writer, clock, entropy, run_job, group).run(failures)


class _CertificateLoop:
    _failures: LoopFailures

    def __init__(
        self, store: Store, writer: Writer, clock: Clock, entropy: Entropy, run_job: RunJob, group: asyncio.TaskGroup
    ) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy
        self._run_job = run_job
        self._group = group
        self._changed = asyncio.Event()
        self._jobs: dict[str, _HostJob] = {}
        self._retry_at: dict[str, float] = {}
        """By host: until when it is left alone after an unexpected error."""

    async def run(self, failures: LoopFailures) -> None:
        self._failures = failures
        self._group.create_task(self._watch(), name="certificates-watch")
        while True:
            self._changed.clear()
            # A restart would cancel the running jobs.
            recheck_at = await retry_transient(self._reconcile, failures.feature)
            if failures.recent():
                recheck_at = min(recheck_at, self._clock.now() + _FAILED_HOST_SECONDS)
            seconds = None if recheck_at == math.inf else min(recheck_at - self._clock.now(), _SLEEP_SECONDS_MAX)
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._changed.wait()

    async def _watch(self) -> None:
        while True:
            _, commits = self._store.view_and_watch(("proxy", "certificate", "service", "secret"))
            self._changed.set()
            with commits, suppress(Overrun):
                async for commit in commits:
                    if any(_is_relevant(event.object) or _is_relevant(event.old) for event in commit.events):
                        self._changed.set()

    async def _reconcile(self) -> float:
        """Make one write, or start the jobs that are due. Return when to look again if nothing changes."""
        snapshot, now = self._store.view, self._clock.now()
        proxy = snapshot.find(Proxy, PROXY_NAME)
        if proxy is None:
            return math.inf
        if not proxy.account_key_pem:
            if has_routes(snapshot):
                await self._writer.write([Update(with_new_keys(proxy, now=now))])
            return math.inf
        self._retry_at = {host: at for host, at in self._retry_at.items() if now < at <= now + _FAILED_HOST_SECONDS}
        # A job that ends while the thread runs is still due in this snapshot.
        busy_hosts = {*self._jobs, *self._retry_at}
        # Parsing users' certificates is too slow for the event loop.
        plan = await asyncio.to_thread(
            reconcile_records, snapshot, account_of(proxy), now=now, isolate=self._failures.isolate
        )
        if plan.changes:
            await self._writer.write_batch(plan.changes)
            return now
        idle = [r for r in snapshot.all(HostCertificate) if not r.unrouted_at and r.id not in busy_hosts]
        due = [record for record in idle if record.next_attempt_at <= now]
        local_hosts = {record.id for record in idle if is_signed_locally(snapshot, record.id)}
        if local := [record for record in due if record.id in local_hosts]:
            await self._sign(proxy, local[:_LOCAL_BATCH], local_hosts, now)
            return now
        later = [record.next_attempt_at for record in idle if record.next_attempt_at > now]
        for due_at, removal in removals(snapshot):
            if due_at > now:
                later.append(due_at)
            elif removal.host not in busy_hosts:
                self._start(removal)
        if due and not is_proxy_running(snapshot):
            return now + _PROXY_POLL_SECONDS
        self._start_jobs(snapshot, proxy, due, now)
        return min([plan.recheck_at or math.inf, *later, *self._retry_at.values()])

    async def _sign(self, proxy: Proxy, records: Sequence[HostCertificate], hosts: Collection[str], now: float) -> None:
        """Sign certificates for `records` with the local CA. `hosts` lists every host that the local CA serves."""
        extended = with_local_names(proxy, hosts, now=now)
        changes: list[Change] = [] if extended == proxy else [Update(extended)]
        for record in records:
            with self._isolate(record.id, "signing"):
                bundle, secret_id = (
                    inspect_pem(sign_locally(proxy, record.id, now=now).encode()),
                    self._entropy.new_id(),
                )
                changes += store_certificate(record, bundle, issuer=LOCAL_ISSUER, secret_id=secret_id, now=now).changes
        await self._writer.write(changes)

    def _start_jobs(self, snapshot: Snapshot, proxy: Proxy, due: Sequence[HostCertificate], now: float) -> None:
        # Open orders come first, and hosts that keep failing do not delay the others.
        queue = sorted(due, key=lambda r: (r.order is None, r.failed_attempts > 0, r.next_attempt_at))
        for record in queue:
            if len(self._jobs) >= JOBS_MAX:
                return
            with self._isolate(record.id, "next job"):
                secret = snapshot.secret(record.secret_id)
                account = account_for_host(snapshot, account_of(proxy), record.id)
                job = next_job(record, account, pem=secret.spec.data if secret else b"", now=now)
                if isinstance(job, CompleteOrder) and job.record is not None and not job.record.is_written:
                    credentials = credentials_of(snapshot, provider=job.record.provider, secret_name=job.record.secret)
                    self._start(WriteRecord(account, job.host, job.record, credentials))
                else:
                    self._start(job)

    def _start(self, job: _HostJob) -> None:
        """Start the job unless it must wait for another, whose end wakes the loop.

        Many providers change a record by reading and rewriting all of its values, so only one job at a time does that.
        """
        changes = WriteRecord | RemoveRecord
        is_blocked = isinstance(job, changes) and any(isinstance(other, changes) for other in self._jobs.values())
        if not is_blocked and job.host not in self._jobs and len(self._jobs) < JOBS_MAX:
            self._jobs[job.host] = job
            self._group.create_task(self._attempt(job), name="certificate-job")

    async def _attempt(self, job: _HostJob) -> None:
        with self._isolate(job.host, "job"):
            await self._run_and_record(job)
        del self._jobs[job.host]
        self._changed.set()

    async def _run_and_record(self, job: _HostJob) -> None:
        outcome = await self._run_job(job)
        if isinstance(outcome, SelfTestFailed | AcmeFailed):
            log.warning("certificate job failed", host=job.host, job=type(job).__name__, reason=outcome.error)
        elif isinstance(outcome, CertificateIssued) and isinstance(job, CompleteOrder):
            log.info("certificate issued", host=job.host, directory=job.account.directory)
        now, jitter = self._clock.now(), self._entropy.uniform(0, 1)

        def decide(snapshot: Snapshot) -> Plan:
            if isinstance(job, RemoveRecord):
                return record_removal(snapshot, job, outcome, now=now, jitter=jitter)
            return record_outcome(snapshot, job, outcome, now=now, jitter=jitter, new_id=self._entropy.new_id)

        await retry_transient(partial(self._writer.update, decide), self._failures.feature)

    @contextmanager
    def _isolate(self, host: str, step: str) -> Iterator[None]:
        with self._failures.isolate("certificate", host, step=step):
            yield
            return
        self._retry_at[host] = self._clock.now() + _FAILED_HOST_SECONDS


def _is_relevant(object: Object | None) -> bool:
    if isinstance(object, Service):
        return bool(object.spec.endpoint_spec.routes) or object.spec.name == PROXY_NAME
    return isinstance(object, Proxy | HostCertificate | Secret)
