"""The library's real providers write and remove a record at a zone's apex. Their HTTP requests go to fakes."""

import json
from urllib.parse import parse_qs, unquote, urlsplit

import dns.name
import dns.resolver
import pytest
import requests
from requests.adapters import HTTPAdapter

from pyswarm.manager.features.routes.certificates import dns_provider, job_process, jobs
from pyswarm.proto.model.routes import ChallengeRecord

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:Module lexicon")]

ZONE = "_acme-challenge.shop.example"
AZURE_OPTIONS = ("auth_client_id", "auth_client_secret", "auth_tenant_id", "auth_subscription_id", "resource_group")


def azure(names, method, path, _query, body):
    if path.endswith("/token"):
        return {"access_token": "t"}
    if path.endswith("/dnsZones"):
        return {"value": [{"name": ZONE, "id": "/zone"}]}
    if method == "GET":
        return {"value": [{"name": n, "type": "TXT", "properties": p} for n, p in names.items()]}
    name = path.removeprefix("/zone/TXT/")
    return names.pop(name) if method == "DELETE" else names.setdefault(name, body["properties"])


def hetzner(names, method, path, query, body):
    if "/rrsets" not in path:
        return {"zone": {"id": 1}}
    if method == "GET":
        rrsets = [{"name": n, "type": "TXT", "ttl": 60, "records": r} for n, r in names.items() if [n] == query["name"]]
        return {"rrsets": rrsets, "meta": {"pagination": {"page": 1, "last_page": 1}}}
    name = path.split("/")[-4]
    names.pop(name) if path.endswith("remove_records") else names.setdefault(name, body["records"])
    return {"action": {"id": 1, "status": "success"}}


def vultr(names, method, path, _query, body):
    if method == "POST":
        return {"record": names.setdefault(body["name"], body | {"id": "1"})}
    if method == "DELETE":
        names.clear()
    return {"domains": [{"domain": ZONE}], "records": list(names.values()), "meta": {"links": {"next": ""}}}


@pytest.mark.parametrize(("api", "apex"), [(azure, "@"), (hetzner, "@"), (vultr, "")])
@pytest.mark.parametrize("label", ["", "www"])
def test_a_record_gets_the_name_that_its_provider_expects(monkeypatch, api, apex, label):
    names = {}

    def answer(_adapter, request, **_options):
        url, response = urlsplit(request.url), requests.Response()
        if "public_suffix_list" in url.path:
            raise requests.ConnectionError  # the library then uses its own copy
        body = json.loads(request.body) if "json" in request.headers.get("Content-Type", "") and request.body else {}
        content = api(names, request.method, unquote(url.path), parse_qs(url.query, keep_blank_values=True), body)
        response.status_code, response._content = 200, json.dumps(content).encode()
        return response

    for name, value in job_process._DNS_ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(HTTPAdapter, "send", answer)
    monkeypatch.setattr(dns.resolver, "zone_for_name", lambda _: dns.name.from_text(ZONE))
    monkeypatch.setattr(dns_provider, "is_absent", lambda _: False)
    options = "".join(f"{name}=x\n" for name in (AZURE_OPTIONS if api is azure else ("auth_token",)))
    credentials = jobs.DnsCredentials(api.__name__, "dns", "1", options.encode())
    record = ChallengeRecord(f"{label}.{ZONE}".lstrip("."), ZONE, "value", api.__name__)
    assert dns_provider.call_provider(jobs.WriteRecord(None, "", record, credentials)) == jobs.DnsJobDone()
    assert list(names) == [label or apex]
    assert dns_provider.call_provider(jobs.RemoveRecord("", record, credentials)) == jobs.DnsJobDone()
    assert not names
