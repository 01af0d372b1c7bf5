"""The rules for an operator's changes to services, and to the secrets and configs that they use (pure).

A spec is *restricted* for an operator who could not have written it: it is elevated (elevation.py), or it uses
something outside the operator's scope. Whoever controls what a restricted service runs or reads gains its access, so
the operator may only scale and restart it. volumes.py applies that to its volumes.
"""

from collections.abc import Collection, Iterator, Sequence
from functools import cache, cached_property
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.common.specs.compose_labels import NAME_LABEL, is_stacks_own_name, names_by_stem
from pyswarm.common.specs.refusals import Refusal, needs_admin
from pyswarm.common.values.image_reference import without_digest
from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.manager.api.access.dns_names import dns_name_refusals
from pyswarm.manager.api.access.elevation import NODE_PORTS, elevations, node_port_clause
from pyswarm.manager.api.access.images import is_foreign
from pyswarm.manager.api.access.rights import Rights, storable_as_sent
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.access.volumes import VolumeRules
from pyswarm.manager.core.allocator.network_usage import may_still_run
from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.operations.services import IN_PROGRESS
from pyswarm.manager.core.ownership.dependents import Dependents
from pyswarm.manager.core.ownership.references import Dependent, Need, Referent, spec_of_revision
from pyswarm.manager.core.ownership.volume_names import volumes_used
from pyswarm.manager.core.references.networks import find_network
from pyswarm.manager.core.references.payloads import Payload, newest_config, newest_secret
from pyswarm.manager.core.references.proxy_network import PROXY_NETWORK
from pyswarm.manager.core.tasks.revisions import fallback_versions
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import BUILT_IN, NetworkReference
from pyswarm.proto.model.objects import STACK_LABEL, VERSION_OF_LABEL, Secret, Service
from pyswarm.proto.model.releases import Release, Stack
from pyswarm.proto.model.routes import HostCertificate, Proxy
from pyswarm.proto.model.spec import (
    PortConfig,
    ServiceSpec,
    configs_of,
    containers_of,
    images_of,
    route_secret_names,
    secrets_of,
)
from pyswarm.proto.model.states import FailureAction
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume
from pyswarm.proto.ports import LAYERS_PORT

_RESTRICTED_REMEDY: Final = "You may scale and restart such a service; ask an admin for any other change."

Finding = tuple[str, str, str]
"""A field, a message and a remedy."""


class ServiceRules:
    """The rules for one operator and one snapshot. `created_ids` are the objects that the same plan creates."""

    def __init__(self, rights: Rights, snapshot: Snapshot, created_ids: Collection[str] = ()) -> None:
        self._rights = rights
        self._snapshot = snapshot
        self._created_ids = created_ids
        # One plan may ask the same question for each of hundreds of objects.
        self._restrictions_by_id: dict[str, Refusal | None] = {}
        self._restricted_use = cache(self._find_restricted_use)
        self._restricted_specs: dict[int, bool] = {}
        self._dependents = Dependents(snapshot)
        self.volumes = VolumeRules(rights.scope, snapshot, self._dependents, self._is_restricted)

    def write_refusals(self, old: Service | None, new: Service) -> Iterator[Refusal]:
        """Yield the refusals for creating a service, or for changing one that is visible to the operator."""
        if new.as_sent != storable_as_sent(self._rights, new.as_sent) and new.as_sent != (old and old.as_sent):
            yield Refusal("service", new.spec.name, "as_sent", "storing request fields needs an admin", "Leave it out.")
        if old is not None:
            yield from self._rollback_refusals(new)
            if _only_scales_or_restarts(old, new):
                return
            if refusals := list(self.change_refusals(old)):
                yield from refusals
                return
        yield from self.restrictions(new.spec, new.ports)
        yield from self.volumes.new_mount_refusals(old, new.spec)
        if self._rights.scope is not None:
            yield from _container_name_refusals(old, new)
            yield from self._taken_name_refusals(old, new)
            yield from dns_name_refusals(self._rights.scope, self._snapshot, old, new)

    def change_refusals(self, service: Service) -> Iterator[Refusal]:
        """Yield a refusal if the service is restricted."""
        if service.id not in self._restrictions_by_id:
            self._restrictions_by_id[service.id] = self._first_restriction(service)
        if (cause := self._restrictions_by_id[service.id]) is not None:
            message = f"only an admin may change or remove this service, because {cause.clause or cause.message}"
            yield cause._replace(message=message, remedy=_RESTRICTED_REMEDY, clause="")

    def payload_refusals(self, payload: Payload) -> Iterator[Refusal]:
        """Yield a refusal if any version of this secret or config is used by an object that the operator may not
        change.

        Stacks resolve names to the newest version at each deploy and rollback, so earlier specs count too.
        """
        kind: Referent = "secret" if isinstance(payload, Secret) else "config"
        name = payload.spec.name
        base = payload.spec.labels.get(VERSION_OF_LABEL, name)
        if message := self._restricted_use(kind, base) or self._restricted_use(kind, name):
            yield Refusal(kind, name, "", message, f"Ask an admin, or use another {kind}.")

    def restrictions(self, spec: ServiceSpec, allocated_ports: Sequence[PortConfig] = ()) -> list[Refusal]:
        """Return the reasons why the operator could not write this spec. Its references need not be resolved."""
        ports = dict.fromkeys((*spec.endpoint_spec.ports, *allocated_ports))
        node_ports = [
            needs_admin(spec.name, "endpoint_spec.ports", node_port_clause(port), "Publish another port.")
            for port in ports
            if (port.published_port, port.protocol) in self._other_node_ports
        ]
        findings: list[Finding] = []
        if (scope := self._rights.scope) is not None:
            findings += [*_port_findings(scope, ports), *_name_findings(scope, self._snapshot, spec)]
            findings += [*self._reference_findings(scope, spec), *_host_findings(scope, spec)]
        return [*elevations(spec), *node_ports, *(Refusal("service", spec.name, *finding) for finding in findings)]

    def _find_restricted_use(self, kind: Referent, name: str) -> str:
        """Describe a restricted use of this secret or config, or of a version of it; "" if there is none."""
        for dependent in filter(self._is_restricted, self._dependents.of_any_version(kind, name)):
            if isinstance(dependent.holder, BackupTarget):
                return "a backup target uses it, and only an admin may change that target"
            if isinstance(dependent.holder, Proxy | HostCertificate):
                return "the proxy uses it for certificates, and only an admin may change the proxy"
            spec = dependent.spec if self._is_in_scope(dependent) else None
            user = "a service outside your stacks" if spec is None else f"service {spec.name}"
            return f"{user} uses it, now or after a rollback, and only an admin may change that service"
        return ""

    def _is_restricted(self, dependent: Dependent) -> bool:
        """Whether the operator may not change a dependent, which also protects the objects that it uses."""
        holder, spec = dependent.holder, dependent.spec
        if not self._is_in_scope(dependent):
            return True
        if spec is None:
            return not isinstance(holder, Stack | Release)
        if isinstance(holder, Service) and dependent.need is Need.NOW:
            return any(self.change_refusals(holder))
        # `Dependents` keeps its specs alive, so their `id` identifies them.
        if id(spec) not in self._restricted_specs:
            self._restricted_specs[id(spec)] = bool(self.restrictions(spec))
        return self._restricted_specs[id(spec)]

    def _is_in_scope(self, dependent: Dependent) -> bool:
        return self._rights.scope is None or self._rights.scope.has_dependent(self._snapshot, dependent)

    def _first_restriction(self, service: Service) -> Refusal | None:
        """Return why a service is restricted. Old revisions that can still run count, as they get updated files too."""
        if restrictions := self.restrictions(service.spec, service.ports):
            return restrictions[0]

        for revision in self._snapshot.revisions_of_service(service.id):
            if revision.spec_version == service.spec_version:
                continue
            restrictions = self.restrictions(spec_of_revision(self._snapshot, revision))
            if restrictions and (use := self._remaining_use(service, revision.spec_version)):
                cause = restrictions[0]
                return cause._replace(
                    message=f"in {use}, {cause.message}", clause=cause.clause and f"in {use}, {cause.clause}"
                )
        return None

    def _remaining_use(self, service: Service, spec_version: int) -> str:
        """Describe what can still run an earlier version; "" if nothing can."""
        tasks = self._snapshot.tasks_of_service(service.id)
        if any(task.spec_version == spec_version and may_still_run(self._snapshot, task) for task in tasks):
            return "tasks that still run"
        versions = fallback_versions(self._snapshot, service)
        return "a version that new tasks may still get" if spec_version in versions else ""

    def _rollback_refusals(self, service: Service) -> Iterator[Refusal]:
        """Refuse a change that could roll back to a restricted spec: the operator could force that rollback."""
        previous = service.previous_spec
        may_roll_back = (
            service.spec.update_config.failure_action is FailureAction.ROLLBACK
            and service.update_status.state in IN_PROGRESS
        )
        if may_roll_back and previous and _with_scale_of(previous, service.spec) != service.spec:
            for cause in self.restrictions(previous)[:1]:
                yield cause._replace(
                    message=f"its update may roll back automatically to a spec in which {cause.message}",
                    remedy="Wait until the update has completed, or ask an admin.",
                    clause="",
                )

    def _taken_name_refusals(self, old: Service | None, new: Service) -> Iterator[Refusal]:
        """A stack's prefix is not enough: stacks `shop` and `shop-admin` can both form the name `shop-admin-db-1`."""
        kept = names_by_stem(old) if old else {}
        for stem, name in names_by_stem(new).items():
            if stem not in kept and stem in self._foreign_name_stems:
                message = f"the container name {name} is in use outside your stacks"
                yield Refusal("service", new.spec.name, "labels", message, "Set another `container_name`.")

    @cached_property
    def _foreign_name_stems(self) -> set[str]:
        foreign = (service for service in self._snapshot.services() if not self._rights.can_see(service))
        return {stem for service in foreign for stem in names_by_stem(service)}

    def _reference_findings(self, scope: Scope, spec: ServiceSpec) -> Iterator[Finding]:
        """A reference to another stack's object is refused in the same way as a reference to a missing object."""
        snapshot = self._snapshot
        payloads: list[tuple[str, str, str, Payload | None]] = []
        for secret in secrets_of(spec.task_template):
            id, name = secret.secret_id, secret.secret_name
            payloads.append(("secret", id, name, snapshot.secret(id) if id else newest_secret(snapshot, name)))
        for name in route_secret_names(spec):
            payloads.append(("secret", "", name, newest_secret(snapshot, name)))
        for config in configs_of(spec.task_template):
            id, name = config.config_id, config.config_name
            payloads.append(("config", id, name, snapshot.config(id) if id else newest_config(snapshot, name)))
        for kind, id, name, payload in payloads:
            if id not in self._created_ids and not (scope.owns(payload) if payload else scope.has_name(name)):
                remedy = f"Use a {kind} that has your stack's label, {STACK_LABEL}."
                yield f"{kind}s", f"{kind} {name or id} was not found in your stacks", remedy
        for image in images_of(spec.task_template):
            if is_foreign(self._rights, snapshot, image) and not _has_run_in_stack(snapshot, spec, image):
                remedy = (
                    "Name an image of your stacks or of a registry, or one that an admin has stored in the cluster."
                )
                yield "image", f"image {without_digest(image)} was not found in your stacks", remedy
        for network in spec.task_template.networks:
            if not self._may_attach(scope, network):
                name = network.network_name or network.network_id
                remedy = "An admin can share a network with you: `pyswarm user update --network`."
                yield "networks", f"network {name} was not found in your stacks or shared networks", remedy

    def _may_attach(self, scope: Scope, reference: NetworkReference) -> bool:
        name = reference.network_name or reference.network_id
        # The planner lets only services with routes join the proxy's network.
        if name in BUILT_IN or reference == PROXY_NETWORK or reference.network_id in self._created_ids:
            return True
        network = find_network(self._snapshot, reference.network_id, name)
        return scope.can_see(network) if network is not None else scope.has_name(name) or scope.shares_network(name)

    @cached_property
    def _other_node_ports(self) -> set[tuple[int, str]]:
        """Return the ports that this cluster uses besides the default ones."""
        cluster, statuses = self._snapshot.cluster, (node.manager_status for node in self._snapshot.managers())
        ports = {(number, "tcp") for status in statuses if status is not None for number in status.ports}
        if cluster is not None and cluster.spec.data_path_port:
            ports |= {(cluster.spec.data_path_port + offset, "udp") for offset in (0, 1)}
        if any(volume.cluster and volume.cluster.device for volume in self._snapshot.all(ManagedVolume)):
            ports.add((LAYERS_PORT, "udp"))  # the tunnel of synchronous standbys
        return ports - NODE_PORTS


def _only_scales_or_restarts(old: Service, new: Service) -> bool:
    is_paused_or_resumed = new.spec == old.spec and new.update_status != old.update_status
    has_new_login = not {s.login for s in new.logins} <= {s.login for s in old.logins}
    has_pulled = not set(new.pulled_images) <= set(old.pulled_images)  # an admin's next `up` would deploy them
    # A stop counts as scaling to 0, which neither a global service nor a schedule allows.
    is_silenced = new.is_stopped and not old.is_stopped and (old.spec.mode.is_per_node or old.spec.schedule is not None)
    changes_more = is_paused_or_resumed or has_new_login or has_pulled or is_silenced
    return _with_scale_of(new.spec, old.spec) == old.spec and not changes_more


def _with_scale_of(spec: ServiceSpec, other: ServiceSpec) -> ServiceSpec:
    """Return `spec` with the scaling and the restart counters of `other`. A service's kind of mode never changes."""
    mode = other.mode if spec.mode.name == other.mode.name else spec.mode
    return replace(with_counters_of(spec, other), mode=mode, autoscale=other.autoscale)


def _container_name_refusals(old: Service | None, new: Service) -> Iterator[Refusal]:
    """A node's scripts find containers by name, so a scoped user may only keep a name outside the stack's own."""
    if new.spec.task_template.one_off is not None:
        return  # its containers get no name
    kept = {container.labels.get(NAME_LABEL) for container in containers_of(old.spec.task_template)} if old else set()
    for container in containers_of(new.spec.task_template):
        name = container.labels.get(NAME_LABEL)
        if name and name not in kept and not is_stacks_own_name(name, new.stack):
            message, remedy = f"the container name {name} is outside your stacks", f"Start it with {new.stack}-."
            yield Refusal("service", new.spec.name, "labels", message, remedy)


def _port_findings(scope: Scope, ports: Collection[PortConfig]) -> Iterator[Finding]:
    allowed = ", ".join(map(str, scope.ports))
    remedy = f"Publish a port in {allowed}, or ask an admin for more: `pyswarm user update --ports`."
    for port in ports:
        if is_chosen_by_node(port):
            yield "endpoint_spec.ports", f"the node would publish target port {port.target_port} on any port", remedy
        elif port.published_port and not scope.has_port(port.published_port):
            yield "endpoint_spec.ports", f"port {port.published_port} is outside your ports ({allowed})", remedy


def _host_findings(scope: Scope, spec: ServiceSpec) -> Iterator[Finding]:
    allowed = ", ".join(scope.domains) or "none"
    remedy = "Route a host of your domains, or ask an admin for more: `pyswarm user update --domain`."
    for host in dict.fromkeys(route.host for route in spec.endpoint_spec.routes):
        if not scope.has_host(host):
            yield "endpoint_spec.routes", f"host {host or '*'} is outside your domains ({allowed})", remedy


def _name_findings(scope: Scope, snapshot: Snapshot, spec: ServiceSpec) -> Iterator[Finding]:
    """Yield the names of volumes and services that the spec uses and the scope lacks."""
    template, example = spec.task_template, f"{spec.labels.get(STACK_LABEL) or 'STACK'}_"
    for volume in volumes_used(spec):
        if not scope.has_name(volume.prefix):
            yield "mounts", f"volume {volume.name} is outside your stacks", f"Start its name with {example}."
    remedy = f"Name a service that starts with {example}."
    for dependency in spec.depends_on:
        if not scope.has_service(snapshot, dependency.service):
            yield "depends_on", f"service {dependency.service} was not found in your stacks", remedy
    for text in template.placement.affinities:
        affinity = parse_affinity(text)
        is_stack = affinity.label == STACK_LABEL
        is_own = scope.has_stack(affinity.value) if is_stack else scope.has_service(snapshot, affinity.value)
        # An anti-affinity also keeps the other services' tasks away, and any stack can use any label.
        is_allowed = is_own if affinity.label in ("", STACK_LABEL) else affinity.is_near
        if not is_allowed:
            yield "placement.affinities", f"the affinity {text} can match other stacks", remedy
    labels = (container.labels.get(STACK_LABEL) for container in containers_of(template))
    if any(label is not None and not scope.has_stack(label) for label in labels):
        yield "labels", f"the container label {STACK_LABEL} names another stack", "Remove that label."


def _has_run_in_stack(snapshot: Snapshot, spec: ServiceSpec, image: str) -> bool:
    """A stack may keep an image that somebody with the right has given it, as in a promotion, and return to it."""
    stack = spec.labels.get(STACK_LABEL, "")
    if not stack or "@" not in image:
        return False  # a tag may come to mean a newer image
    specs = [each for s in snapshot.services_of_stack(stack) for each in (s.spec, s.previous_spec) if each is not None]
    specs += (each for release in snapshot.found_by(Release, "stack", stack) for each in release.services)
    return any(image in images_of(each.task_template) for each in specs)
