"""Requests for user certificates are limited by address."""

import asyncio

import pytest
from lib.managers.user_cluster import user_cluster

from pyswarm.manager.api.users import rate_limit
from pyswarm.manager.api.users.rate_limit import BURST, PER_SECOND, SOURCES_MAX, TokenBuckets, source_of
from pyswarm.proto.errors import InvalidArgument, ResourceExhausted
from pyswarm.proto.v1.ca_pb2 import GetRootCertificateRequest
from pyswarm.proto.v1.ca_pb2_grpc import BootstrapStub
from pyswarm.proto.v1.users_pb2 import CertifyUserRequest
from pyswarm.proto.v1.users_pb2_grpc import UserBootstrapStub


def taken(buckets: TokenBuckets, source: str, *, now: float) -> int:
    return sum(buckets.take(source, 1, now=now) for _ in range(1000))


def test_a_source_gets_its_burst_and_then_its_rate_whatever_others_do():
    buckets = TokenBuckets()
    assert taken(buckets, "a", now=0) == taken(buckets, "b", now=0) == BURST
    assert taken(buckets, "a", now=2) == 2 * PER_SECOND
    assert taken(buckets, "a", now=10_000) == BURST


def test_only_recent_sources_are_remembered():
    buckets = TokenBuckets()
    taken(buckets, "a", now=0)
    for number in range(SOURCES_MAX):
        buckets.take(str(number), 1, now=0)
    assert taken(buckets, "a", now=0) == BURST


@pytest.mark.parametrize(
    ("address", "source"),
    [
        ("ipv4:10.0.0.1:5", "10.0.0.1"),
        ("10.0.0.1:2377", "10.0.0.1"),
        ("ipv6:[::ffff:10.0.0.1]:5", "10.0.0.1"),
        ("ipv6:[2001:db8::1:2]:5", "2001:db8::/64"),
        ("m1.example.com:2377", "m1.example.com"),
    ],
)
def test_a_source_is_an_address_or_an_ipv6_network(address: str, source: str):
    assert source_of(address) == source


async def test_a_manager_refuses_a_flood_and_still_serves_nodes(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(rate_limit, "BURST", 3.0)
    monkeypatch.setattr(rate_limit, "PER_SECOND", 0.001)
    with user_cluster() as cluster:
        async with cluster.leader.bootstrap_channel() as channel:
            calls = [UserBootstrapStub(channel).CertifyUser(CertifyUserRequest()) for _ in range(5)]
            errors = [type(error) for error in await asyncio.gather(*calls, return_exceptions=True)]
            assert (errors.count(InvalidArgument), errors.count(ResourceExhausted)) == (3, 2)
            assert (await BootstrapStub(channel).GetRootCertificate(GetRootCertificateRequest())).certificate_pem
