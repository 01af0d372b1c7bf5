"""Which DNS names a scoped user may give a service on a shared network (pure).

The DNS server answers an alias before it asks upstream, so a name with a dot would divert other stacks' requests for an
outside host, for `tasks.SERVICE` or for `SERVICE.NETWORK`. worker/dns/answers.py protects the services' full names.
"""

from collections.abc import Iterator

from pyswarm.common.specs.refusals import Refusal
from pyswarm.common.specs.replica_alias import without_condition
from pyswarm.common.template.placeholders import PLACEHOLDERS, is_template, substitute_placeholders
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import BUILT_IN, PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.users import User


def dns_name_refusals(scope: Scope, snapshot: Snapshot, old: Service | None, new: Service) -> Iterator[Refusal]:
    """Yield a refusal for each name that the service gains on a shared network, and that may be somebody else's."""
    for network, name in sorted(set(_names(new)).difference(_names(old) if old else ())):
        if not _is_own(scope, new.stack, name) and any(
            other.shares_network(network) for other in (scope, *(Scope.of(user.spec) for user in snapshot.all(User)))
        ):
            domains = ", ".join(scope.domains) or "none"
            message = f"the DNS name {name} on the shared network {network} is outside your domains ({domains})"
            remedy = "Use an alias or hostname without dots, or ask an admin: `pyswarm user update --domain`."
            yield Refusal("service", new.spec.name, "networks", message, remedy)


def _names(service: Service) -> Iterator[tuple[str, str]]:
    task = service.spec.task_template
    for use in task.networks:
        if use.network_id != PROXY_NETWORK_ID and use.network_name not in BUILT_IN:  # these have no DNS
            names = (task.container_spec.hostname, *use.aliases, *use.ready_aliases, *use.task_aliases)
            yield from ((use.network_name, without_condition(name)) for name in names)


def _is_own(scope: Scope, stack: str, name: str) -> bool:
    if is_template(name):
        return False  # it can compute any name
    host = substitute_placeholders(name, dict.fromkeys(PLACEHOLDERS, "0")).lower().removesuffix(".")
    # Manifests give each Service these names, also NAME.NAMESPACE.
    is_kubernetes_name = host.endswith((".svc", ".svc.cluster.local", ".default", f".{stack}"))
    return "." not in host or scope.has_host(host) or is_kubernetes_name
