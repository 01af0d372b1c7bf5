"""The rules for an operator's changes to services, and to the secrets, configs and volumes that they use (pure).

A spec is *restricted* for an operator who could not have written it: it is elevated (elevation.py), or it uses
something outside the operator's scope. Whoever controls what a restricted service runs or reads gains its access, so
the operator may only scale and restart it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import cache, cached_property
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.common.specs.refusals import Refusal
from pyswarm.common.template.placeholders import is_template
from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.manager.access.elevation import NODE_PORTS, elevations, node_port_clause
from pyswarm.manager.access.rights import Rights, storable_as_sent
from pyswarm.manager.access.scope import Scope, existing_stacks
from pyswarm.manager.allocator.network_usage import may_still_run
from pyswarm.manager.operations.network_references import find_network
from pyswarm.manager.operations.secrets import Payload, newest_config, newest_secret
from pyswarm.manager.operations.services import IN_PROGRESS
from pyswarm.manager.ownership.volume_names import VolumeUse, volumes_used
from pyswarm.manager.routes.network import PROXY_NETWORK
from pyswarm.manager.store.kinds import name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import BUILT_IN, NetworkReference
from pyswarm.proto.model.objects import STACK_LABEL, VERSION_OF_LABEL, Secret, Service
from pyswarm.proto.model.spec import EndpointSpec, PortConfig, ServiceSpec, configs_of, containers_of, secrets_of
from pyswarm.proto.model.states import FailureAction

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
        self._restricted_user = cache(self._find_restricted_user)
        self._why_not_mountable = cache(self._find_why_not_mountable)
        self._restricted_specs: dict[int, bool] = {}

    def of_write(self, old: Service | None, new: Service) -> Iterator[Refusal]:
        """Yield why the operator may not create a service, or change one that is visible."""
        if new.as_sent != storable_as_sent(self._rights, new.as_sent) and new.as_sent != (old and old.as_sent):
            yield Refusal("service", new.spec.name, "as_sent", "storing request fields needs an admin", "Leave it out.")
        if old is not None:
            yield from self._of_automatic_rollback(new)
            if _only_scales_or_restarts(old, new):
                return
            if refusals := list(self.of_touching(old)):
                yield from refusals
                return
        yield from self.restrictions(new.spec, new.ports)
        yield from self._of_new_volumes(old, new.spec)

    def of_touching(self, service: Service) -> Iterator[Refusal]:
        """Yield a refusal if the service is restricted."""
        if service.id not in self._restrictions_by_id:
            self._restrictions_by_id[service.id] = self._first_restriction(service)
        if (cause := self._restrictions_by_id[service.id]) is not None:
            message = f"only an admin may change or remove this service, because {cause.message}"
            yield cause._replace(message=message.removesuffix(" and needs an admin"), remedy=_RESTRICTED_REMEDY)

    def of_payload(self, payload: Payload) -> Iterator[Refusal]:
        """Yield a refusal if a restricted spec uses any version of this secret or config.

        Stacks resolve names to the newest version at each deploy and rollback, so earlier specs count too.
        """
        kind, name = "secret" if isinstance(payload, Secret) else "config", payload.spec.name
        base = payload.spec.labels.get(VERSION_OF_LABEL, name)
        if user := self._restricted_user(kind, base) or self._restricted_user(kind, name):
            message = f"{user} uses it, now or after a rollback, and only an admin may change that service"
            yield Refusal(kind, name, "", message, f"Ask an admin, or use another {kind}.")

    def restrictions(self, spec: ServiceSpec, allocated_ports: Sequence[PortConfig] = ()) -> list[Refusal]:
        """Return why the operator could not write this spec. Its references may be resolved or not."""
        ports = dict.fromkeys((*spec.endpoint_spec.ports, *allocated_ports))
        findings = [
            ("endpoint_spec.ports", f"{node_port_clause(port)} and needs an admin", "Publish another port.")
            for port in ports
            if (port.published_port, port.protocol) in self._other_node_ports
        ]
        if (scope := self._rights.scope) is not None:
            findings += [*_port_findings(scope, ports), *_name_findings(scope, spec), *self._references(scope, spec)]
            findings += _host_findings(scope, spec)
        return [*elevations(spec), *(Refusal("service", spec.name, *finding) for finding in findings)]

    def _find_restricted_user(self, kind: str, name: str) -> str:
        """Describe a restricted service that uses this secret or config, or a version of it; "" if there is none."""
        versions = self._snapshot.secrets_named(name) if kind == "secret" else self._snapshot.configs_named(name)
        for each in dict.fromkeys((name, *(version.spec.name for version in versions))):
            for spec in self._specs_by_payload.get((kind, name_key(each)), ()):
                if self._is_restricted(spec):
                    return f"service {spec.name}" if self._is_in_scope(spec) else "a service outside your stacks"
        return ""

    def _is_restricted(self, stored: ServiceSpec) -> bool:
        """The snapshot keeps its specs alive, so their `id` identifies them."""
        if id(stored) not in self._restricted_specs:
            self._restricted_specs[id(stored)] = not self._is_in_scope(stored) or bool(self.restrictions(stored))
        return self._restricted_specs[id(stored)]

    def _is_in_scope(self, spec: ServiceSpec) -> bool:
        return self._rights.has_stack(spec.labels.get(STACK_LABEL, ""))

    def _first_restriction(self, service: Service) -> Refusal | None:
        """Tasks of an earlier revision count until they end: files that are replaced in place would reach them."""
        if restrictions := self.restrictions(service.spec, service.ports):
            return restrictions[0]
        for revision in self._snapshot.revisions_of_service(service.id):
            if revision.spec_version == service.spec_version:
                continue
            earlier = replace(service.spec, task_template=revision.task_template, endpoint_spec=EndpointSpec())
            if (restrictions := self.restrictions(earlier, revision.ports)) and any(
                task.spec_version == revision.spec_version and may_still_run(self._snapshot, task)
                for task in self._snapshot.tasks_of_service(service.id)
            ):
                return restrictions[0]._replace(message=f"in tasks that still run, {restrictions[0].message}")
        return None

    def _of_automatic_rollback(self, service: Service) -> Iterator[Refusal]:
        """An operator can make tasks fail, and the leader would then write the previous spec on its own authority."""
        previous = service.previous_spec
        may_roll_back = (
            service.spec.update_config.failure_action is FailureAction.ROLLBACK
            and service.update_status.state in IN_PROGRESS
        )
        if may_roll_back and previous and _at_scale_of(previous, service.spec) != service.spec:
            for cause in self.restrictions(previous)[:1]:
                yield cause._replace(
                    message=f"its update may roll back automatically to a spec in which {cause.message}",
                    remedy="Wait until the update has completed, or ask an admin.",
                )

    def _of_new_volumes(self, old: Service | None, spec: ServiceSpec) -> Iterator[Refusal]:
        mounted: defaultdict[str, list[VolumeUse]] = defaultdict(list)
        for volume in volumes_used(old.spec) if old is not None else ():
            mounted[volume.name].append(volume)
        for volume in volumes_used(spec):
            is_new = not any(each.covers(volume) for each in mounted[volume.name])
            if is_new and (reason := self._why_not_mountable(volume)):
                yield Refusal("service", spec.name, "mounts", reason, "Use a volume of another name, or ask an admin.")

    def _find_why_not_mountable(self, volume: VolumeUse) -> str:
        """The volume of an elevated service may be a host directory, or hold programs that the service runs."""
        if any(volume.may_be(prefix) for prefix in self._colliding_prefixes):
            return f"the name of volume {volume.name} also belongs to another stack"
        users = [(spec, use, is_current) for spec, use, is_current in self._volume_users(volume) if use.may_be(volume)]
        if not any(elevations(spec) for spec, _, _ in users):
            return ""
        # An admin has shared the volume with the operator, by mounting it in a service that the operator controls.
        is_shared = not is_template(volume.name) and any(
            is_current and use.covers(volume) and not self._is_restricted(spec) for spec, use, is_current in users
        )
        return "" if is_shared else f"an elevated service uses the volume {volume.name}, so mounting it needs an admin"

    def _volume_users(self, volume: VolumeUse) -> list[tuple[ServiceSpec, VolumeUse, bool]]:
        index = self._uses_by_volume
        if "{{" in volume.name:
            return [user for users in index.values() for user in users]
        return [*index.get(volume.name, ()), *index.get("", ())]

    def _references(self, scope: Scope, spec: ServiceSpec) -> Iterator[Finding]:
        """A reference to another stack's object gets the same answer as one to an object that does not exist."""
        snapshot = self._snapshot
        payloads: list[tuple[str, str, str, Payload | None]] = []
        for secret in secrets_of(spec.task_template):
            id, name = secret.secret_id, secret.secret_name
            payloads.append(("secret", id, name, snapshot.secret(id) if id else newest_secret(snapshot, name)))
        for name in _certificate_names(spec):
            payloads.append(("secret", "", name, newest_secret(snapshot, name)))
        for config in configs_of(spec.task_template):
            id, name = config.config_id, config.config_name
            payloads.append(("config", id, name, snapshot.config(id) if id else newest_config(snapshot, name)))
        for kind, id, name, payload in payloads:
            if id not in self._created_ids and not (scope.owns(payload) if payload else scope.has_name(name)):
                remedy = f"Use a {kind} that has your stack's label, {STACK_LABEL}."
                yield f"{kind}s", f"{kind} {name or id} was not found in your stacks", remedy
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
        return scope.shows(network) if network is not None else scope.has_name(name) or scope.shares_network(name)

    @cached_property
    def _other_node_ports(self) -> set[tuple[int, str]]:
        """Return the ports that this cluster uses instead of the default ones."""
        cluster, statuses = self._snapshot.cluster, (node.manager_status for node in self._snapshot.managers())
        texts = (status.addr.rpartition(":")[2] for status in statuses if status is not None)
        firsts = [(int(text), "tcp") for text in texts if text.isdecimal()]
        if cluster is not None and cluster.spec.data_path_port:
            firsts.append((cluster.spec.data_path_port, "udp"))
        return {(number + offset, protocol) for number, protocol in firsts for offset in (0, 1)} - NODE_PORTS

    @cached_property
    def _colliding_prefixes(self) -> list[VolumeUse]:
        """Root can create a colliding stack with Docker's CLI, where nothing refuses it."""
        scope = self._rights.scope
        stacks = filter(scope.collides_with, existing_stacks(self._snapshot)) if scope is not None else ()
        return [VolumeUse(stack + "_{{}}", "", read_only=False) for stack in stacks]

    @cached_property
    def _uses_by_volume(self) -> dict[str, list[tuple[ServiceSpec, VolumeUse, bool]]]:
        """Names with placeholders are filed under ""."""
        index = defaultdict(list)
        for spec, is_current in self._stored_specs():
            for use in volumes_used(spec):
                index["" if "{{" in use.name else use.name].append((spec, use, is_current))
        return index

    @cached_property
    def _specs_by_payload(self) -> dict[tuple[str, str], list[ServiceSpec]]:
        index = defaultdict(list)
        for spec, _ in self._stored_specs():
            for secret in secrets_of(spec.task_template):
                index["secret", name_key(secret.secret_name)].append(spec)
            for name in _certificate_names(spec):
                index["secret", name_key(name)].append(spec)
            for config in configs_of(spec.task_template):
                index["config", name_key(config.config_name)].append(spec)
        return index

    def _stored_specs(self) -> Iterator[tuple[ServiceSpec, bool]]:
        """Yield each spec that runs or that a rollback could restore, and whether it is a service's current one."""
        for service in self._snapshot.services():
            yield service.spec, True
            if service.previous_spec is not None:
                yield service.previous_spec, False
        for stack in self._snapshot.stacks():
            yield from ((spec, False) for spec in (*stack.services, *stack.previous))


def _certificate_names(spec: ServiceSpec) -> list[str]:
    return sorted({route.certificate for route in spec.endpoint_spec.routes if route.certificate})


def _only_scales_or_restarts(old: Service, new: Service) -> bool:
    is_paused_or_resumed = new.spec == old.spec and new.update_status != old.update_status
    has_new_login = not {each.login for each in new.logins} <= {each.login for each in old.logins}
    return _at_scale_of(new.spec, old.spec) == old.spec and not is_paused_or_resumed and not has_new_login


def _at_scale_of(spec: ServiceSpec, other: ServiceSpec) -> ServiceSpec:
    """Return `spec` with the scaling and the restart counter of `other`. A service's kind of mode never changes."""
    template = replace(spec.task_template, force_update=other.task_template.force_update)
    mode = other.mode if spec.mode.name == other.mode.name else spec.mode
    return replace(spec, mode=mode, autoscale=other.autoscale, task_template=template)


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


def _name_findings(scope: Scope, spec: ServiceSpec) -> Iterator[Finding]:
    """Yield the names of volumes and services that the spec uses and the scope lacks."""
    template, example = spec.task_template, f"{spec.labels.get(STACK_LABEL) or 'STACK'}_"
    for volume in volumes_used(spec):
        if not scope.has_name(volume.prefix):
            yield "mounts", f"volume {volume.name} is outside your stacks", f"Start its name with {example}."
    remedy = f"Name a service that starts with {example}."
    for dependency in spec.depends_on:
        if not scope.has_name(dependency.service):
            yield "depends_on", f"service {dependency.service} was not found in your stacks", remedy
    for text in template.placement.affinities:
        affinity = parse_affinity(text)
        is_own = scope.has_stack(affinity.value) if affinity.label == STACK_LABEL else scope.has_name(affinity.value)
        # An anti-affinity also keeps the other services' tasks away, and any stack can use any label.
        is_allowed = is_own if affinity.label in ("", STACK_LABEL) else affinity.is_near
        if not is_allowed:
            yield "placement.affinities", f"the affinity {text} can match other stacks", remedy
    labels = (container.labels.get(STACK_LABEL) for container in containers_of(template))
    if any(label is not None and not scope.has_stack(label) for label in labels):
        yield "labels", f"the container label {STACK_LABEL} names another stack", "Remove that label."
