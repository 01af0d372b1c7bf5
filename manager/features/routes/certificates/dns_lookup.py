"""Find where a challenge's TXT record belongs, and ask the zone's name servers for it. Blocks.

The record itself is never requested from a resolver, which could cache its absence.
"""

import re
import secrets
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import dns.exception
import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rdatatype
import dns.resolver

from pyswarm.manager.features.routes.certificates.jobs import AcmeFailed
from pyswarm.proto.model.routes import ChallengeRecord

_POLL_INTERVAL_SECONDS: Final = 1.0
_QUERY_SECONDS: Final = 2.0
_LOOKUP_SECONDS: Final = 10.0
_CNAMES_MAX: Final = 8
_PLAIN_NAME: Final = re.compile(r"[a-z0-9_.-]+")
"""A CNAME's target can contain any character, and providers put the name into the URLs of their API."""

_LOOKUP_ERRORS: Final = (dns.exception.DNSException, OSError)
_NO_RECORD: Final = (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer)


def locate_record(host: str) -> ChallengeRecord | AcmeFailed:
    """Return the name and the zone of the host's record, after following CNAMEs."""
    domain = host.removeprefix("*.")
    name = first_name = f"_acme-challenge.{domain}"
    try:
        target = _cname_of(name)
        # A wildcard CNAME, as for a load balancer, also answers for this name. The TXT record takes precedence.
        if target and target == _cname_of(f"_{secrets.token_hex(7)}.{domain}"):
            target = ""
        for _ in range(_CNAMES_MAX):
            if not target:
                break
            name, target = target, _cname_of(target)
        if target:
            return AcmeFailed(
                "unavailable",
                f"the CNAME records of {first_name} form a loop or a chain of more than {_CNAMES_MAX}",
                "Point it directly at a name in a zone of the DNS provider.",
            )
        if not _PLAIN_NAME.fullmatch(name):
            return AcmeFailed(
                "unavailable",
                f"the CNAME record of {first_name} points at a name with unsupported characters",
                "Use only letters, digits, dashes and underscores in its labels.",
            )
        zone = dns.resolver.zone_for_name(name, lifetime=_LOOKUP_SECONDS)
    except _LOOKUP_ERRORS as error:
        return _lookup_failure(name, error)
    if len(zone.labels) <= 2:  # the root's empty label counts
        return AcmeFailed(
            "unavailable",
            f"no DNS zone contains {name}",
            "Check the host's spelling, and that its domain is registered and delegated to the provider.",
        )
    return ChallengeRecord(name=name, zone=zone.to_text(omit_final_dot=True).lower())


def wait_for_record(record: ChallengeRecord, seconds: float) -> AcmeFailed | None:
    """Wait until every name server has the value. After `seconds`, ignore servers that do not answer, as a CA does."""
    deadline = time.monotonic() + seconds
    try:
        addresses = _name_servers(record.zone)
    except _LOOKUP_ERRORS as error:
        return _lookup_failure(record.zone, error)
    while True:
        answers = _ask_servers(addresses, record)
        if all(answers.values()) or time.monotonic() + _POLL_INTERVAL_SECONDS > deadline:
            break
        time.sleep(_POLL_INTERVAL_SECONDS)
    outdated = ", ".join(server for server, answer in answers.items() if answer is False)
    if outdated and any(answers.values()):
        return AcmeFailed(
            "unavailable",
            f"the TXT record {record.name} has not reached {outdated} yet",
            "If this lasts, check the zone transfers to that name server.",
        )
    if outdated:
        return AcmeFailed(
            "unavailable",
            f"the TXT record {record.name} was sent to {record.provider}, but no name server has it yet ({outdated})",
            f"If this lasts, check that the credentials may change zone {record.zone}, and that it is delegated to "
            "the provider.",
        )
    if not any(answers.values()):
        return AcmeFailed(
            "unavailable",
            f"no name server of zone {record.zone} answers the leader ({', '.join(answers)})",
            "Allow outgoing UDP and TCP to port 53 on the managers, and check the zone's NS records.",
        )
    return None


def is_absent(record: ChallengeRecord) -> bool:
    """Whether the zone is gone, or its name servers confirm that they do not have the value."""
    try:
        answers = _ask_servers(_name_servers(record.zone), record).values()
    except _LOOKUP_ERRORS as error:
        return isinstance(error, _NO_RECORD)
    return False in answers and True not in answers


def _cname_of(name: str) -> str:
    try:
        return str(dns.resolver.resolve(f"{name}.", "CNAME")[0]).removesuffix(".").lower()
    except _NO_RECORD:
        return ""


def _name_servers(zone: str) -> dict[str, list[str]]:
    """Return the addresses of each of the zone's name servers."""
    servers = sorted(str(server) for server in dns.resolver.resolve(f"{zone}.", "NS"))
    with ThreadPoolExecutor(len(servers)) as pool:
        return dict(zip((s.removesuffix(".") for s in servers), pool.map(_addresses_of, servers), strict=True))


def _addresses_of(server: str) -> list[str]:
    try:
        return list(dns.resolver.resolve_name(server).addresses())
    except _LOOKUP_ERRORS:
        return []  # reported as a server that does not answer


def _ask_servers(addresses: dict[str, list[str]], record: ChallengeRecord) -> dict[str, bool | None]:
    """Return whether each server has the value at all of its addresses that answer; None if none does."""
    with ThreadPoolExecutor(16) as pool:
        queries = {server: [pool.submit(has_value, a, record) for a in addresses[server]] for server in addresses}
    answers = {server: {query.result() for query in queries[server]} - {None} for server in queries}
    return {server: all(answers[server]) if answers[server] else None for server in answers}


def has_value(address: str, record: ChallengeRecord) -> bool | None:
    """Ask one server. Return None unless it gives an authoritative answer."""
    query = dns.message.make_query(record.name, "TXT", flags=0)
    try:
        response, _ = dns.query.udp_with_fallback(query, address, timeout=_QUERY_SECONDS)
    except (*_LOOKUP_ERRORS, EOFError):
        return None
    if not response.flags & dns.flags.AA or response.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
        return None
    values = (b"".join(txt.strings) for rrset in response.answer if rrset.rdtype == dns.rdatatype.TXT for txt in rrset)
    return record.value.encode() in values


def _lookup_failure(name: str, error: Exception) -> AcmeFailed:
    return AcmeFailed(
        "unavailable",
        f"the leader failed to look up {name} ({type(error).__name__})",
        "Check the domain's name servers, and the managers' /etc/resolv.conf.",
    )
