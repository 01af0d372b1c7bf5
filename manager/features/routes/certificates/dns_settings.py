"""The rules for the settings and the secret of the provider for ACME's DNS-01 challenge (pure).

Errors never quote the secret, because any part of it may be a credential.
"""

import re
from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.problems import raise_if_any
from pyswarm.common.validation.routes import lacks_dns_provider
from pyswarm.common.values.routes import parse_host
from pyswarm.manager.core.ownership.dependents import Dependents
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound, Problem
from pyswarm.proto.model.objects import STACK_LABEL, VERSION_OF_LABEL
from pyswarm.proto.model.routes import DNS_WAIT_SECONDS_MAX, ProxySpec

DNS_FIELDS: Final = ("dns_provider", "dns_secret", "dns_domains", "dns_wait_seconds")

WILDCARD_REMEDY: Final = (
    "Set `certificate` to a secret with your own key and chain, list the hosts one by one, or have an admin set a DNS "
    "provider for this domain: `pyswarm proxy update --dns-provider NAME --dns-secret SECRET`."
)

_PROVIDER_NAME: Final = re.compile(r"[a-z][a-z0-9]{0,31}")


def with_dns_settings(snapshot: Snapshot, old: ProxySpec, new: ProxySpec, fields: Collection[str]) -> ProxySpec:
    """Check and normalize the DNS settings in `new`. Raises InvalidArgument, NotFound, FailedPrecondition."""
    if set(fields).isdisjoint(DNS_FIELDS):
        return new
    if "dns_provider" in fields and not new.dns_provider:
        new = replace(new, **{name: getattr(ProxySpec(), name) for name in DNS_FIELDS if name not in fields})
    new = replace(new, dns_domains=tuple(sorted({parse_host(text) for text in new.dns_domains})))
    raise_if_any("the proxy", _problems(new))
    for route, service in all_routes(snapshot):
        if lacks_dns_provider(new, route) and not lacks_dns_provider(old, route):
            raise FailedPrecondition(
                f"the certificate of {route.host}, a route of service {mask_names(service.spec.name)}, cannot be "
                "renewed without the DNS provider",
                remedy="First give that route your own certificate with `certificate: SECRET`, or remove it.",
            )
    return replace(new, dns_secret=_checked_secret_name(snapshot, new.dns_secret)) if new.dns_secret else new


def _problems(settings: ProxySpec) -> Iterator[Problem]:
    if (settings.dns_provider or settings.dns_secret or settings.dns_domains) and not (
        settings.dns_provider and settings.dns_secret
    ):
        yield Problem(
            "the DNS challenge needs both a provider and a secret",
            'Give --dns-provider NAME and --dns-secret SECRET, or turn it off with --dns-provider "".',
        )
    if settings.dns_provider and not _PROVIDER_NAME.fullmatch(settings.dns_provider):
        yield Problem(
            "the DNS provider's name is not valid", "Give a provider of dns-lexicon, such as cloudflare or route53."
        )
    if not 0 <= settings.dns_wait_seconds <= DNS_WAIT_SECONDS_MAX:
        yield Problem("the wait for DNS is out of range", "Give --dns-wait at most 1h, or 0 for the default.")
    for domain in settings.dns_domains:
        if not domain or domain.startswith("*"):
            yield Problem(
                f"{domain or '*'} is not a domain", "Give a name such as example.com, which includes its subdomains."
            )


def _checked_secret_name(snapshot: Snapshot, name: str) -> str:
    """Return the name that stands for the secret's newest version."""
    create = "from a file of OPTION=VALUE lines with `pyswarm secret create`"
    if (secret := newest_secret(snapshot, name)) is None:
        raise NotFound(f"no such secret: {name}", remedy=f"Create it {create}.")
    name = secret.spec.labels.get(VERSION_OF_LABEL, secret.spec.name)
    is_in_stack = any(STACK_LABEL in version.spec.labels for version in snapshot.secrets_named(name))
    is_used = any(dependent.spec for dependent in Dependents(snapshot).of_any_version("secret", name))
    if is_in_stack or is_used or is_managed(secret.spec):
        raise FailedPrecondition(
            f"secret {name} belongs to a stack or is used by a service, so it cannot hold the DNS credentials",
            remedy=f"Create a separate secret {create}.",
        )
    return name
