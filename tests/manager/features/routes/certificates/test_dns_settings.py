"""Setting a DNS provider through the API, and what that allows and forbids."""

import sys

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, in_stack
from lib.routes.route_api import RouteApi, routed
from msgspec.structs import replace

from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.features.routes.certificates import job_process, jobs
from pyswarm.manager.features.routes.certificates.job_main import execute
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.routes import ChallengeRecord, HostCertificate
from pyswarm.proto.model.spec import SecretReference, SecretSpec
from pyswarm.proto.v1 import control_pb2 as pb

TOKEN = "t0ken"
WILDCARD = routed("shop_web", "*.shop.example")


@pytest.fixture
def api_without_child(monkeypatch):
    async def accept(job):
        return jobs.DnsJobDone()

    monkeypatch.setattr(job_process, "run_in_process", accept)


async def with_secret():
    api = await RouteApi.start()
    await api.writer.write([Create(Secret("s1", spec=SecretSpec("dns", data=f"auth_token={TOKEN}".encode())))])
    return api


async def with_provider(**fields):
    api = await with_secret()
    await api.update_proxy(dns_provider="cloudflare", dns_secret="dns", **fields)
    return api


def mounting(**reference):
    spec = in_stack("shop_reader")
    container = replace(spec.task_template.container_spec, secrets=(SecretReference(**reference),))
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


def check(provider, text):
    return jobs.CheckProvider(jobs.DnsCredentials(provider, "dns", "1", text.encode()))


async def test_a_public_wildcard_needs_the_provider_for_as_long_as_it_is_routed(api_without_child):
    api = await with_provider(dns_domains=["Other.Example."])
    with pytest.raises(FailedPrecondition, match="wildcard certificate") as raised:
        await api.create(WILDCARD)
    assert "--dns-provider" in raised.value.remedy
    await api.update_proxy(dns_domains=["shop.example"])
    await api.create(WILDCARD)
    for fields in ({"dns_provider": ""}, {"dns_domains": ["op.example"]}):
        with pytest.raises(FailedPrecondition, match="cannot be renewed without the DNS provider"):
            await api.update_proxy(**fields)
    await api.remove("shop_web")
    spec = (await api.update_proxy(dns_provider="")).spec
    assert (spec.dns_secret, spec.dns_domains) == ("", [])


async def test_incomplete_settings_and_shared_secrets_are_refused(api_without_child):
    api = await with_secret()
    await api.create(mounting(secret_name="dns"))
    await api.create_secret("shop_dns")
    for fields, error in (
        ({"dns_secret": ""}, InvalidArgument),
        ({"dns_provider": "../x"}, InvalidArgument),
        ({"dns_domains": ["*.shop.example"]}, InvalidArgument),
        ({"dns_secret": "missing"}, NotFound),
        ({"dns_secret": "shop_dns"}, FailedPrecondition),
        ({}, FailedPrecondition),
    ):
        with pytest.raises(error):
            await api.update_proxy(**{"dns_provider": "cloudflare", "dns_secret": "dns"} | fields)


async def test_no_service_gets_the_credentials_and_only_an_admin_changes_them(api_without_child):
    api = await with_provider()
    with pytest.raises(FailedPrecondition, match="credentials of its DNS provider"):
        await api.control.RemoveSecret(pb.RemoveSecretRequest(id="dns"), None)
    for user in (None, OPERATOR):
        api.act_as(user)
        for reference in ({"secret_name": "dns"}, {"secret_id": "s1"}):
            with pytest.raises(PermissionDenied, match="only the managers use"):
                await api.create(mounting(**reference))
            with pytest.raises(PermissionDenied, match="only the managers use"):
                await api.deploy("shop", mounting(**reference))
    with pytest.raises(PermissionDenied, match="only an admin may change the proxy"):
        await api.rotate("dns")
    with pytest.raises(FailedPrecondition, match="in use by the proxy"):
        await api.control.RemoveSecret(pb.RemoveSecretRequest(id="s1"), None)
    api.act_as(None)
    await api.rotate("dns")
    with pytest.raises(PermissionDenied, match="only the managers use"):
        await api.create(mounting(secret_id=newest_secret(api.store.view, "dns").id))


async def test_a_rotation_is_refused_if_the_provider_would_not_accept_the_options(api_without_child, monkeypatch):
    async def reject(job):
        checked.append((job.credentials.provider, job.credentials.data))
        return jobs.AcmeFailed("unavailable", "line 1 of secret dns does not set an option", "Write OPTION=VALUE.")

    api, checked = await with_provider(), []
    await api.rotate("dns", b"auth_token=second")
    await api.create_secret("other")
    monkeypatch.setattr(job_process, "run_in_process", reject)
    for name in ("dns", "dns.2", newest_secret(api.store.view, "dns").id):
        with pytest.raises(FailedPrecondition, match="line 1 of secret dns"):
            await api.rotate(name, b"auth_tokn=third")
    await api.rotate("other")
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied):
        await api.rotate("dns")
    assert checked == [("cloudflare", b"auth_tokn=third")] * 3
    assert newest_secret(api.store.view, "dns").spec.data == b"auth_token=second"


async def test_a_scoped_operator_gets_only_the_wildcards_of_their_domains(api_without_child):
    api = await with_provider()
    api.act_as(replace(SHOP_OPERATOR, domains=("shop.example", "*.a.shop.example")))
    await api.create(routed("shop_a", "*.a.shop.example"))
    with pytest.raises(PermissionDenied, match="outside your domains"):
        await api.create(WILDCARD)


async def test_a_failed_removal_is_shown_after_the_route_is_gone_and_keeps_the_secret():
    api = await with_secret()
    record = ChallengeRecord(value="abc", secret="dns", removal_error="failed\nFix it.")
    await api.writer.write([Create(HostCertificate("shop.example", challenge_records=(record,)))])
    (warning,) = (await api.list_routes()).warnings
    assert warning.startswith("shop.example: failed\nFix it.")
    with pytest.raises(FailedPrecondition, match="still needed to remove the TXT record"):
        await api.control.RemoveSecret(pb.RemoveSecretRequest(id="dns"), None)
    api.act_as(replace(SHOP_OPERATOR, domains=("other.example",)))
    assert not (await api.list_routes()).warnings


def test_a_manager_without_the_library_says_how_to_install_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "lexicon", None)
    failure = execute(check("cloudflare", ""))
    assert "dns-lexicon" in failure.error
    assert "pip install" in failure.remedy


@pytest.mark.long
async def test_the_child_checks_the_provider_and_writes_no_cache(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(job_process, "COMMAND", ("unshare", "--user", "--net", *job_process.COMMAND))
    api = await with_provider()
    with pytest.raises(FailedPrecondition, match="secret dns lacks ddns_server"):
        await api.update_proxy(dns_provider="ddns")
    assert not list(tmp_path.iterdir())


@pytest.mark.long
@pytest.mark.parametrize(
    ("provider", "text", "cause"),
    [
        ("cloudflare", f"# scoped\nauth_token = '{TOKEN}'\r\n\nzone_id=1\nttl=120", ""),
        ("hetzner", f"auth_token={TOKEN}", ""),
        ("route53", f"auth_access_key=a\nauth_access_secret={TOKEN}\nzone_id=1\nprivate_zone=false", ""),
        (
            "azure",
            "auth_client_id=a\nauth_client_secret=b\nauth_tenant_id=c\nauth_subscription_id=d\nresource_group=e",
            "",
        ),
        ("cloudfare", f"auth_token={TOKEN}", "has no provider cloudfare"),
        ("cloudflare", f"{TOKEN}==", "line 1 of secret dns"),
        ("cloudflare", "auth_token=a\nttl=soon", "not a number"),
        ("route53", "zone_id=1", "lacks auth_access_key, auth_access_secret"),
        ("ddns", f"auth_token={TOKEN}\nddns_server=127.0.0.1", "ALGORITHM:NAME:KEY"),
        ("ddns", "auth_token=a:b:c\nddns_server=ns.example", "not an IP address"),
        ("ddns", f"auth_token=hmac-sha256:acme:{TOKEN}\nddns_server=127.0.0.1", "is not valid base64"),
        ("ddns", f"auth_token={TOKEN}:acme:QUJD\nddns_server=127.0.0.1", "unknown algorithm"),
        ("ddns", f"auth_token=hmac-sha256:{TOKEN}..a:QUJD\nddns_server=127.0.0.1", "is not a DNS name"),
        ("ddns", "auth_token=HMAC-SHA512:acme.:QUJD\nddns_server=127.0.0.1", ""),
        ("auto", "mapping_override=a", "runs a program"),
        ("localzone", "filename=zone", "edits files"),
        ("googleclouddns", f"auth_service_account_info=file::{TOKEN}", "must start with base64::"),
        ("transip", f"auth_api_key={TOKEN}", "must start with base64::"),
        ("powerdns", f"pdns_server={TOKEN}", "must start with https://"),
    ],
)
def test_options_are_checked_against_the_library_and_never_quoted(monkeypatch, provider, text, cause):
    for name, value in job_process._DNS_ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    outcome = execute(check(provider, text))
    assert cause in outcome.error if cause else outcome == jobs.DnsJobDone()
    assert TOKEN not in repr(outcome)
