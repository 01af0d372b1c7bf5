"""Service options for DNS, extra hosts, supplementary groups, sysctls and ulimits."""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from pyswarm.cli.flags.merge import Flags, added_by, merged
from pyswarm.common.validation.host_settings import parse_host, parse_sysctls, parse_ulimit
from pyswarm.proto.model.spec import ContainerSpec

DNS_LISTS = (
    ("host", "NAME:ADDRESS", "custom host-to-IP mapping", "NAME[:ADDRESS]"),
    ("dns", "ADDRESS", "custom DNS server", "ADDRESS"),
    ("dns-option", "OPTION", "DNS option", "OPTION"),
    ("dns-search", "DOMAIN", "custom DNS search domain", "DOMAIN"),
)
PROCESS_LISTS = (
    ("group", "GROUP", "supplementary user group", "GROUP"),
    ("sysctl", "NAME=VALUE", "sysctl option", "NAME"),
    ("ulimit", "NAME=SOFT[:HARD]", "ulimit option", "NAME"),
)


def with_host_config(container: ContainerSpec, flags: Flags) -> ContainerSpec:
    """Apply the flags of create (`dns`) or update (`dns_add`, `dns_rm`) to a container spec."""
    added = partial(added_by, flags)

    def removed(flag: str) -> Sequence[str]:
        return tuple(flags.get(f"{flag}_rm", ()))

    removed_sysctls = {text.partition("=")[0] for text in removed("sysctl")}
    return replace(
        container,
        dns_servers=merged(container.dns_servers, added("dns"), removed("dns"), str),
        dns_search=merged(container.dns_search, added("dns_search"), removed("dns_search"), str),
        dns_options=merged(container.dns_options, added("dns_option"), removed("dns_option"), str),
        groups=merged(container.groups, added("group"), removed("group"), str),
        extra_hosts=_changed_hosts(container.extra_hosts, tuple(map(parse_host, added("host"))), removed("host")),
        sysctls={
            **{key: value for key, value in container.sysctls.items() if key not in removed_sysctls},
            **parse_sysctls(added("sysctl")),
        },
        ulimits=merged(
            container.ulimits,
            [parse_ulimit(text) for text in added("ulimit")],
            [text.partition("=")[0] for text in removed("ulimit")],
            lambda limit: limit.name,
        ),
    )


def _changed_hosts(hosts: Sequence[str], added: Sequence[str], removed: Sequence[str]) -> tuple[str, ...]:
    """A host may have several addresses. Removing its name without an address removes them all."""
    names = {text for text in removed if ":" not in text}
    remaining = [host for host in hosts if host not in removed and host.partition(":")[0] not in names]
    return (*remaining, *(host for host in dict.fromkeys(added) if host not in remaining))
