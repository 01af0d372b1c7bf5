"""The leader's certificate loop on a virtual clock, with a real store and a fake CA."""

import asyncio
from itertools import pairwise

import pytest
from lib.fakes.strict_ca.limits import Limits
from lib.managers.strict_failures import strict_failures
from lib.raft.single_node import SingleNodeConsensus
from lib.routes.route_api import PROXY
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_revision, a_service, a_task
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.features.routes.certificates import jobs, loop, schedule
from pyswarm.manager.features.routes.certificates.keys import names_outside_local_ca, sign_locally
from pyswarm.manager.features.routes.certificates.status import certificate_status
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import VERSION_LABEL, VERSION_OF_LABEL, Secret
from pyswarm.proto.model.routes import (
    CERTIFICATE_LABEL,
    PROXY_NAME,
    AcmeOrder,
    ChallengeRecord,
    HostCertificate,
    Proxy,
    ProxySpec,
    Route,
)
from pyswarm.proto.model.spec import ContainerSpec, EndpointSpec, SecretReference, SecretSpec, TaskSpec

HOUR, DAY = 3600, 86400
HOST = "shop.example"
UNRESOLVED = jobs.SelfTestFailed("the name does not resolve", "Add it.")
REFUSED = jobs.AcmeFailed("refused", "validation failed", "Fix it.")
UNAVAILABLE = jobs.AcmeFailed("unavailable", "no answer", "Wait.")


@pytest.fixture(autouse=True)
def long_sleeps(monkeypatch):
    monkeypatch.setattr(loop, "_SLEEP_SECONDS_MAX", DAY)


class World:
    """Also the clock. Each job takes a second, and `outcomes` overrides the CA's by the job's type."""

    def __init__(self):
        self.store, self.entropy = Store(), SeededEntropy(1)
        self.writer = Writer(SingleNodeConsensus(self.store), self.store, clock=self, entropy=self.entropy)
        self.self_test, self.outcomes, self.jobs, self.order_times = None, {}, [], []
        self.failures = strict_failures()

    @classmethod
    async def routing(cls, *hosts):
        world = cls()
        await world.write(Create(a_cluster(version=0)))
        proxy = Proxy(id=PROXY_NAME, spec=ProxySpec(acme_directory="https://one.invalid"))
        await world.write(*map(Create, (proxy, a_service(), a_service(PROXY_NAME), a_task(service=PROXY_NAME))))
        await world.route(*map(Route, hosts))
        return world

    def monotonic(self):
        return asyncio.get_running_loop().time()

    def now(self):
        return 1e9 + self.monotonic()

    @property
    def proxy(self):
        return self.store.view.find(Proxy, PROXY_NAME)

    def record(self, host=HOST):
        return self.store.view.find(HostCertificate, host)

    def status(self):
        return certificate_status(self.store.view, Route(HOST), now=self.now())

    async def write(self, *changes):
        await self.writer.write(changes)

    async def route(self, *routes):
        await self.update_service("web", endpoint_spec=EndpointSpec(routes=routes))

    async def update_service(self, id, **fields):
        service = self.store.view.service(id)
        spec = replace(service.spec, **fields)
        await self.write(Update(replace(service, spec=spec, spec_version=service.spec_version + 1)))

    async def configure(self, **fields):
        await self.write(Update(replace(self.proxy, spec=replace(self.proxy.spec, **fields))))

    async def lead(self, seconds):
        """Each call is a new leader, which knows only the store."""
        async with asyncio.TaskGroup() as group:
            run = loop.manage_certificates(
                self.store, self.writer, self, self.entropy, self.failures, run_job=self.run_job
            )
            task = group.create_task(run)
            await elapse(seconds)
            task.cancel()

    async def run_job(self, job):
        self.jobs.append(job)
        await elapse(1)
        if isinstance(job, jobs.PlaceOrder):
            if self.self_test and not job.may_order_untested:
                return self.self_test
            self.order_times.append(self.now())
            outcome = jobs.OrderPlaced(AcmeOrder(job.account.directory, f"/{len(self.order_times)}"), self.self_test)
        elif isinstance(job, jobs.CompleteOrder):
            outcome = jobs.CertificateIssued(sign_locally(self.proxy, job.host, now=self.now()))
        else:
            assert "PRIVATE" not in job.certificate_pem
            outcome = jobs.RenewalAdvice(None, DAY)
        return self.outcomes.get(type(job), outcome)

    def order_gaps(self):
        return [later - earlier for earlier, later in pairwise(self.order_times)]


@on_a_virtual_clock
async def test_keys_come_with_the_first_route_and_records_only_for_hosts_that_need_one():
    world = await World.routing()
    async with asyncio.TaskGroup() as group:
        group.create_task(world.lead(20))
        await elapse(10)
        assert not world.proxy.account_key_pem
        await world.route(Route("a.example", protocol="http"), Route(HOST, certificate="own"), Route(HOST, "/api"))
    assert world.proxy.placeholder_pem
    assert not world.store.view.count("certificate")


@on_a_virtual_clock
async def test_each_host_gets_one_order_with_bounded_concurrency():
    world = await World.routing(*(f"h{n}.example" for n in range(10)))
    await world.lead(0.5)
    assert len(world.jobs) == loop.JOBS_MAX
    await world.lead(60)
    assert len(world.order_times) == world.store.view.count("secret") == 10


@on_a_virtual_clock
async def test_only_orders_wait_for_the_proxy():
    world = await World.routing(HOST, "shop.test")
    await world.write(Delete("task", "t1"))
    async with asyncio.TaskGroup() as group:
        group.create_task(world.lead(45))
        await elapse(40)
        assert (world.jobs, world.status().error) == ([], "the proxy is not running")
        assert world.record("shop.test").issuer == "local"
        await world.write(Create(a_task(service=PROXY_NAME)))
    assert world.status().expires_at


@on_a_virtual_clock
async def test_an_order_survives_a_new_leader_a_new_email_and_an_outage_of_the_ca():
    world = await World.routing(HOST)
    await world.lead(1.5)
    await world.configure(acme_email="a@shop.example")
    world.outcomes = {jobs.CompleteOrder: UNAVAILABLE}
    await world.lead(HOUR)
    assert world.status().error == "no answer"
    world.outcomes = {}
    await world.lead(HOUR)
    assert (len(world.order_times), world.status().error, world.record().order) == (1, "", None)


@pytest.mark.parametrize("host", [HOST, "shop.test"])
@on_a_virtual_clock
async def test_renewal_is_at_two_thirds_of_the_lifetime(host):
    world = await World.routing(host)
    await world.lead(59.9 * DAY)
    first = world.record(host)
    await world.lead(0.2 * DAY)
    assert world.record(host).expires_at - first.expires_at == pytest.approx(60 * DAY, abs=HOUR)
    assert [secret.id for secret in world.store.view.secrets()] == [world.record(host).secret_id]


@pytest.mark.long
@pytest.mark.parametrize(("advised_day", "renewal_day"), [(-1, 0.25), (10, 10), (70, 70), (100, 60)])
@on_a_virtual_clock
async def test_the_cas_advice_is_followed_within_the_lifetime(advised_day, renewal_day):
    world = await World.routing(HOST)
    world.outcomes = {jobs.CheckRenewal: jobs.RenewalAdvice(world.now() + advised_day * DAY, DAY)}
    await world.lead((renewal_day + 0.1) * DAY)
    assert world.order_gaps() == [pytest.approx(renewal_day * DAY, abs=HOUR)]


@pytest.mark.long
@on_a_virtual_clock
async def test_a_failing_self_test_allows_one_order_an_hour_and_a_repair_is_noticed_soon():
    world = await World.routing(HOST)
    world.self_test, world.outcomes = UNRESOLVED, {jobs.CompleteOrder: REFUSED}
    await world.lead(2 * DAY)
    assert HOUR <= min(world.order_gaps()) < 2 * HOUR
    assert world.order_gaps()[-1] >= 6 * HOUR
    assert world.status().error == UNRESOLVED.error
    assert REFUSED.error in world.status().remedy
    world.self_test, world.outcomes = None, {}
    await world.lead(610)
    assert world.status().expires_at


@on_a_virtual_clock
async def test_a_host_that_only_the_ca_can_reach_gets_its_certificate():
    world = await World.routing(HOST)
    world.self_test = UNRESOLVED
    await world.lead(30)
    assert world.status().expires_at
    assert not world.status().error


@pytest.mark.parametrize("outcome", [REFUSED, jobs.CertificateIssued("garbage")])
@on_a_virtual_clock
async def test_a_new_directory_reissues_and_failures_keep_the_old_certificate(outcome):
    world = await World.routing(HOST)
    await world.lead(10)
    first = world.record()
    await world.configure(acme_directory="https://two.invalid")
    world.outcomes, world.order_times = {jobs.CompleteOrder: outcome}, []
    await world.lead(HOUR)
    assert 2 <= len(world.order_times) <= 5
    assert world.status().error
    assert world.record().secret_id == first.secret_id
    world.outcomes = {}
    await world.lead(6 * HOUR)
    assert world.record().issuer == "https://two.invalid"


@on_a_virtual_clock
async def test_an_outcome_from_the_previous_directory_is_discarded():
    world = await World.routing(HOST)
    async with asyncio.TaskGroup() as group:
        group.create_task(world.lead(10))
        await elapse(1.5)
        await world.configure(acme_directory="https://two.invalid")
    assert world.jobs[-1].order.directory == world.record().issuer == "https://two.invalid"


@on_a_virtual_clock
async def test_a_new_email_reaches_the_ca_without_an_order():
    world = await World.routing(HOST)
    await world.lead(10)
    await world.configure(acme_email="a@shop.example")
    await world.lead(10)
    assert (world.jobs[-1].account.email, len(world.order_times)) == ("a@shop.example", 1)


@pytest.mark.parametrize(("retry_after", "gap"), [(0, HOUR), (DAY, DAY), (1e12, 7 * DAY)])
@on_a_virtual_clock
async def test_a_rate_limit_is_waited_out_by_the_next_leader_too(retry_after, gap):
    world = await World.routing(HOST)
    world.outcomes = {jobs.PlaceOrder: jobs.AcmeFailed("rate-limited", "limit", "Wait.", retry_after)}
    await world.lead(10)
    await world.lead(gap)
    assert world.order_gaps() == [pytest.approx(gap, abs=2)]


@on_a_virtual_clock
async def test_a_new_leader_does_not_post_a_challenge_again_until_its_validation_is_overdue():
    world = await World.routing(HOST)
    world.outcomes = {jobs.CompleteOrder: UNAVAILABLE}
    await world.lead(1.5)
    await world.lead(240)
    assert {job.may_post_challenge for job in world.jobs[1:]} == {False}
    await world.lead(HOUR)
    assert world.jobs[-1].may_post_challenge


@pytest.mark.long
@on_a_virtual_clock
async def test_an_order_that_never_ends_is_abandoned_after_a_day():
    world = await World.routing(HOST)
    world.outcomes = {jobs.CompleteOrder: UNAVAILABLE}
    await world.lead(DAY + HOUR)
    assert [job.abandoned_order_url for job in world.jobs if isinstance(job, jobs.PlaceOrder)] == ["", "/1"]


@on_a_virtual_clock
async def test_a_renewal_replaces_a_certificate_only_at_the_ca_that_issued_it():
    world = await World.routing(HOST)
    await world.lead(61 * DAY)
    await world.configure(acme_directory="https://two.invalid")
    await world.lead(10)
    first, renewal, moved = (job.replaced_pem for job in world.jobs if isinstance(job, jobs.PlaceOrder))
    assert first == moved == ""
    assert renewal.startswith("-----BEGIN CERTIFICATE")
    assert "PRIVATE" not in renewal


@pytest.mark.parametrize("self_test", [None, UNRESOLVED], ids=["tested", "untested"])
def test_a_host_that_always_fails_is_neither_rate_limited_nor_paused(self_test):
    """With the shortest delays. The limit for a pause is lowered, so that two months are enough to reach it."""
    account, record, now = jobs.AcmeAccount("https://one.invalid", "", "", "", ""), HostCertificate(HOST), 1e9
    limits = Limits()
    limits.failures_until_pause.burst = 120
    while now < 1e9 + 60 * DAY:
        job = schedule.next_job(record, account, pem=b"", now=now)
        if isinstance(job, jobs.CompleteOrder):
            outcome = REFUSED
            for limit in (limits.failed_validations, limits.failures_until_pause):
                limit.check(HOST, now)
                limit.spend(HOST, now)
        else:
            placed = jobs.OrderPlaced(AcmeOrder(account.directory, "/1"), self_test)
            outcome = self_test if self_test and not job.may_order_untested else placed
        record = schedule.after_attempt(record, job, outcome, now=now, jitter=0.0)
        now = record.next_attempt_at
    assert record.failed_orders > limits.failures_until_pause.burst


@on_a_virtual_clock
async def test_a_changed_setting_allows_one_attempt_and_does_not_restart_the_backoff():
    world = await World.routing(HOST)
    world.outcomes = {jobs.CompleteOrder: REFUSED}
    await world.lead(2 * HOUR)
    world.order_times = []
    await world.configure(acme_email="a@shop.example")
    await world.lead(HOUR)
    assert len(world.order_times) == 1


@pytest.mark.long
@on_a_virtual_clock
async def test_the_link_for_a_paused_name_stays_visible_while_the_self_test_fails():
    world = await World.routing(HOST)
    world.self_test, world.outcomes = UNRESOLVED, {jobs.CompleteOrder: REFUSED}
    await world.lead(2 * DAY)
    world.outcomes = {jobs.PlaceOrder: jobs.AcmeFailed("rate-limited", "visit LINK", "Open it.", self_test=UNRESOLVED)}
    await world.lead(7 * HOUR)
    errors = set()
    for _ in range(14):
        await world.lead(HOUR / 2)
        errors.add(world.status().error)
        assert (world.status().error + world.status().remedy).count("LINK") == 1
    assert errors == {"visit LINK", UNRESOLVED.error}


@on_a_virtual_clock
async def test_a_certificate_outlives_its_route_by_a_week_and_users_secrets_stay():
    world = await World.routing(HOST)
    await world.write(Create(Secret(id="own", spec=SecretSpec(name="own", labels={CERTIFICATE_LABEL: HOST}))))
    for routes, days in (([Route(HOST)], 1), ([], 6), ([Route(HOST)], 2), ([], 8)):
        await world.route(*routes)
        await world.lead(days * DAY)
    assert (len(world.order_times), world.record()) == (1, None)
    assert [secret.id for secret in world.store.view.secrets()] == ["own"]


@on_a_virtual_clock
async def test_a_replaced_secret_stays_while_the_proxy_or_its_tasks_use_it():
    world = await World.routing(HOST)
    await world.lead(10)
    old = world.record().secret_id
    template = TaskSpec(container_spec=ContainerSpec(secrets=(SecretReference(old, "old"),)))
    await world.update_service(PROXY_NAME, task_template=template)
    await world.configure(acme_directory="https://two.invalid")
    await world.lead(10)
    service = world.store.view.service(PROXY_NAME)
    await world.write(Create(a_revision(service)), Create(a_task("t2", service=service)))
    await world.update_service(PROXY_NAME, task_template=TaskSpec())
    async with asyncio.TaskGroup() as group:
        group.create_task(world.lead(20))
        await elapse(10)
        assert world.store.view.secret(old)
        await world.write(Delete("task", "t2"))
    assert world.store.view.secret(old) is None


@on_a_virtual_clock
async def test_a_lost_secret_is_replaced():
    world = await World.routing(HOST)
    await world.lead(10)
    await world.write(Delete("secret", world.record().secret_id))
    await world.lead(10)
    assert world.store.view.secret(world.record().secret_id)


@pytest.mark.parametrize("host", ["nas.local", "app.lan", "myserver", "tv.home.arpa", "*.app.lan"])
@on_a_virtual_clock
async def test_a_private_name_gets_its_certificate_from_the_local_ca(host):
    world = await World.routing(host)
    await world.lead(10)
    assert (world.jobs, world.record(host).issuer) == ([], "local")
    assert certificate_status(world.store.view, Route(host), now=world.now()).source == "local"
    assert not names_outside_local_ca(world.proxy, [host])


@pytest.mark.long
@on_a_virtual_clock
async def test_a_private_acme_server_gets_the_orders_for_private_names():
    world = await World.routing("app.lan", "*.app.lan", "shop.test")
    # Once a server has issued for the name, it renews without --acme-ca too.
    for ca_pem, seconds in (("root", 10), ("", 100 * DAY)):
        await world.configure(acme_ca_pem=ca_pem)
        await world.lead(seconds)
        assert world.record("app.lan").issuer == "https://one.invalid"
    assert {job.host for job in world.jobs} == {"app.lan"}


@on_a_virtual_clock
async def test_a_private_name_keeps_another_cas_certificate_until_its_renewal():
    world = await World.routing("app.lan")
    await world.configure(acme_ca_pem="root")
    await world.lead(10)
    held = world.record("app.lan").secret_id
    await world.configure(acme_directory="")
    await world.lead(59 * DAY)
    assert world.record("app.lan").secret_id == held
    assert certificate_status(world.store.view, Route("app.lan"), now=world.now()).source == "acme"
    await world.lead(2 * DAY)
    assert (world.record("app.lan").issuer, len(world.order_times)) == ("local", 1)


@on_a_virtual_clock
async def test_a_private_name_whose_orders_failed_before_an_upgrade_is_signed_at_once():
    world = await World.routing(HOST)
    world.outcomes = {jobs.PlaceOrder: jobs.AcmeFailed("rate-limited", "too many", "Wait.", DAY)}
    await world.lead(10)
    await world.write(Create(replace(world.record(), id="nas.local", version=0)))
    await world.route(Route("nas.local"))
    await world.lead(1)
    assert (world.record("nas.local").issuer, world.record("nas.local").error) == ("local", "")


@on_a_virtual_clock
async def test_a_host_is_ordered_once_the_secret_that_it_shared_no_longer_covers_it():
    def own(host):
        return Create(Secret("own", spec=SecretSpec("own", data=sign_locally(PROXY, host, now=1e9).encode())))

    world = await World.routing()
    await world.write(own("*.own.example"))
    await world.route(Route("a.own.example", certificate="own"), Route("b.own.example"))
    async with asyncio.TaskGroup() as group:
        group.create_task(world.lead(20))
        await elapse(10)
        assert not world.jobs
        await world.write(Delete("secret", "own"))
        await world.write(own("a.own.example"))
    assert world.record("b.own.example").secret_id


class DnsWorld(World):
    """`zone` holds the values at the provider, which rewrites all of them with each change."""

    @classmethod
    async def routing(cls, *hosts):
        world = await super().routing(*hosts)
        world.zone, world.failing = {"foreign"}, ()
        await world.write(Create(Secret("v1", spec=SecretSpec("dns", data=b"old"))))
        await world.configure(dns_provider="ddns", dns_secret="dns")
        return world

    async def rotate(self):
        labels = {VERSION_OF_LABEL: "dns", VERSION_LABEL: "2"}
        await self.write(Create(Secret("v2", spec=SecretSpec("dns.v2", labels, b"new"))))

    async def run_job(self, job):
        if not isinstance(job, jobs.WriteRecord | jobs.RemoveRecord):
            assert not isinstance(job, jobs.CompleteOrder) or job.record is None or job.record.value in self.zone
            outcome, value = await super().run_job(job), f"value {len(self.order_times)}"
            if not (isinstance(outcome, jobs.OrderPlaced) and job.account.dns):
                return outcome
            record = ChallengeRecord(value=value, provider="ddns", secret="dns")
            return jobs.OrderPlaced(replace(outcome.order, dns_value=value), record=record)
        assert job.record in self.record(job.host).challenge_records
        self.jobs.append(job)
        if isinstance(job, self.failing) and job.credentials.data == b"old":
            return UNAVAILABLE
        values, change = set(self.zone), {job.record.value}
        await elapse(0.5)
        self.zone = values | change if isinstance(job, jobs.WriteRecord) else values - change
        await elapse(0.5)
        return jobs.DnsJobDone()


@on_a_virtual_clock
async def test_dns_changes_run_one_at_a_time_and_other_domains_keep_the_http_challenge():
    world = await DnsWorld.routing(HOST, f"*.{HOST}", "other.example")
    await world.configure(dns_domains=(HOST,))
    await world.lead(60)
    assert all(record.secret_id and not record.challenge_records for record in world.store.view.all(HostCertificate))
    assert sorted(job.host for job in world.jobs if isinstance(job, jobs.WriteRecord)) == [f"*.{HOST}", HOST]
    assert world.zone == {"foreign"}


@pytest.mark.parametrize("meanwhile", ["nothing", "no route", "no provider"])
@on_a_virtual_clock
async def test_a_new_leader_removes_the_value_that_the_old_one_wrote(meanwhile):
    world = await DnsWorld.routing(HOST)
    await world.lead(1.75)
    assert len(world.zone) == 2
    assert not world.record().challenge_records[0].is_written
    if meanwhile == "no route":
        await world.route()
        await world.write(Delete("service", PROXY_NAME))
    elif meanwhile == "no provider":
        await world.configure(dns_provider="", dns_secret="")
    await world.lead(60)
    assert world.zone == {"foreign"}
    assert not world.record().challenge_records
    assert bool(world.record().secret_id) == (meanwhile != "no route")
    assert len(world.order_times) == (2 if meanwhile == "no provider" else 1)


@on_a_virtual_clock
async def test_rotating_the_credentials_retries_a_failing_host_with_the_same_order():
    world = await DnsWorld.routing(HOST)
    world.failing = jobs.WriteRecord
    await world.lead(HOUR)
    assert world.status().error == UNAVAILABLE.error
    await world.rotate()
    await world.lead(4)
    assert world.record().secret_id
    assert len(world.order_times) == 1


@on_a_virtual_clock
async def test_a_failed_removal_is_retried_beyond_the_hosts_retention_and_at_once_after_a_rotation():
    world = await DnsWorld.routing(HOST)
    world.failing = jobs.RemoveRecord
    await world.lead(HOUR)
    assert 8 < sum(isinstance(job, jobs.RemoveRecord) for job in world.jobs) < 30
    assert not world.status().error
    assert UNAVAILABLE.error in world.record().challenge_records[0].removal_error
    await world.route()
    await world.write(Update(replace(world.record(), unrouted_at=1.0)))
    await world.lead(1)
    await world.rotate()
    await world.lead(2)
    assert world.zone == {"foreign"}
    assert world.record() is None


@on_a_virtual_clock
async def test_an_error_about_one_host_spares_the_others_and_is_retried_slowly():
    bad_hosts = [f"bad{number}.example.com" for number in range(loop.JOBS_MAX + 1)]
    world, attempts = await World.routing(*bad_hosts, HOST), []
    world.failures, run_job = LoopFailures("certificates", FailureLog(world)), world.run_job

    async def faulty(job):
        if job.host == HOST:
            return await run_job(job)
        attempts.append(job.host)
        raise KeyError("bug")

    world.run_job = faulty
    await world.lead(100)
    assert world.record().secret_id
    assert sorted(attempts) == sorted(2 * bad_hosts)
    assert sorted(failure.work.id for failure in world.failures.recent()) == bad_hosts
