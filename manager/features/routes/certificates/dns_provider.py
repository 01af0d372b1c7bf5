"""Write and remove TXT records through dns-lexicon. Blocks, and needs the environment that job_process.py sets.

Providers put credentials into URLs, exceptions and debugging output. Their output is therefore discarded, and a
failure is described only by its type and HTTP status.

Only the name servers show whether a record was written: the RFC 2136 provider reports success for a refused update.
Only one job at a time may change records, because providers such as Route 53 and Azure rewrite all values of a name.
"""

import base64
import io
from argparse import ArgumentParser
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, Final

import dns.exception
import dns.inet
import dns.name
import dns.tsig
import requests
import webencodings
from lexicon.client import Client
from lexicon.config import ConfigResolver
from lexicon.exceptions import AuthenticationError, ProviderNotAvailableError

from pyswarm.manager.features.routes.certificates.dns_lookup import has_value, is_absent
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeFailed,
    CheckProvider,
    DnsCredentials,
    DnsJob,
    DnsJobDone,
    WriteRecord,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import ChallengeRecord

_TTL_SECONDS: Final = 60

_REFUSED_PROVIDERS: Final = {"auto": "runs a program", "localzone": "edits files", "oci": "reads files"}
_REQUIRED_PREFIXES: Final = {
    ("googleclouddns", "auth_service_account_info"): ("base64::",),
    ("transip", "auth_api_key"): ("base64::",),
    ("powerdns", "pdns_server"): ("https://", "http://"),
}
"""The library takes other values of these options as paths on the manager."""

_APEX_NAMES: Final = {
    **dict.fromkeys(("aliyun", "arvancloud", "azure", "digitalocean", "dnspod", "easydns", "gandi", "godaddy"), "@"),
    **dict.fromkeys(("hetzner", "hover", "misaka", "mythicbeasts", "namecheap", "netcup", "onapp", "qcloud"), "@"),
    **dict.fromkeys(("softlayer", "transip"), "@"),
    **dict.fromkeys(("constellix", "vultr", "wedos"), "."),
}
"""What to call a record at the apex of its zone. Given the zone's name, the library sends these providers an empty
one, or does not find the record again. It turns a dot into an empty name, and does find that.
"""

_REQUIRED_OPTIONS: Final = {
    "azure": ("auth_client_id", "auth_client_secret", "auth_tenant_id", "auth_subscription_id", "resource_group"),
    "cloudflare": ("auth_token",),
    "ddns": ("auth_token", "ddns_server"),
    "hetzner": ("auth_token",),
    "route53": ("auth_access_key", "auth_access_secret"),  # without them, boto3 would use the machine's credentials
}
"""The library does not declare which options a provider needs, so only the documented providers are listed."""


def call_provider(job: DnsJob) -> DnsJobDone | AcmeFailed:
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        try:
            options = _options(job.credentials)
        except InvalidArgument as error:
            failure: AcmeFailed | None = AcmeFailed("unavailable", error.message, error.remedy)
        else:
            failure = None if isinstance(job, CheckProvider) else _change(job, job.record, options)
        # Some providers fail to remove what is not there. This is also how a removal by hand is noticed.
        if failure is None or (not isinstance(job, CheckProvider | WriteRecord) and is_absent(job.record)):
            return DnsJobDone()
        return failure


def _change(job: DnsJob, record: ChallengeRecord, options: dict[str, Any]) -> AcmeFailed | None:
    # With `resolve_zone_name` the library takes the zone from DNS, and not from the public suffix list.
    config = {"domain": record.zone, "resolve_zone_name": True, "ttl": options.pop("ttl", _TTL_SECONDS)}
    name = _APEX_NAMES.get(record.provider, record.name) if record.name == record.zone else record.name
    arguments = {"rtype": "TXT", "name": name, "content": record.value}
    try:
        # The provider ddns reads the zone from its own options.
        with _client(record.provider, config | {record.provider: options | {"domain": record.zone}}) as zone:

            def is_listed() -> bool:
                if record.provider == "ddns":  # in 3.25, its `list_records` raises TypeError if a record exists
                    return bool(has_value(options["ddns_server"], record))
                return any(record.value in str(entry["content"]) for entry in zone.list_records("TXT", name))

            if isinstance(job, WriteRecord):
                is_done = is_listed() or zone.create_record(**arguments) is not False
            else:
                # Some providers report success although the server refused.
                zone.delete_record(**arguments)
                is_done = not is_listed()
        cause, remedy = "it refused the change", _credentials_remedy(job.credentials, record)
    except Exception as error:  # noqa: BLE001  providers raise any type
        is_done, (cause, remedy) = False, _explain(error, job.credentials, record)
    verb = "write" if isinstance(job, WriteRecord) else "remove"
    message = f"DNS provider {record.provider} failed to {verb} the TXT record {record.name}: {cause}"
    return None if is_done else AcmeFailed("unavailable", message, remedy)


def _client(provider: str, config: dict[str, Any]) -> Client:
    """Only this configuration applies: the library reads neither its files nor its environment variables."""
    resolver = ConfigResolver()  # type: ignore[no-untyped-call]
    return Client(resolver.with_dict(config | {"provider_name": provider}))


def _options(credentials: DnsCredentials) -> dict[str, Any]:
    """Parse the secret's OPTION=VALUE lines, and add the provider's defaults. Raises InvalidArgument."""
    provider, secret = credentials.provider, f"secret {credentials.secret}"
    defaults = _declared_options(provider)
    remedy = f"Write OPTION=VALUE lines with the options of {provider}: {', '.join(defaults)}, and optionally ttl."
    remedy += f" Store them with `pyswarm secret rotate {credentials.secret} FILE`."
    options: dict[str, Any] = {}
    text, _ = webencodings.decode(credentials.data, "utf-8", errors="replace")
    for number, line in enumerate(text.splitlines(), start=1):
        name, _, value = (part.strip() for part in line.partition("="))
        if not line.strip() or name.startswith("#"):
            continue
        if name not in (*defaults, "ttl") or not value:
            raise InvalidArgument(f"line {number} of {secret} does not set an option of {provider}", remedy=remedy)
        if len(value) > 2 and value[0] == value[-1] and value[0] in "'\"":
            value = value[1:-1]
        prefixes = _REQUIRED_PREFIXES.get((provider, name), ("",))
        if not value.startswith(prefixes):
            raise InvalidArgument(f"{name} in {secret} must start with {' or '.join(prefixes)}", remedy=remedy)
        if name == "ttl" and not (value.isdecimal() and len(value) <= 6):
            raise InvalidArgument(f"ttl in {secret} is not a number of seconds", remedy=remedy)
        is_flag = isinstance(defaults.get(name), bool)
        options[name] = int(value) if name == "ttl" else value.lower() == "true" if is_flag else value
    missing = [name for name in _REQUIRED_OPTIONS.get(provider, ()) if name not in options]
    if missing or not options:
        raise InvalidArgument(f"{secret} lacks {', '.join(missing) or 'options'}", remedy=remedy)
    if provider == "ddns" and not dns.inet.is_address(options["ddns_server"]):
        raise InvalidArgument(f"ddns_server in {secret} is not an IP address", remedy=remedy)
    if provider == "ddns" and (problem := _tsig_key_problem(options["auth_token"])):
        raise InvalidArgument(
            f"auth_token in {secret} {problem}",
            remedy="Write auth_token=ALGORITHM:NAME:KEY with the algorithm (such as hmac-sha256), name and base64 "
            "secret of the name server's TSIG key, as `tsig-keygen` prints them, without quotes. "
            f"Store it with `pyswarm secret rotate {credentials.secret} FILE`.",
        )
    return defaults | options


def _tsig_key_problem(token: str) -> str:
    """Return what is wrong with ALGORITHM:NAME:KEY, or "". No part is quoted, since the key may be in any of them."""
    if token.count(":") != 2:
        return "does not have the form ALGORITHM:NAME:KEY"
    algorithm, name, key = token.split(":")
    algorithms = {known.to_text().lower() for known in dns.tsig.mac_sizes if known != dns.tsig.GSS_TSIG}
    if algorithm.lower().removesuffix(".") + "." not in algorithms:
        return "has an unknown algorithm"
    try:
        dns.name.from_text(name)
    except dns.exception.DNSException:
        return "has a key name that is not a DNS name"
    try:
        base64.b64decode("".join(key.split()), validate=True)
    except ValueError:
        return "has a key that is not valid base64"
    return "" if name and key else "lacks the key or its name"


def _declared_options(provider: str) -> dict[str, Any]:
    """Return the provider's options with their defaults."""
    if provider in _REFUSED_PROVIDERS:
        raise InvalidArgument(
            f"the DNS provider {provider} is not supported, because it {_REFUSED_PROVIDERS[provider]} on the manager",
            remedy="Use another provider. A CNAME record can delegate `_acme-challenge` to one of its zones.",
        )
    parser = ArgumentParser()
    try:
        _client(provider, {"domain": "example.com"}).provider_class.configure_parser(parser)
    except (ProviderNotAvailableError, ImportError):
        if provider == "route53":
            raise InvalidArgument(
                "the DNS provider route53 needs the Python package boto3, which the leader lacks",
                remedy="Install it for pyswarm on every manager, as docs/reference/routes.md describes.",
            ) from None
        raise InvalidArgument(
            f"dns-lexicon has no provider {provider}, or the leader lacks a Python package that it needs",
            remedy="Give a provider such as azure, cloudflare, ddns (RFC 2136), hetzner or route53. "
            "docs/reference/routes.md links to the full list, and says how to add a package.",
        ) from None
    return vars(parser.parse_args([]))


def _explain(error: Exception, credentials: DnsCredentials, record: ChallengeRecord) -> tuple[str, str]:
    """Return a cause and a remedy."""
    kind, remedy = type(error).__name__, _credentials_remedy(credentials, record)
    if isinstance(error, requests.HTTPError) and error.response is not None:
        status = error.response.status_code
        is_transient = status == 429 or status >= 500
        return f"HTTP status {status}", "The request is repeated automatically." if is_transient else remedy
    if isinstance(error, AuthenticationError | dns.tsig.PeerError | dns.tsig.BadSignature):
        return f"it rejected the credentials, or does not have the zone ({kind})", remedy
    if isinstance(error, OSError | dns.exception.Timeout) and not isinstance(error, ValueError):
        return f"the leader cannot reach it ({kind})", "Check the provider's status, and the managers' firewall."
    return f"the library raised {kind}", remedy


def _credentials_remedy(credentials: DnsCredentials, record: ChallengeRecord) -> str:
    return (
        f"Check that the provider has zone {record.zone}, and that the credentials may change it. "
        f"An admin replaces them with `pyswarm secret rotate {credentials.secret} FILE`."
    )
