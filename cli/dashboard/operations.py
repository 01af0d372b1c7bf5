"""Plan and carry out an action with the library operation that its command uses, and word the outcome for a dialog."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.volumes import StackBackup
from pyswarm.cli.dashboard.actions import ActionName, write_refusal
from pyswarm.cli.dashboard.messages import ActionResult, PlanRequest, Prediction
from pyswarm.cli.dashboard.pages.changes import plan_in_words
from pyswarm.cli.dashboard.records import Viewer
from pyswarm.cli.library.nodes import changes as nodes
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.services import changes as services
from pyswarm.cli.library.stacks import backup, data_rollback, maintenance
from pyswarm.cli.library.stacks import releases as stacks
from pyswarm.common.printable import escape_text
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.errors import OutOfSequence, PermissionDenied
from pyswarm.proto.model.states import Availability

_DETAILS_MAX: Final = 500
_TRY_AGAIN: Final = "Close the dialog, check the page, and try again."


class _Operation(NamedTuple):
    """`outcome` is formatted with the target's `name` and the request's `number`."""

    plan: Callable[[ControlClient, PlanRequest], Awaitable[Plan]]
    outcome: str


OPERATIONS: Final[Mapping[ActionName, _Operation]] = {
    "scale": _Operation(
        lambda client, request: services.plan_scale(client, request.target_id, request.number),
        "Scaling {name} to {number}.",
    ),
    "restart": _Operation(
        lambda client, request: services.plan_restart(client, request.target_id), "Restarting {name}."
    ),
    "rollback": _Operation(
        lambda client, request: services.plan_rollback(client, request.target_id), "Rolling back {name}."
    ),
    "pause": _Operation(
        lambda client, request: services.plan_pause(client, request.target_id), "Paused the update of {name}."
    ),
    "resume": _Operation(
        lambda client, request: services.plan_resume(client, request.target_id), "Resumed the update of {name}."
    ),
    "drain": _Operation(
        lambda client, request: nodes.plan_availability(client, request.target_id, Availability.DRAIN),
        "Draining {name}.",
    ),
    "activate": _Operation(
        lambda client, request: nodes.plan_availability(client, request.target_id, Availability.ACTIVE),
        "Activated {name}.",
    ),
    "rollback-stack": _Operation(
        lambda client, request: stacks.plan_rollback(client, request.target_id, to=request.number),
        "Returning stack {name} to release {number}.",
    ),
    "rollback-data": _Operation(
        lambda client, request: data_rollback.plan_data_rollback(client, request.target_id, to=request.number),
        "Returning stack {name} and its data to release {number}.",
    ),
    "abort": _Operation(
        lambda client, request: stacks.plan_abort(client, request.target_id, request.number),
        "Undoing release {number} of stack {name}.",
    ),
    "lock": _Operation(
        lambda client, request: stacks.plan_lock(client, request.target_id, request.text), "Locked stack {name}."
    ),
    "unlock": _Operation(
        lambda client, request: stacks.plan_unlock(client, request.target_id), "Unlocked stack {name}."
    ),
    "maintenance-on": _Operation(
        lambda client, request: maintenance.plan_maintenance_on(client, request.target_id, message=request.text),
        "Putting stack {name} into maintenance.",
    ),
    "maintenance-off": _Operation(
        lambda client, request: maintenance.plan_maintenance_off(client, request.target_id),
        "Ending the maintenance of stack {name}.",
    ),
    "backup": _Operation(
        lambda client, request: backup.plan_backup(client, request.target_id),
        "Backing up stack {name}. The page Volumes shows the result.",
    ),
}


class PlannedAction(NamedTuple):
    request: PlanRequest
    plan: Plan

    @property
    def prediction(self) -> Prediction:
        plan, details = self.plan, plan_in_words(self.plan.details)
        if len(details) > _DETAILS_MAX:
            details[_DETAILS_MAX:] = [f"and {len(details) - _DETAILS_MAX:,} more lines"]
        warnings = [escape_text(str(warning)) for warning in plan.warnings]
        return Prediction(
            self.request.id, escape_text(plan.effect), list(map(escape_text, details)), warnings, plan.is_risky
        )


async def plan_action(client: ControlClient, viewer: Viewer, request: PlanRequest) -> PlannedAction:
    """Raises SwarmError."""
    if viewer.is_read_only:  # roles are left to the managers, which also audit their refusals
        raise PermissionDenied(write_refusal(viewer))
    with notices.listening(collector := notices.Collector()):
        plan = await OPERATIONS[request.name].plan(client, request)
    return PlannedAction(request, replace(plan, warnings=(*plan.warnings, *collector.warnings)))


async def apply_action(client: ControlClient, viewer: Viewer, planned: PlannedAction) -> ActionResult:
    """Raises SwarmError; OutOfSequence if the plan is outdated, since a dialog may stay open for hours."""
    request, plan = planned
    current = (await plan_action(client, viewer, request)).plan
    if unseen := [warning for warning in current.warnings if warning not in plan.warnings]:
        raise OutOfSequence(f"Nothing was done, because there is a new warning: {unseen[0].message}", remedy=_TRY_AGAIN)

    try:
        with notices.listening(collector := notices.Collector()):
            started = await plan.apply(client)
    except OutOfSequence as error:
        message = "Nothing was done, because the service, stack or node has changed since this dialog was opened"
        raise OutOfSequence(message, remedy=_TRY_AGAIN) from error
    if isinstance(started, StackBackup):
        backup.check_complete(backup.refusals_of(started))

    outcome = OPERATIONS[request.name].outcome.format(name=_target_name(planned), number=request.number)
    warnings = [escape_text(str(warning)) for warning in collector.warnings if warning not in plan.warnings]
    return ActionResult(escape_text(outcome), warnings)


def _target_name(planned: PlannedAction) -> str:
    match planned.plan:
        case services.ServiceChange(service=service):
            return service.spec.name
        case nodes.NodeChange(node=node):
            return node_name(node)
    return planned.request.target_id
