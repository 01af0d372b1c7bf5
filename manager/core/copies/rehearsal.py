"""Turn the coming release of a stack into the first release of its rehearsal (pure).

The rehearsal has the same images, settings and secrets under its own names, and neither ports nor routes.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.specs.compose_labels import NAME_LABEL
from pyswarm.manager.core.releases.deployed_specs import deployed_spec
from pyswarm.manager.core.releases.submission import Draft
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.copies import rehearsal_name
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import KEEP_WITH_VOLUMES_LABEL, PROJECT_LABEL, STACK_LABEL, Network
from pyswarm.proto.model.spec import (
    ConfigReference,
    ConfigSpec,
    ContainerSpec,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    map_containers,
)

LIFETIME_SECONDS: Final = 3600.0
"""After this, the leader removes a rehearsal that has not finished. A release's timeout is added."""

Payload = SecretSpec | ConfigSpec


class StackContent(NamedTuple):
    services: Sequence[ServiceSpec]
    networks: Sequence[NetworkSpec]
    payloads: Sequence[Payload]


def rehearsed_stack(context: Context, coming: Draft, payloads: Sequence[Payload]) -> StackContent:
    """The result is not isolated yet: its mounts still name the volumes of the source.

    `payloads` are the secrets and configs of the request. Others are used where they are.
    """
    specs = _coming_services(context, coming)
    names = _Names(context.snapshot, coming, {spec.name for spec in specs}, payloads)
    services = [names.service(spec) for spec in specs]
    return StackContent(services, list(names.networks.values()), [names.payload(each) for each in payloads])


def _coming_services(context: Context, coming: Draft) -> list[ServiceSpec]:
    """Return what runs during and after the release. A step that it would not run again is left out."""
    snapshot, rollout = context.snapshot, coming.rollout
    states = context.states(coming.release.stack)
    changed = {change.name for change in coming.changes if change.kind == "service" and change.action != "unchanged"}
    applied = set(rollout.services).difference(rollout.kept)

    specs = {spec.name: spec for spec in coming.release.services if spec.name in applied}
    for service in snapshot.services_of_stack(coming.release.stack):
        name = service.spec.name
        is_idle = name in states and (states[name].has_completed or states[name].has_given_up or service.is_stopped)
        if name in rollout.removed or service.spec.task_template.one_off is not None:
            continue
        if is_idle and name not in changed:
            specs.pop(name, None)
        elif name not in specs:
            specs[name] = deployed_spec(snapshot, service)
    return list(specs.values())


class _Names:
    """Moves specs into the rehearsal's stack, and collects the networks that they need."""

    def __init__(
        self, snapshot: Snapshot, coming: Draft, services: Collection[str], payloads: Sequence[Payload]
    ) -> None:
        self._snapshot = snapshot
        self._source = coming.release.stack
        self._stack = rehearsal_name(self._source)
        self._services = services
        self._secrets = {each.name for each in payloads if isinstance(each, SecretSpec)}
        self._configs = {each.name for each in payloads if isinstance(each, ConfigSpec)}
        self._coming_networks = {spec.name: spec for spec in coming.release.networks}
        self.networks: dict[str, NetworkSpec] = {}

    def service(self, spec: ServiceSpec) -> ServiceSpec:
        template = map_containers(spec.task_template, self._container)
        placement = replace(template.placement, affinities=tuple(map(self._affinity, template.placement.affinities)))
        networks = tuple(self._network(reference, spec.name) for reference in template.networks)
        depends_on = (each for each in spec.depends_on if each.service in self._services)
        return replace(
            spec,
            name=self._own(spec.name),
            labels=self._labels(spec.labels),
            task_template=replace(template, placement=placement, networks=networks),
            endpoint_spec=replace(spec.endpoint_spec, ports=(), routes=()),
            depends_on=tuple(replace(each, service=self._own(each.service)) for each in depends_on),
        )

    def payload(self, spec: Payload) -> Payload:
        return replace(spec, name=self._own(spec.name), labels=self._labels(spec.labels))

    def _own(self, name: str) -> str:
        prefix = f"{self._source}_"
        return (
            f"{self._stack}_{name.removeprefix(prefix)}" if name.startswith(prefix) else f"{self._stack}_named-{name}"
        )

    def _labels(self, labels: Mapping[str, str]) -> dict[str, str]:
        kept = {key: value for key, value in labels.items() if key not in (NAME_LABEL, KEEP_WITH_VOLUMES_LABEL)}
        return kept | {key: self._stack for key in (STACK_LABEL, PROJECT_LABEL) if key in labels}

    def _container(self, container: ContainerSpec) -> ContainerSpec:
        secrets, configs = tuple(map(self._secret, container.secrets)), tuple(map(self._config, container.configs))
        return replace(container, labels=self._labels(container.labels), secrets=secrets, configs=configs)

    def _secret(self, reference: SecretReference) -> SecretReference:
        name = reference.secret_name
        if name not in self._secrets:
            return reference
        file = reference.file if reference.variable else replace(reference.file, name=reference.file.name or name)
        return replace(reference, secret_id="", secret_name=self._own(name), file=file)

    def _config(self, reference: ConfigReference) -> ConfigReference:
        name = reference.config_name
        if name not in self._configs:
            return reference
        file = replace(reference.file, name=reference.file.name or name)
        return replace(reference, config_id="", config_name=self._own(name), file=file)

    def _affinity(self, text: str) -> str:
        rule, at, domain = text.partition("@")
        operator = "==" if "==" in rule else "!="
        subject, _, value = (part.strip() for part in rule.partition(operator))
        is_own = subject == "service" and value in self._services
        return f"service{operator}{self._own(value)}{at}{domain}" if is_own else text

    def _network(self, reference: NetworkReference, service: str) -> NetworkReference:
        """Programs may know a service by its full name in the source, which therefore becomes an alias."""
        name = reference.network_name
        stored = self._snapshot.named(Network, name)
        spec = self._coming_networks.get(name) if stored is None else stored.spec
        if spec is None or (stored is not None and spec.labels.get(STACK_LABEL) != self._source):
            return reference

        own = self._own(name)
        labels = self._labels(spec.labels)
        self.networks[own] = replace(spec, name=own, labels=labels, subnets=(), config_from="")
        aliases = tuple(dict.fromkeys((*reference.aliases, service)))
        return replace(reference, network_id="", network_name=own, aliases=aliases)
