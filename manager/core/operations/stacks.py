"""Plan an edit of a stack, and its removal (pure).

An edit is one plan, and so atomic. Its networks are created and removed in the same plan (stack_networks.py), so no
service ever lacks one. manager/core/releases divides a deploy into edits, and keeps the history.
"""

from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.node_support.platforms import (
    admits_platform,
    has_same_images,
    reusable_platforms,
    with_platforms,
)
from pyswarm.common.rules.storage.mount_claims import data_mounts
from pyswarm.common.specs.content_policy import REFUSE_CHANGES, ContentPolicy
from pyswarm.common.specs.loopback_ports import check_keeps_loopback_ports
from pyswarm.manager.core.allocator.port_access import closable_ports
from pyswarm.manager.core.hooks import Hooks, checked, resource_steps
from pyswarm.manager.core.operations import renewals
from pyswarm.manager.core.operations.defaults import with_defaults
from pyswarm.manager.core.operations.networks import NetworkStep
from pyswarm.manager.core.operations.payload_removal import remove_payload
from pyswarm.manager.core.operations.secret_rotation import base_name
from pyswarm.manager.core.operations.secrets import (
    kind_of_payload,
    newest_payload,
    payloads_of_stack,
    with_preconditions,
)
from pyswarm.manager.core.operations.services import (
    changed_service,
    check_immutable_fields,
    created_service,
    new_service,
    removed_service,
    with_proxy_network_kept,
)
from pyswarm.manager.core.operations.shared_volumes import with_shared_volumes
from pyswarm.manager.core.operations.stack_networks import (
    apply_networks,
    check_no_implicit_detach,
    drop_networks,
    networks_of_stack,
)
from pyswarm.manager.core.operations.stack_payloads import PayloadStep, apply_payloads, outlives_stack
from pyswarm.manager.core.operations.storage_changes import check_storage_changes
from pyswarm.manager.core.orchestrator.named_volumes import with_named_volumes
from pyswarm.manager.core.orchestrator.stopping import started
from pyswarm.manager.core.ownership.last_images import record_last_images
from pyswarm.manager.core.references.networks import with_networks
from pyswarm.manager.core.references.payloads import with_references
from pyswarm.manager.core.references.proxy_network import has_routes_after, prepare_proxy_network
from pyswarm.manager.core.tasks.removals import record_removals
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Change, Delete, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, NotFound
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, HandChange, Service
from pyswarm.proto.model.releases import Release
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec
from pyswarm.proto.model.states import TaskState


class StackChange(Struct, frozen=True):
    """What an apply did to one object; `action` is created, updated, unchanged or removed.

    "kept" is for a network that could not be pruned because others use it, and for a secret whose stored content stays.
    A `local` volume that becomes a cluster volume is converted.
    """

    id: str
    name: str
    action: str
    kind: str = "service"
    warnings: tuple[str, ...] = ()
    has_new_tasks: bool = False


class DeployOptions(Struct, frozen=True):
    """What `pyswarm up` adds to a deploy. `ApplyStackRequest` describes the fields; services have their full names."""

    retained_services: frozenset[str] = frozenset()
    recreated_services: frozenset[str] = frozenset()
    restarted_services: frozenset[str] = frozenset()
    may_open_loopback_ports: bool = False


class StackEdit(Struct, frozen=True, kw_only=True):
    """What to write. Unlike an undo or a rollback, a deploy starts stopped services and brings deferred defaults."""

    name: str
    services: Sequence[ServiceSpec] = ()
    payloads: Sequence[PayloadStep] = ()
    networks: Sequence[NetworkSpec] = ()
    removed: Collection[str] = ()
    removed_networks: Collection[str] = ()
    recreated: Collection[str] = ()
    restarted: Collection[str] = ()
    started: Collection[str] = ()
    is_deploy: bool = True
    hand_changes: Mapping[str, tuple[HandChange, ...]] = {}
    """Those that the services have afterwards, by name."""
    deferred_defaults: Mapping[str, tuple[str, ...]] = {}
    """Those that an undo defers again, by name."""

    @property
    def is_one_off(self) -> bool:
        return any(spec.task_template.one_off is not None for spec in self.services)


_NO_OPTIONS = DeployOptions()

StackDecision = tuple[Plan, tuple[StackChange, ...]]


def edit_for_deploy(
    snapshot: Snapshot,
    name: str,
    specs: Sequence[ServiceSpec],
    *,
    payloads: Sequence[SecretSpec | ConfigSpec] = (),
    policy: ContentPolicy = REFUSE_CHANGES,
    networks: Sequence[NetworkSpec] = (),
    leaves_networks: bool = True,
    prune: bool,
    options: DeployOptions = _NO_OPTIONS,
    new_id: NewId,
) -> StackEdit:
    """Return the edit that makes the stack match `specs`. With `prune`, it removes the other services.

    `payloads` are the stack's secrets and configs. They and its `networks` are created atomically with the services.
    With `prune`, networks that the stack no longer names are removed too. `leaves_networks` confirms that a service
    may be detached from all of its networks; without it, such a deploy is rejected.

    A one-off job only adds what it lacks: it changes no secret or config. Raises SwarmError.
    """
    if not name:
        raise InvalidArgument("the stack has no name", remedy="Name it: `pyswarm stack deploy -c FILE NAME`.")
    specs = [with_defaults(snapshot, _with_stable_platforms(snapshot, spec)) for spec in specs]
    if not leaves_networks:
        check_no_implicit_detach(snapshot, name, specs)
    for spec in specs:
        if (service := snapshot.service_by_name(spec.name)) is None or service.stack == name:
            check_storage_changes(snapshot, service, spec)
            if service is not None and not options.may_open_loopback_ports:
                check_keeps_loopback_ports(service.spec, spec)
    desired = {service_name.casefold() for service_name in (*(spec.name for spec in specs), *options.retained_services)}
    to_remove = [s for s in snapshot.services_of_stack(name) if s.spec.name.casefold() not in desired] if prune else []
    specs = with_shared_volumes(snapshot, specs, removed=to_remove)
    if any(spec.task_template.one_off is not None for spec in specs):
        _check_one_off(snapshot, specs, prune=prune)
        payloads = [payload for payload in payloads if newest_payload(snapshot, payload) is None]

    network_names = _names_of(networks)
    obsolete = [n.spec.name for n in networks_of_stack(snapshot, name) if n.spec.name.casefold() not in network_names]
    return StackEdit(
        name=name,
        services=specs,
        payloads=apply_payloads(snapshot, payloads, policy, new_id=new_id),
        networks=networks,
        removed=[service.spec.name for service in to_remove],
        removed_networks=obsolete if prune else (),
        recreated=options.recreated_services,
        restarted=options.restarted_services,
    )


def plan_edit(snapshot: Snapshot, edit: StackEdit, *, new_id: NewId, hooks: Sequence[Hooks]) -> StackDecision:
    """Raises AlreadyExists if a name belongs to a service outside the stack, and what creating or updating raises."""
    name, specs = edit.name, edit.services
    named = (snapshot.service_by_name(service_name) for service_name in edit.removed)
    to_remove = [service for service in named if service is not None and service.stack == name]

    changes: list[Change] = []
    outcome: list[StackChange] = []
    # Each spec is checked against the result of those before it, so that two of them cannot share a port.
    view = snapshot
    for service in to_remove:
        removed = removed_service(service)
        changes += removed
        view = view.with_changes(removed, version=snapshot.version + 1)
        outcome.append(StackChange(service.id, service.spec.name, "removed"))
    removals = record_removals(snapshot, _without_reused_data(to_remove, specs))
    changes += removals
    view = view.with_changes(removals, version=snapshot.version + 1)
    for payload_step in edit.payloads:
        changes += payload_step.changes
        view = view.with_changes(payload_step.changes, version=snapshot.version + 1)
        kind = kind_of_payload(payload_step.payload.spec)
        outcome.append(StackChange(payload_step.payload.id, base_name(payload_step.payload), payload_step.action, kind))
    steps = apply_networks(view, name, edit.networks, new_id=new_id)
    _add_network_steps(steps, changes, outcome)
    view = view.with_changes([change for s in steps for change in s.changes], version=snapshot.version + 1)
    view, proxy_network = prepare_proxy_network(view, specs)
    changes += proxy_network
    keeps_proxy = has_routes_after(view, specs)
    # Services are scheduled in the order of their ids. Sorted ids give a deploy the same order as its plan.
    new_service_id = iter(sorted(new_id() for spec in specs if view.service_by_name(spec.name) is None)).__next__
    for requested in _port_releasers_first(snapshot, specs):
        step, stack_change = _service_step(view, edit, requested, new_service_id, keeps_proxy=keeps_proxy)
        changes += step
        outcome.append(stack_change)
        view = view.with_changes(step, version=snapshot.version + 1)
    # Checked as a whole, so that routes and ports can move between the services of one deploy.
    changes = list(checked(hooks, snapshot, changes))
    for resource in resource_steps(hooks, snapshot, changes):
        changes.append(resource.change)
        outcome.append(StackChange(resource.id, resource.name, resource.action, resource.kind))

    if removed_networks := set(edit.removed_networks):
        obsolete = [network for network in networks_of_stack(view, name) if network.spec.name in removed_networks]
        _add_network_steps(drop_networks(view, obsolete), changes, outcome)
    return Plan(with_preconditions(snapshot, changes), why=f"stack {name} was changed"), tuple(outcome)


def remove_stack(snapshot: Snapshot, name: str) -> StackDecision:
    """Remove a stack. Secrets tied to its volumes stay, unless they are all that is left of the stack.

    Raises NotFound when nothing belongs to the stack.
    """
    services = snapshot.found_by(Service, "stack", name)
    payloads = payloads_of_stack(snapshot, name, STACK_LABEL)
    networks = networks_of_stack(snapshot, name)
    stack = snapshot.stack(name)
    if not services and not payloads and not networks and stack is None:
        raise NotFound(f"nothing found in stack: {name}", remedy="`pyswarm stack ls` lists them.")
    changes = [change for service in services for change in removed_service(service)]
    changes += record_removals(snapshot, services)
    changes += record_last_images(snapshot, name, [service.spec for service in services])
    outcome = [StackChange(s.id, s.spec.name, "removed") for s in services]
    after = snapshot.with_changes(changes, version=snapshot.version + 1)
    for payload in payloads:
        if (services or stack is not None) and outlives_stack(snapshot, payload):
            outcome.append(StackChange(payload.id, payload.spec.name, "kept", "secret"))
            continue
        changes += remove_payload(after, payload).changes
        outcome.append(StackChange(payload.id, payload.spec.name, "removed", kind_of_payload(payload.spec)))
    _add_network_steps(drop_networks(after, networks), changes, outcome)
    if stack is not None:
        changes.append(Delete("stack", stack.id, stack.version))
        changes += (Delete("release", id) for id in sorted(snapshot.ids_by(Release, "stack", name)))
    return Plan(tuple(changes), why=f"stack {name} was removed"), tuple(outcome)


def _check_one_off(snapshot: Snapshot, specs: Sequence[ServiceSpec], *, prune: bool) -> None:
    if len(specs) > 1 or prune:
        raise InvalidArgument("a one-off job must be the only change of a deploy", remedy="Deploy it by itself.")
    if snapshot.service_by_name(specs[0].name) is not None:
        raise AlreadyExists(f"a service called {specs[0].name} already exists", remedy="Choose another name.")


def _with_stable_platforms(snapshot: Snapshot, spec: ServiceSpec) -> ServiceSpec:
    """Keep the platforms of a service whose images are unchanged, whichever client deploys it.

    A service without platforms gets them only if they matter in this cluster, and never if they exclude a node that
    runs one of its tasks under emulation: that task's replacement could not start there.
    """
    service = snapshot.service_by_name(spec.name)
    if service is None or not has_same_images(spec, service.spec):
        return spec
    if (deployed := reusable_platforms(spec, service.spec)) is not None:
        return with_platforms(spec, deployed)
    placement = spec.task_template.placement
    if not placement.platforms:
        return spec
    unrestricted = replace(placement, platforms=())
    platforms = {node.description.platform for node in snapshot.nodes()}
    affected = {p for p in platforms if admits_platform(placement, p) != admits_platform(unrestricted, p)}
    tasks = snapshot.tasks_of_service(service.id) if affected else ()
    nodes = (snapshot.node(task.node_id) for task in tasks if task.is_live and task.state is TaskState.RUNNING)
    is_emulated = any(node is not None and node.description.platform in affected for node in nodes)
    return spec if affected and not is_emulated else with_platforms(spec, ())


def _without_reused_data(removed: Collection[Service], specs: Sequence[ServiceSpec]) -> list[Service]:
    """A renamed database must not wait for its dependents: its successor is about to write the same volume."""

    def sources(spec: ServiceSpec) -> set[str]:
        return {source for source, _, _ in data_mounts(spec.task_template)}

    if not removed:
        return []
    in_use = {source for spec in specs for source in sources(spec)}
    return [service for service in removed if in_use.isdisjoint(sources(service.spec))]


def _port_releasers_first(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """Order the services so that one which releases a published port precedes the one that takes it."""

    def numbers(spec: ServiceSpec) -> set[tuple[int, str]]:
        return {(port.published_port, port.protocol) for port in spec.endpoint_spec.ports if port.published_port}

    requested = {number for spec in specs for number in numbers(spec)}

    def releases_port(spec: ServiceSpec) -> bool:
        service = snapshot.service_by_name(spec.name)
        return service is not None and not requested.isdisjoint(numbers(service.spec) - numbers(spec))

    return sorted(specs, key=lambda spec: not releases_port(spec))


def _add_network_steps(steps: Sequence[NetworkStep], changes: list[Change], outcome: list[StackChange]) -> None:
    for step in steps:
        changes += step.changes
        outcome.append(StackChange(step.network.id, step.network.spec.name, step.action, "network", step.warnings))


def _names_of(networks: Sequence[NetworkSpec]) -> set[str]:
    return {spec.name.casefold() for spec in networks}


def _service_step(
    view: Snapshot, edit: StackEdit, requested: ServiceSpec, new_id: NewId, *, keeps_proxy: bool
) -> tuple[tuple[Change, ...], StackChange]:
    name = edit.name
    if requested.labels.get(STACK_LABEL) != name:
        raise InvalidArgument(f"service {requested.name} does not carry the label of stack {name}, {STACK_LABEL}")
    spec = with_named_volumes(view, with_networks(view, with_references(view, requested)))
    existing = view.service_by_name(spec.name)
    if existing is None:
        created = new_service(view, spec, new_id)
        return created_service(view, created), StackChange(created.id, spec.name, "created")
    if existing.stack != name:
        owner = f"stack {mask_names(existing.stack)}" if existing.stack else "no stack"
        raise AlreadyExists(
            f"a service called {spec.name} already exists and belongs to {owner}",
            remedy="Choose another name for the service or the stack.",
        )
    spec = renewals.with_counters_of(spec, existing.spec)
    if spec.name in edit.recreated:
        spec = renewals.recreated(spec)
    elif spec.name in edit.restarted:
        spec = renewals.restarted(spec)
    if keeps_proxy:
        spec = with_proxy_network_kept(existing, spec)

    stored, existing = existing, replace(existing, hand_changes=edit.hand_changes.get(spec.name, ()))
    if spec.name in edit.deferred_defaults:
        existing = replace(existing, deferred_defaults=edit.deferred_defaults[spec.name])
    closes_ports = edit.is_deploy and bool(closable_ports(view, existing))
    if spec.name in edit.started or (edit.is_deploy and (existing.is_stopped or existing.deferred_defaults)):
        existing = replace(started(existing), deferred_defaults=() if edit.is_deploy else existing.deferred_defaults)
        if existing.spec == spec and not closes_ports:
            return (Update(existing),), StackChange(existing.id, spec.name, "updated")
    if existing.spec == spec and not closes_ports:
        return () if existing == stored else (Update(existing),), StackChange(existing.id, spec.name, "unchanged")
    check_immutable_fields(existing, spec)
    warnings, has_new_tasks = _scaling_warnings(view, existing, spec), spec.task_template != existing.spec.task_template
    outcome = StackChange(existing.id, spec.name, "updated", warnings=warnings, has_new_tasks=has_new_tasks)
    return changed_service(view, existing, spec, rollback=False, is_deploy=edit.is_deploy), outcome


def _scaling_warnings(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> tuple[str, ...]:
    """Warn if a stack file ends autoscaling with fewer replicas than there are. Without `replicas`, the count is 1."""
    if service.spec.autoscale is None or spec.autoscale is not None or spec.mode.replicated is None:
        return ()
    current, desired = desired_replicas(snapshot, service), spec.mode.replicated.replicas
    if desired >= current:
        return ()
    return (
        f"service {spec.name} is no longer autoscaled, and goes from {current} replicas to {desired}. "
        f"To keep them, set deploy.replicas to {current}.",
    )
