"""Requests, logins and Azure's errors."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.fake_azure.client import DESIRED, Administrator
from lib.fake_azure.server import FakeAzure
from lib.fake_azure.template import DEPLOYER
from lib.fake_azure.world import Reply, token_for
from lib.harness.examples import examples
from lib.util.ports import free_port

from pyswarm.deploy.azure.provider.errors import AzureError
from pyswarm.deploy.azure.provider.rest import MANAGEMENT
from pyswarm.deploy.machines.interface import DeployError


def test_a_throttled_request_is_retried_after_retry_after(azure: FakeAzure, admin: Administrator) -> None:
    azure.interfere = lambda _: Reply(429, headers={"Retry-After": "17"}) if len(azure.requests) == 1 else None
    assert admin.provider().machines() == []
    assert admin.seconds == 20 * 17


def test_an_unreachable_azure_is_reported(azure: FakeAzure, admin: Administrator) -> None:
    azure.world.url = f"http://127.0.0.1:{free_port()}"
    with pytest.raises(DeployError, match=r"cannot reach 127\.0\.0\.1.*\n.*HTTPS_PROXY"):
        admin.provider().check(DESIRED)


def test_the_token_follows_neither_a_link_nor_a_redirection_to_another_server(
    azure: FakeAzure, admin: Administrator
) -> None:
    with FakeAzure() as other:
        azure.interfere = lambda _: Reply(200, {"value": [], "nextLink": other.world.url})
        with pytest.raises(DeployError, match="refusing to send the Azure token"):
            admin.provider().machines()
        azure.interfere = lambda _: Reply(307, headers={"Location": other.world.url})
        with pytest.raises(AzureError, match="HTTP 307"):
            admin.provider().machines()
        assert other.requests == []


def test_an_entry_in_netrc_does_not_replace_the_token(
    azure: FakeAzure, admin: Administrator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "netrc").write_text("default login anonymous password none\n")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    assert admin.provider().machines() == []
    assert {each.headers["Authorization"].split()[0] for each in azure.requests} == {"Bearer"}


@pytest.mark.parametrize(
    ("header", "reply", "message"),
    [
        ("Azure-AsyncOperation", Reply(200, {"status": "Failed", "error": {"code": "Broken"}}), "cannot act: Broken"),
        ("Azure-AsyncOperation", Reply(200, {"status": "InProgress"}), "has not finished in 1 minutes"),
        ("Azure-AsyncOperation", Reply(200, b"<html>"), "cannot act: HTTP 200"),
        ("Location", Reply(409, {"error": {"code": "Conflict"}}), "cannot act: Conflict"),
        ("Location", Reply(202, b""), "has not finished in 1 minutes"),
    ],
)
def test_an_operation_that_fails_or_never_ends_is_reported(
    azure: FakeAzure, admin: Administrator, header: str, reply: Reply, message: str
) -> None:
    accepted = Reply(202, b"", headers={header: f"{azure.world.url}/operation"})
    azure.interfere = lambda request: reply if request.path == "/operation" else accepted
    with pytest.raises(DeployError, match=message):
        admin.rest().operate("act", "POST", "/subscriptions/any", minutes=1)


def test_a_request_that_keeps_failing_is_sent_five_times_with_bounded_pauses(
    azure: FakeAzure, admin: Administrator
) -> None:
    azure.interfere = lambda _: Reply(502, headers={"Retry-After": "86400"})
    assert admin.rest().manage("POST", "/subscriptions/any").status == 502
    assert (len(azure.requests), admin.seconds) == (5, 20 * 4 * 60)


def test_an_unreachable_link_is_reported_without_its_signature(admin: Administrator) -> None:
    with pytest.raises(DeployError, match="cannot reach") as raised:
        admin.rest().send("GET", f"http://127.0.0.1:{free_port()}/console?sig=hunter2")
    assert "hunter2" not in str(raised.value)


@pytest.mark.long
def test_the_login_of_az_is_used_and_a_missing_one_has_a_remedy(
    azure: FakeAzure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from pyswarm.deploy.azure.provider.login import Login

    monkeypatch.delenv("AZURE_CLIENT_ID", raising=False)
    monkeypatch.setenv("PATH", azure.environment(tmp_path)["PATH"])
    login = Login()
    assert login.token(MANAGEMENT) == token_for(DEPLOYER, MANAGEMENT)
    (tmp_path / "az").write_text("#!/bin/sh\necho \"Please run 'az login' to setup account.\" >&2; exit 1")
    assert login.token(MANAGEMENT)
    with pytest.raises(DeployError, match=r"(?s)no credentials for Azure:\n.*AzureCliCredential.*\nRun `az login`"):
        Login().token(MANAGEMENT)


@pytest.mark.parametrize(
    ("cause", "remedy"),
    [
        ({"code": "OperationNotAllowed", "message": "exceeding approved Total Regional Cores quota"}, "Quotas"),
        ({"code": "PublicIPCountLimitReached"}, "Quotas"),
        ({"code": "ZonalAllocationFailed"}, "--worker-size"),
        ({"code": "InvalidTemplateDeployment", "message": "Authorization failed for template resource"}, "Owner"),
        ({"code": "RequestDisallowedByPolicy"}, "exemption"),
        ({"code": "VMExtensionProvisioningError", "message": "Disk quota exceeded"}, "deploy logs"),
        ({"code": "Unheard"}, "it resumes"),
    ],
)
def test_a_nested_cause_is_reported_with_its_remedy(cause: dict[str, str], remedy: str) -> None:
    wrapped = {"code": "Conflict", "message": json.dumps({"status": "Failed", "error": cause})}
    refused = AzureError("deploy", {"error": {"code": "DeploymentFailed", "details": [wrapped, wrapped]}})
    assert refused.message == f"cannot deploy: {': '.join(cause.values())}"
    assert remedy in refused.remedy


_ERRORS = st.recursive(
    st.none() | st.integers() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from(["error", "details", "code", "message"]), inner),
    max_leaves=12,
)


@pytest.mark.long
@settings(max_examples=examples(40))
@given(_ERRORS)
def test_any_answer_becomes_a_few_printable_lines(error: Any) -> None:
    lines = AzureError("deploy", error).message.split("\n")
    assert len(lines) <= 6
    assert all(line.isprintable() for line in lines)
