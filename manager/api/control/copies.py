"""Draft the deploy of a copy or a rehearsal for the caller. manager/core/copies has the rules (pure)."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from pyswarm.manager.api.access.checks import check_may_write_volume, check_request, check_stack_request
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import check_new_stack
from pyswarm.manager.core.copies.isolation import isolate
from pyswarm.manager.core.copies.rehearsal import LIFETIME_SECONDS, Payload, StackContent, rehearsed_stack
from pyswarm.manager.core.copies.requests import (
    as_if_filled,
    check_copy_request,
    copy_for_deploy,
    is_deployed,
    is_new,
    with_volumes,
    write_copy,
)
from pyswarm.manager.core.operations.stacks import edit_for_deploy
from pyswarm.manager.core.releases.submission import Draft, draft_deploy
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.proto.errors import AlreadyExists, InvalidArgument
from pyswarm.proto.model.copies import CopyRequest, FillState, StackCopy, rehearsal_name
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.releases import ReleaseOptions, ReleasePolicy
from pyswarm.proto.model.spec import ServiceSpec

DraftSpecs = Callable[[Context, Sequence[ServiceSpec], Sequence[NetworkSpec]], Draft]


def draft_isolated(
    context: Context,
    rights: Rights,
    stack: str,
    request: CopyRequest | None,
    content: StackContent,
    draft_specs: DraftSpecs,
) -> Draft:
    """Return what `draft_specs` makes of a deploy, isolated if the stack is a copy. Raises SwarmError."""
    check_stack_request(rights, stack)
    if request is not None and request.is_rehearsal:
        coming = draft_isolated(context, rights, stack, None, content, draft_specs)
        return _draft_rehearsal(context, rights, coming, replace(request, source=stack), content.payloads)

    copy = _copy_for(context, rights, stack, request)
    if copy is None:
        return draft_specs(context, content.services, content.networks)
    return _draft_copy(context, rights, copy, content, draft_specs)


def _copy_for(context: Context, rights: Rights, stack: str, request: CopyRequest | None) -> StackCopy | None:
    if request is not None:
        check_copy_request(stack, request)
        check_stack_request(rights, stack)
        check_stack_request(rights, request.source)
    return copy_for_deploy(context.snapshot, stack, request, now=context.now)


def _draft_copy(
    context: Context, rights: Rights, copy: StackCopy, content: StackContent, draft_specs: DraftSpecs
) -> Draft:
    snapshot = context.snapshot
    isolated = isolate(snapshot, copy, content.services, content.networks)
    if is_new(snapshot, copy):
        copy = with_volumes(snapshot, copy, isolated.services)
        # Whoever has the copy can read all of it.
        for name in copy.volumes:
            check_may_write_volume(rights, snapshot, name)

    filled = Context(as_if_filled(snapshot, copy), now=context.now, new_id=context.new_id, hooks=context.hooks)
    draft = draft_specs(filled, isolated.services, isolated.networks)
    if draft.is_one_off and copy.state != FillState.READY:
        raise InvalidArgument(f"stack {copy.id} has no data yet", remedy="Wait until `up` has copied it.")
    return replace(draft, copy_changes=write_copy(snapshot, copy), warnings=(*draft.warnings, *isolated.notes))


def _draft_rehearsal(
    context: Context, rights: Rights, coming: Draft, request: CopyRequest, payloads: Sequence[Payload]
) -> Draft:
    stack, timeout_seconds = rehearsal_name(request.source), coming.rollout.options.timeout_seconds
    copy = _copy_for(context, rights, stack, request)
    if copy is None or not is_new(context.snapshot, copy) or is_deployed(context.snapshot, stack):
        raise AlreadyExists(
            f"a rehearsal needs the name {stack}, which another stack has",
            remedy=f"If nobody needs it, remove it with its data: `pyswarm down --name {stack} --volumes`.",
        )
    copy = replace(copy, expires_at=context.now + LIFETIME_SECONDS + timeout_seconds)
    rehearsed = rehearsed_stack(context, coming, payloads)
    options = ReleaseOptions(ReleasePolicy.UNDO.value, coming.rollout.options.commit, timeout_seconds)

    def draft_specs(filled: Context, services: Sequence[ServiceSpec], networks: Sequence[NetworkSpec]) -> Draft:
        snapshot = filled.snapshot
        labelled = [replace(spec, labels={**spec.labels, STACK_LABEL: stack}) for spec in networks]
        check_request(rights, snapshot, (*services, *rehearsed.payloads, *labelled))
        check_new_stack(snapshot, stack)
        edit = edit_for_deploy(
            snapshot, stack, services, payloads=rehearsed.payloads, networks=networks, prune=False, new_id=filled.new_id
        )
        return draft_deploy(filled, edit, options, logins=coming.rollout.logins, action="rehearsal")

    return _draft_copy(context, rights, copy, rehearsed, draft_specs)
