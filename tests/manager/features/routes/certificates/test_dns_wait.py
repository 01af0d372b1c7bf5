"""The wait between a TXT record and its validation can be set, and grows with each failed order."""

import pytest
from lib.routes.route_api import RouteApi

from pyswarm.manager.features.routes.certificates.jobs import AcmeAccount, DnsCredentials, DnsJobDone, WriteRecord
from pyswarm.manager.features.routes.certificates.records import _after_new_settings
from pyswarm.manager.features.routes.certificates.schedule import after_attempt, next_job
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import AcmeOrder, ChallengeRecord, HostCertificate


@pytest.mark.parametrize(
    ("setting", "failed_orders", "expected"),
    [(0, 0, 10), (0, 1, 30), (0, 2, 90), (0, 2000, 600), (1, 0, 1), (120, 1, 360), (3600, 5, 3600)],
)
def test_the_wait_grows_and_only_a_part_of_it_takes_a_job(setting: float, failed_orders: int, expected: float):
    credentials, challenge = DnsCredentials("ddns", "dns", "1"), ChallengeRecord(value="v")
    account = AcmeAccount("", "", "", "", "", credentials, dns_wait_seconds=setting)
    record = HostCertificate(
        "a.example", order=AcmeOrder(dns_value="v"), challenge_records=(challenge,), failed_orders=failed_orders
    )
    record = after_attempt(
        record, WriteRecord(account, record.id, challenge, credentials), DnsJobDone(), now=0, jitter=0
    )
    job = next_job(record, account, pem=b"", now=record.next_attempt_at)
    assert (job.wait_seconds, record.next_attempt_at + job.wait_seconds) == (min(expected, 30), expected)


def test_new_settings_restart_the_wait_instead_of_ending_it():
    account = AcmeAccount("", "", "", "", "", DnsCredentials("ddns", "dns", "2"), dns_wait_seconds=600)
    challenge = ChallengeRecord(value="v", provider="ddns", secret="dns", is_written=True)
    waiting = HostCertificate(
        "a.example", order=AcmeOrder(dns_value="v"), challenge_records=(challenge,), next_attempt_at=570
    )
    record = _after_new_settings(waiting, account)
    assert (record.order, record.challenge_records[0].is_written) == (waiting.order, False)


@pytest.mark.parametrize("seconds", [-1, 3601, float("nan")])
async def test_a_wait_out_of_range_is_refused(seconds: float):
    with pytest.raises(InvalidArgument, match="at most 1h"):
        await (await RouteApi.start()).update_proxy(dns_wait_seconds=seconds)
