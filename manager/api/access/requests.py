"""Check a scoped user's request before a plan is made for it (pure).

Planning sees the whole cluster, so an error or an empty plan could reveal that another stack has an object with a given
name, or a secret with given content. These checks apply the rules of writes.py earlier, to the request.
Passing them grants nothing: the resulting plan must still be authorized.
"""

from collections.abc import Iterator, Sequence

from pyswarm.common.specs.refusals import Refusal
from pyswarm.manager.api.access.networks import network_refusals
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Labelled
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.api.access.writes import PlanCheck
from pyswarm.manager.core.references.payloads import newest_config, newest_secret
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Config, Network, Secret, Service
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec

Spec = ServiceSpec | SecretSpec | ConfigSpec | NetworkSpec


def request_refusals(rights: Rights, snapshot: Snapshot, specs: Sequence[Spec]) -> Iterator[Refusal]:
    """Yield a refusal for everything outside the caller's scope that these valid specs refer to."""
    plan_check, rules = PlanCheck(rights, snapshot, ()), ServiceRules(rights, snapshot)
    for spec in specs:
        yield from _refusals(rights, snapshot, spec, plan_check, rules)


def _refusals(
    rights: Rights, snapshot: Snapshot, spec: Spec, plan_check: PlanCheck, rules: ServiceRules
) -> Iterator[Refusal]:
    requested, existing = _requested_and_existing(snapshot, spec)
    visible = existing if existing is not None and rights.can_see(existing) else None
    if visible is None:
        refusals = list(plan_check.membership_refusals(None, requested))
        yield from refusals
        if existing is not None and not refusals:
            message = "this name is taken outside your stacks"
            yield Refusal(KIND_OF[type(requested)].name, spec.name, "name", message, "Choose another name.")
    if isinstance(spec, NetworkSpec) and visible is None:
        yield from network_refusals(rights, snapshot, spec)
    if isinstance(spec, ServiceSpec):
        # Settings that an admin has made may stay, so that the user can scale the service and deploy its stack.
        granted = set(rules.restrictions(visible.spec) if isinstance(visible, Service) else ())
        yield from (refusal for refusal in rules.restrictions(spec) if refusal not in granted)


def _requested_and_existing(snapshot: Snapshot, spec: Spec) -> tuple[Labelled, Labelled | None]:
    match spec:
        case ServiceSpec():
            return Service("", spec=spec), snapshot.service_by_name(spec.name)
        case SecretSpec():
            return Secret("", spec=spec), newest_secret(snapshot, spec.name)
        case ConfigSpec():
            return Config("", spec=spec), newest_config(snapshot, spec.name)
        case NetworkSpec():
            return Network("", spec=spec), snapshot.named(Network, spec.name)
