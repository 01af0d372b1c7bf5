"""Stack methods of the Control service: apply, plan (dry run), roll back and remove."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.common.specs.differences import differences
from pyswarm.common.specs.port_notices import describe_changed_access
from pyswarm.common.specs.quotas import default_warnings
from pyswarm.common.validation.network import validate_network
from pyswarm.common.validation.route_inheritance import check_keeps_inheritance
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.api.access.checks import authorize, check_may_compare, check_request, check_stack_request
from pyswarm.manager.api.access.managed_objects import check_callers_changes
from pyswarm.manager.api.access.quotas import check_quotas
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import check_new_stack
from pyswarm.manager.api.caller import caller_rights, check_caller_waits, in_callers_thread
from pyswarm.manager.api.control.folder_search import Survey, search_folders, with_found_folders
from pyswarm.manager.api.control.registry_logins import logins_in
from pyswarm.manager.api.control.secrets_and_configs import config_spec, off_loop_for_templates, secret_spec
from pyswarm.manager.api.explain.keeps_text import describe_keeps
from pyswarm.manager.api.explain.preview import ServicePreview, changed_specs, forecast
from pyswarm.manager.api.feature import Feature, StackWrite
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.operations.name_collisions import check_joined_names
from pyswarm.manager.core.operations.registry_logins import with_service_logins
from pyswarm.manager.core.operations.stack_history import check_unchanged_since
from pyswarm.manager.core.operations.stacks import (
    DeployOptions,
    StackChange,
    StackDecision,
    apply_stack,
    remove_stack,
    rollback_stack,
)
from pyswarm.manager.core.orchestrator.start_order import describe_dependencies
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.references.proxy_network import as_requested
from pyswarm.manager.core.tasks.deferred_defaults import DESCRIPTIONS, noticeable_defaults
from pyswarm.manager.store.batch import check_fits_one_entry
from pyswarm.manager.store.changes import Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import OutOfSequence
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, Service, Stack
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec
from pyswarm.proto.v1 import control_pb2 as pb

FORECAST_SECONDS: Final = 15.0
"""Half of the CLI's timeout, so that a stack that is too large to simulate can still be deployed."""


class StackMethods(StoreServicer):
    """Mixed into the Control servicer."""

    _features: Sequence[Feature]
    _survey: Survey | None

    async def ApplyStack(self, request: pb.ApplyStackRequest, context: Any) -> pb.ApplyStackResponse:
        return await self._write_stack(await self._validated_decision(request))

    async def RollbackStack(self, request: pb.RollbackStackRequest, context: Any) -> pb.ApplyStackResponse:
        def decide(snapshot: Snapshot) -> StackDecision:
            visible = _if_visible(snapshot, request.name)
            check_unchanged_since(visible, request.name, request.unchanged_since)
            plan, outcome = rollback_stack(
                visible, request.name, undo=request.undo, new_id=self._entropy.new_id, hooks=self._features
            )
            written = (change.object for change in plan.changes if isinstance(change, Create | Update))
            specs = [obj.spec for obj in written if isinstance(obj, Service)]
            return plan, self._with_warnings(visible, StackWrite(request.name, specs, plan, is_rollback=True), outcome)

        return await self._write_stack(decide)

    async def RemoveStack(self, request: pb.RemoveStackRequest, context: Any) -> pb.RemoveStackResponse:
        removed = await self._write_stack(
            lambda snapshot: remove_stack(_if_visible(snapshot, request.name), request.name)
        )
        return pb.RemoveStackResponse(changes=removed.changes)

    async def PlanStack(self, request: pb.ApplyStackRequest, context: Any) -> pb.StackPlan:
        decide = await self._with_folders(await in_callers_thread(self._apply_decision, request), request)
        snapshot, rights = await self._read(), caller_rights()

        def dry_run() -> pb.StackPlan:
            with rights.masking_errors():
                plan, outcome = decide(snapshot)
                authorize(rights, snapshot, plan.changes)
                check_callers_changes(snapshot, plan.changes)
                check_quotas(snapshot, plan.changes)
                check_fits_one_entry(plan.changes)
            return _plan_message(snapshot, plan, outcome, self._clock, rights, self._features)

        return await in_callers_thread(dry_run)

    async def _validated_decision(self, request: pb.ApplyStackRequest) -> Callable[[Snapshot], StackDecision]:
        drivers = [secret.spec.template_driver for secret in request.secrets]
        drivers += [config.template_driver for config in request.configs]
        decide = await off_loop_for_templates(drivers, lambda: self._apply_decision(request))
        return await self._with_folders(decide, request)

    async def _with_folders(
        self, decide: Callable[[Snapshot], StackDecision], request: pb.ApplyStackRequest
    ) -> Callable[[Snapshot], StackDecision]:
        answers = await search_folders(self._survey, self._store.view, request.services)

        def decide_with_folders(snapshot: Snapshot) -> StackDecision:
            plan, outcome = decide(snapshot)
            return with_found_folders(snapshot, plan, answers), outcome

        return decide_with_folders

    def _apply_decision(self, request: pb.ApplyStackRequest) -> Callable[[Snapshot], StackDecision]:
        """Return the decision function. Raises InvalidArgument for a request that is invalid in any cluster state."""
        specs = [from_message(message, ServiceSpec) for message in request.services]
        for spec in specs:
            validate_service_spec(spec)
        payloads: list[SecretSpec | ConfigSpec] = [secret_spec(s.spec, s.data) for s in request.secrets]
        payloads += [config_spec(message) for message in request.configs]
        networks = [from_message(message, NetworkSpec) for message in request.networks]
        for network in networks:
            validate_network(network)
        names, logins = [spec.name for spec in specs], logins_in(request.logins)
        policy = ContentPolicy(
            frozenset(request.kept_secrets), frozenset(request.rotated_secrets), request.rotates_configs
        )
        options = DeployOptions(
            retained_services=frozenset(request.retained_services),
            recreated_services=frozenset(request.recreated_services),
            restarted_services=frozenset(request.restarted_services),
            is_undoable=request.is_undoable,
            amends=request.amends,
            may_open_loopback_ports=request.may_open_loopback_ports,
        )
        rights = caller_rights()
        labelled = [replace(spec, labels={**spec.labels, STACK_LABEL: request.name}) for spec in networks]

        def decide(snapshot: Snapshot) -> StackDecision:
            check_stack_request(rights, request.name)
            check_request(rights, snapshot, (*specs, *payloads, *labelled))
            stored_secrets = (newest_secret(snapshot, secret.spec.name) for secret in request.secrets)
            check_may_compare(rights, snapshot, filter(None, stored_secrets), stack=request.name)
            check_new_stack(snapshot, request.name)
            check_unchanged_since(snapshot, request.name, request.unchanged_since)
            _check_not_removed(snapshot, request)
            check_joined_names(snapshot, request.name, specs, frozenset(request.joined_names))
            for spec in specs:
                if (service := snapshot.service_by_name(spec.name)) is not None and service.stack == request.name:
                    check_keeps_inheritance(service.spec, spec)
            plan, outcome = apply_stack(
                snapshot,
                request.name,
                specs,
                payloads=payloads,
                policy=policy,
                networks=networks,
                leaves_networks=request.leaves_networks,
                prune=request.prune,
                options=options,
                new_id=self._entropy.new_id,
                hooks=self._features,
            )
            outcome = self._with_warnings(snapshot, StackWrite(request.name, specs, plan), outcome)
            return with_service_logins(snapshot, plan, names, logins, now=self._clock.now()), outcome

        return decide

    def _with_warnings(
        self, snapshot: Snapshot, write: StackWrite, outcome: tuple[StackChange, ...]
    ) -> tuple[StackChange, ...]:
        warnings = [text for f in self._features if f.stack_warnings for text in f.stack_warnings(snapshot, write)]
        requested = {spec.name: spec for spec in write.specs}
        for new in (change.object for change in write.plan.changes if isinstance(change, Update)):
            if isinstance(new, Service) and new.spec.name in requested and (old := snapshot.service(new.id)):
                warnings += default_warnings(stored=old.spec, requested=requested[new.spec.name], written=new.spec)
        if not warnings:
            return outcome
        first, *rest = outcome
        return replace(first, warnings=(*first.warnings, *warnings)), *rest

    async def _write_stack(self, decide: Callable[[Snapshot], StackDecision]) -> pb.ApplyStackResponse:
        outcome: Sequence[StackChange] = ()
        is_recorded = False

        def decide_plan(snapshot: Snapshot) -> Plan:
            nonlocal outcome, is_recorded
            plan, outcome = decide(snapshot)
            is_recorded = any(isinstance(c, Create | Update) and isinstance(c.object, Stack) for c in plan.changes)
            return plan

        async with self._writer.serialized():
            with caller_rights().masking_errors():
                version, _ = await self._writer.update(decide_plan)
        return pb.ApplyStackResponse(
            changes=map(_change_message, outcome), version=version, warnings=_warnings(outcome), is_recorded=is_recorded
        )


def _if_visible(snapshot: Snapshot, stack: str) -> Snapshot:
    """Return an empty snapshot if the stack is outside the caller's scope, so that it is reported as not found."""
    return snapshot if caller_rights().has_stack(stack) else Snapshot()


def _plan_message(
    snapshot: Snapshot,
    plan: Plan,
    outcome: Sequence[StackChange],
    clock: Clock,
    rights: Rights,
    features: Sequence[Feature],
) -> pb.StackPlan:
    after = snapshot.with_changes(plan.changes, version=snapshot.version + 1)
    affected = {c.id: c for c in outcome if c.kind == "service" and c.action != "unchanged"}
    steps = [feature.simulate for feature in features if feature.simulate]
    deadline, warnings = clock.monotonic() + FORECAST_SECONDS, _warnings(outcome)

    def check() -> None:
        check_caller_waits()
        if clock.monotonic() > deadline:
            raise TimeoutError

    try:
        previews = forecast(snapshot, plan.changes, affected, now=clock.now(), steps=steps, check=check)
    except TimeoutError:
        # Clients save files from the tasks that stop, so assume that all do.
        previews = [ServicePreview(id, 0, sum(t.is_live for t in snapshot.tasks_of_service(id)), ()) for id in affected]
        warnings.append("the stack is too large to predict its tasks: the plan shows none, and assumes that all stop")
    warnings += (
        f"service {affected[preview.service_id].name}: the plan leaves out its last {preview.omitted:,} replicas, "
        "because they are too many to simulate. Check their number."
        for preview in previews
        if preview.omitted
    )
    forecasts = {preview.service_id: preview for preview in previews}
    return pb.StackPlan(
        services=[_planned_service(snapshot, after, affected[id], forecasts[id], rights) for id in affected],
        others=[_change_message(c) for c in outcome if c.id not in affected],
        version=snapshot.version,
        warnings=warnings,
    )


def _planned_service(
    snapshot: Snapshot, after: Snapshot, change: StackChange, prediction: ServicePreview, rights: Rights
) -> pb.PlannedService:
    specs = changed_specs(snapshot, after, change.id)
    service = after.service(change.id)
    starts_after = describe_dependencies(service.spec.depends_on) if service and service.hold is not None else ""
    stored = snapshot.service(change.id)
    keeps, kept_before = (describe_keeps(each, is_new=stored is None) if each else "" for each in (service, stored))
    return pb.PlannedService(
        change=_change_message(change),
        differences=() if specs is None else differences(*map(as_requested, specs)),
        kept=prediction.kept,
        stopped=prediction.stopped,
        tasks=[
            pb.PlannedTask(slot=t.slot, node=t.node, instead_of=t.instead_of, why_not=rights.mask(t.why_not))
            for t in prediction.starts
        ],
        starts_after=starts_after,
        ports=describe_changed_access(stored, service) if service else (),
        keeps="" if keeps == kept_before else keeps,
        new_defaults=[DESCRIPTIONS[name] for name in noticeable_defaults(stored)] if stored and service else (),
    )


def _check_not_removed(snapshot: Snapshot, request: pb.ApplyStackRequest) -> None:
    """Raise OutOfSequence if a conditional deploy would bring back the stack whose deployment it continues.

    A removed stack leaves no version to compare, so only `amends` tells such a request from a first deploy.
    """
    if not (request.unchanged_since and request.amends):
        return
    if snapshot.stack(request.name) is None and not snapshot.found_by(Service, "stack", request.name):
        raise OutOfSequence(f"another command has removed stack {request.name} in the meantime")


def _change_message(change: StackChange) -> pb.StackChange:
    return pb.StackChange(id=change.id, name=change.name, action=change.action, kind=change.kind)


def _warnings(outcome: Sequence[StackChange]) -> list[str]:
    return [warning for change in outcome for warning in change.warnings]
