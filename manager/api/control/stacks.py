"""Stack methods of the Control service: submit a release or plan one (dry run), and remove a stack."""

import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.clock import Clock
from pyswarm.common.rpc.identity import current_user
from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.common.specs.differences import differences
from pyswarm.common.specs.port_notices import describe_changed_access
from pyswarm.common.specs.quotas import default_warnings
from pyswarm.common.validation.network import validate_network
from pyswarm.common.validation.route_inheritance import check_keeps_inheritance
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.api.access.checks import (
    authorize,
    check_may_compare,
    check_may_force_undo,
    check_request,
)
from pyswarm.manager.api.access.managed_objects import check_callers_changes
from pyswarm.manager.api.access.quotas import check_quotas
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import check_new_stack
from pyswarm.manager.api.caller import caller_name, caller_rights, check_caller_waits, if_visible, in_callers_thread
from pyswarm.manager.api.control.copies import draft_isolated
from pyswarm.manager.api.control.folder_search import Answers, Survey, search_folders, with_found_folders
from pyswarm.manager.api.control.registry_logins import logins_in
from pyswarm.manager.api.control.secrets_and_configs import config_spec, off_loop_for_templates, secret_spec
from pyswarm.manager.api.explain.downtime import is_down_while_replaced
from pyswarm.manager.api.explain.keeps_text import describe_keeps
from pyswarm.manager.api.explain.preview import ServicePreview, changed_specs, forecast
from pyswarm.manager.api.feature import Feature, StackWrite
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.copies.rehearsal import StackContent
from pyswarm.manager.core.copies.requests import with_copied_volumes
from pyswarm.manager.core.operations.name_collisions import check_joined_names
from pyswarm.manager.core.operations.stacks import DeployOptions, StackChange, edit_for_deploy, remove_stack
from pyswarm.manager.core.orchestrator.start_order import describe_dependencies
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.references.proxy_network import as_requested
from pyswarm.manager.core.releases.data_rollback import draft_data_rollback, orphaned_point_error
from pyswarm.manager.core.releases.history import check_unchanged_since, require_release, require_stack
from pyswarm.manager.core.releases.promotion import draft_promotion
from pyswarm.manager.core.releases.restore_points import predict_point
from pyswarm.manager.core.releases.rollback import draft_rollback
from pyswarm.manager.core.releases.submission import (
    Author,
    Draft,
    check_may_release,
    draft_deploy,
    largest_write,
    reverted_changes,
    submit,
)
from pyswarm.manager.core.releases.transitions import Context, next_baseline
from pyswarm.manager.core.tasks.deferred_defaults import DESCRIPTIONS, noticeable_defaults
from pyswarm.manager.store.batch import check_fits_one_entry
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import check_understood, from_message, to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Option, Remedy
from pyswarm.proto.model.copies import CopyRequest
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.releases import ReleaseOptions, ReleasePolicy
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

FORECAST_SECONDS: Final = 15.0
"""Half of the CLI's timeout, so that a stack that is too large to simulate can still be deployed."""


_COMMIT: Final = re.compile(r"([0-9a-f]{4,64}(-dirty)?)?")

_NO_FOLDERS: Final[Answers] = {}

Drafter = Callable[[Context], Draft]


class StackMethods(StoreServicer):
    """Mixed into the Control servicer."""

    _features: Sequence[Feature]
    _survey: Survey | None

    async def ApplyStack(self, request: pb.ApplyStackRequest, context: Any) -> pb.ApplyStackResponse:
        draft_of = await self._validated_decision(request)
        return await self._submit(draft_of, await search_folders(self._survey, self._store.view, request.services))

    async def PlanStack(self, request: pb.ApplyStackRequest, context: Any) -> pb.StackPlan:
        draft_of = await in_callers_thread(self._deploy_decision, request)
        return await self._dry_run(draft_of, await search_folders(self._survey, self._store.view, request.services))

    async def RollbackStack(self, request: pb.RollbackStackRequest, context: Any) -> pb.ApplyStackResponse:
        return await self._submit(_rollback_decision(request))

    async def PlanRollbackStack(self, request: pb.RollbackStackRequest, context: Any) -> pb.StackPlan:
        return await self._dry_run(_rollback_decision(request))

    async def PromoteStack(self, request: pb.PromoteStackRequest, context: Any) -> pb.ApplyStackResponse:
        return await self._submit(_promotion_decision(request))

    async def PlanPromoteStack(self, request: pb.PromoteStackRequest, context: Any) -> pb.StackPlan:
        return await self._dry_run(_promotion_decision(request))

    async def RemoveStack(self, request: pb.RemoveStackRequest, context: Any) -> pb.RemoveStackResponse:
        outcome: Sequence[StackChange] = ()

        def decide(snapshot: Snapshot) -> Plan:
            nonlocal outcome
            plan, outcome = remove_stack(if_visible(snapshot, request.name), request.name)
            return plan

        await self._write_stack(decide)
        return pb.RemoveStackResponse(changes=map(_change_message, outcome))

    async def _submit(self, draft_of: Drafter, folders: Answers = _NO_FOLDERS) -> pb.ApplyStackResponse:
        response, user = pb.ApplyStackResponse(), current_user()
        author = Author(caller_name(), user.id if user is not None else "")

        def decide(snapshot: Snapshot) -> Plan:
            nonlocal response
            context = self._context(snapshot)
            draft = draft_of(context)
            submission = submit(context, draft, author)
            if submission.number:
                _authorize_draft(context, draft)  # the writer sees only the first stage

            warnings = self._warnings(snapshot, draft)
            if draft.rollout.options.policy == ReleasePolicy.PAUSE:
                warnings += (f"a change by hand is overwritten: {line}" for line in reverted_changes(snapshot, draft))
            changes = map(_change_message, submission.changes)
            response = pb.ApplyStackResponse(changes=changes, warnings=warnings, release=submission.number)
            return with_found_folders(snapshot, submission.plan, folders)

        version = await self._write_stack(decide)
        response.version = version
        return response

    async def _dry_run(self, draft_of: Drafter, folders: Answers = _NO_FOLDERS) -> pb.StackPlan:
        snapshot, rights = await self._read(), caller_rights()

        def dry_run() -> pb.StackPlan:
            with rights.masking_errors():
                context = self._context(snapshot)
                draft = draft_of(context)
                _authorize_draft(context, draft)
                check_fits_one_entry(largest_write(context, draft))
                if draft.has_changes and not draft.is_one_off:
                    check_may_release(snapshot, draft, Author(caller_name()))
                warnings = self._warnings(snapshot, draft)
            plan = with_copied_volumes(snapshot, with_found_folders(snapshot, draft.plan, folders), draft.copy_changes)
            message = _plan_message(snapshot, plan, draft.changes, warnings, self._clock, rights, self._features)
            message.reverted_changes.extend(reverted_changes(snapshot, draft))
            if (
                draft.has_changes
                and not draft.is_one_off
                and (point := predict_point(snapshot, draft.release, draft.rollout))
            ):
                message.point.CopyFrom(to_message(point, types_pb2.RestorePoint))
            if draft.rollout.data.restored is not None:
                message.restored_point.CopyFrom(to_message(draft.rollout.data.restored, types_pb2.RestorePoint))
            return message

        return await in_callers_thread(dry_run)

    def _context(self, snapshot: Snapshot) -> Context:
        return Context(snapshot, now=self._clock.now(), new_id=self._entropy.new_id, hooks=self._features)

    async def _validated_decision(self, request: pb.ApplyStackRequest) -> Drafter:
        drivers = [secret.spec.template_driver for secret in request.secrets]
        drivers += [config.template_driver for config in request.configs]
        return await off_loop_for_templates(drivers, lambda: self._deploy_decision(request))

    def _deploy_decision(self, request: pb.ApplyStackRequest) -> Drafter:
        """Return the decision function. Raises InvalidArgument for a request that is invalid in any cluster state."""
        specs = [from_message(message, ServiceSpec) for message in request.services]
        _check_client(request, specs)
        release_options = _release_options(request)
        for spec in specs:
            validate_service_spec(spec)
        payloads: list[SecretSpec | ConfigSpec] = [secret_spec(s.spec, s.data) for s in request.secrets]
        payloads += [config_spec(message) for message in request.configs]
        networks = [from_message(message, NetworkSpec) for message in request.networks]
        for network in networks:
            validate_network(network)
        logins = logins_in(request.logins)
        policy = ContentPolicy(
            frozenset(request.kept_secrets), frozenset(request.rotated_secrets), request.rotates_configs
        )
        options = DeployOptions(
            retained_services=frozenset(request.retained_services),
            recreated_services=frozenset(request.recreated_services),
            restarted_services=frozenset(request.restarted_services),
            may_open_loopback_ports=request.may_open_loopback_ports,
        )
        rights = caller_rights()
        copy = from_message(request.copy, CopyRequest) if request.HasField("copy") else None

        def draft_specs(context: Context, specs: Sequence[ServiceSpec], networks: Sequence[NetworkSpec]) -> Draft:
            snapshot = context.snapshot
            labelled = [replace(spec, labels={**spec.labels, STACK_LABEL: request.name}) for spec in networks]
            check_request(rights, snapshot, (*specs, *payloads, *labelled))
            stored_secrets = (newest_secret(snapshot, secret.spec.name) for secret in request.secrets)
            check_may_compare(rights, snapshot, filter(None, stored_secrets), stack=request.name)
            check_new_stack(snapshot, request.name)
            check_unchanged_since(snapshot, request.name, request.unchanged_since)
            check_joined_names(snapshot, request.name, specs, frozenset(request.joined_names))
            for spec in specs:
                if (service := snapshot.service_by_name(spec.name)) is not None and service.stack == request.name:
                    check_keeps_inheritance(service.spec, spec)
            edit = edit_for_deploy(
                snapshot,
                request.name,
                specs,
                payloads=payloads,
                policy=policy,
                networks=networks,
                leaves_networks=request.leaves_networks,
                prune=request.prune,
                options=options,
                new_id=context.new_id,
            )
            draft = draft_deploy(context, edit, release_options, retained=options.retained_services, logins=logins)
            return replace(draft, requested=specs)

        content = StackContent(specs, networks, payloads)
        return lambda context: draft_isolated(context, rights, request.name, copy, content, draft_specs)

    def _warnings(self, snapshot: Snapshot, draft: Draft) -> list[str]:
        write = StackWrite(draft.release.stack, draft.requested, draft.plan, is_rollback=draft.rollout.is_rollback)
        warnings = [*draft.warnings, *(warning for change in draft.changes for warning in change.warnings)]
        warnings += (text for f in self._features if f.stack_warnings for text in f.stack_warnings(snapshot, write))

        requested = {spec.name: spec for spec in write.specs}
        for new in (change.object for change in write.plan.changes if isinstance(change, Update)):
            if isinstance(new, Service) and new.spec.name in requested and (old := snapshot.service(new.id)):
                warnings += default_warnings(stored=old.spec, requested=requested[new.spec.name], written=new.spec)
        return warnings

    async def _write_stack(self, decide: Callable[[Snapshot], Plan]) -> int:
        async with self._writer.serialized():
            with caller_rights().masking_errors():
                version, _ = await self._writer.update(decide)
        return version


def _rollback_decision(request: pb.RollbackStackRequest) -> Drafter:
    check_understood(request)

    def decide(context: Context) -> Draft:
        visible = if_visible(context.snapshot, request.name)
        if request.point_id and visible.stack(request.name) is None:
            raise orphaned_point_error(request.name, request.point_id)
        require_stack(visible, request.name)
        if not request.with_data:
            return draft_rollback(context, request.name, request.release)
        # It stops every service, and replaces their data.
        services = context.snapshot.services_of_stack(request.name)
        authorize(caller_rights(), context.snapshot, [Delete("service", service.id) for service in services])
        return draft_data_rollback(context, request.name, request.release, point_id=request.point_id)

    return decide


def _promotion_decision(request: pb.PromoteStackRequest) -> Drafter:
    check_understood(request)

    def decide(context: Context) -> Draft:
        require_stack(if_visible(context.snapshot, request.name), request.name)
        source = require_stack(if_visible(context.snapshot, request.source), request.source)
        release = require_release(context.snapshot, source.id, request.release or source.current)
        return draft_promotion(context, request.name, release, reverts_hand_changes=request.reverts_hand_changes)

    return decide


def _authorize_draft(context: Context, draft: Draft) -> None:
    """Raise unless the caller may make all changes of a release, within their quota."""
    snapshot = context.snapshot
    authorize(caller_rights(), snapshot, draft.plan.changes)
    check_callers_changes(snapshot, draft.plan.changes)
    check_quotas(snapshot, draft.plan.changes)
    if draft.rollout.options.policy == ReleasePolicy.UNDO:
        _check_may_supersede(context, draft.release.stack)


def _check_may_supersede(context: Context, name: str) -> None:
    """A release's undo also takes back an unfinished or failed one before it, and the caller can make it fail."""
    stack, user = context.snapshot.stack(name), current_user()
    if stack is None or stack.baseline is None or user is None:
        return
    if (rollout := stack.rollout) is None:
        check_may_force_undo(caller_rights(), context.snapshot, next_baseline(stack, context.states(name)))
    elif (rollout.user_id, rollout.options.policy) != (user.id, ReleasePolicy.UNDO):
        check_may_force_undo(caller_rights(), context.snapshot, stack.baseline)


def _check_client(request: pb.ApplyStackRequest, specs: Sequence[ServiceSpec]) -> None:
    is_one_off = any(spec.task_template.one_off is not None for spec in specs)
    if previous_release.CLIENTS_STAGE_UP and request.is_staged_by_client and not is_one_off:
        raise FailedPrecondition(
            "this client's `up` is too old for the cluster, whose managers carry out a deploy themselves",
            remedy="Nothing was deployed. Upgrade pyswarm on this machine, and run the command again.",
        )


def _release_options(request: pb.ApplyStackRequest) -> ReleaseOptions:
    """Raises InvalidArgument."""
    options = from_message(request.options, ReleaseOptions)
    if options.policy not in tuple(ReleasePolicy):
        raise InvalidArgument(f"unknown release policy {options.policy!r}", remedy="Upgrade the managers.")
    if not 0 <= options.timeout_seconds < math.inf:
        raise InvalidArgument(
            "a release's timeout must be a finite time", remedy=Remedy("Correct ", Option("--wait-timeout"), ".")
        )
    if not _COMMIT.fullmatch(options.commit):
        raise InvalidArgument("a release's commit must be a git object name", remedy="Leave it empty if there is none.")
    return options


def _plan_message(
    snapshot: Snapshot,
    plan: Plan,
    outcome: Sequence[StackChange],
    warnings: list[str],
    clock: Clock,
    rights: Rights,
    features: Sequence[Feature],
) -> pb.StackPlan:
    after = snapshot.with_changes(plan.changes, version=snapshot.version + 1)
    affected = {c.id: c for c in outcome if c.kind == "service" and c.action != "unchanged"}
    steps = [feature.simulate for feature in features if feature.simulate]
    deadline = clock.monotonic() + FORECAST_SECONDS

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
    remaining = filter(None, (after.service(change.id) for change in outcome if change.kind == "service"))
    return pb.StackPlan(
        services=[_planned_service(snapshot, after, affected[id], forecasts[id], rights) for id in affected],
        others=[_change_message(c) for c in outcome if c.id not in affected],
        interrupted_services=[each.spec.name for each in remaining if is_down_while_replaced(after, each)],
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


def _change_message(change: StackChange) -> pb.StackChange:
    return pb.StackChange(id=change.id, name=change.name, action=change.action, kind=change.kind)
