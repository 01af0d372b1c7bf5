"""Make the change that a user has confirmed, with the same calls as the equivalent command."""

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.dashboard.actions import write_refusal
from pyswarm.cli.dashboard.messages import ActionRequest
from pyswarm.cli.dashboard.records import Viewer
from pyswarm.common.specs.autoscale import scaled
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, OutOfSequence, PermissionDenied
from pyswarm.proto.model.states import Availability


async def perform(client: ControlClient, viewer: Viewer, action: ActionRequest) -> str:
    """Return a summary with any warnings. Raises SwarmError; OutOfSequence if the object has changed meanwhile."""
    if viewer.is_read_only:  # roles are left to the managers, which also audit their refusals
        raise PermissionDenied(write_refusal(viewer))
    try:
        if action.name in ("drain", "activate"):
            return await _change_node(client, action)
        if action.name == "rollback-stack":
            return await _roll_back_stack(client, action.target_id, action.version)
        return await _change_service(client, action)
    except OutOfSequence as error:
        raise OutOfSequence(
            "Nothing was done, because the service or node has changed since this dialog was opened",
            remedy="Close the dialog, check the page, and try again.",
        ) from error


async def _roll_back_stack(client: ControlClient, stack: str, release: int) -> str:
    result = await client.releases.rollback(stack, to=release)
    return " ".join(
        [f"Returning stack {stack} to release {release}.", *(f"Warning: {text}" for text in result.warnings)]
    )


async def _change_node(client: ControlClient, action: ActionRequest) -> str:
    node = replace(await client.node(action.target_id), version=action.version)
    is_drain = action.name == "drain"
    availability = Availability.DRAIN if is_drain else Availability.ACTIVE
    await client.update_node(node, replace(node.spec, availability=availability))
    return f"{'Draining' if is_drain else 'Activated'} {node.description.hostname or node.id}."


async def _change_service(client: ControlClient, action: ActionRequest) -> str:
    # Do not use the mirror's copy: this read rejects a spec with fields that this client version would drop.
    service = replace(await client.service(action.target_id), version=action.version)
    spec, name = service.spec, service.spec.name
    if action.name == "scale":
        if action.replicas is None:
            raise InvalidArgument("the number of replicas is missing", remedy="Enter a whole number.")
        spec = scaled(spec, action.replicas)
        validate_service_spec(spec)
        warnings = await unmet_needs(client, [spec], only_volumes=True)
        await client.update_service(service, spec)
        return " ".join([f"Scaling {name} to {action.replicas}.", *(f"Warning: {text}" for text in warnings)])
    if action.name == "restart":
        await client.restart_service(service)
        return f"Restarting {name}."
    if action.name == "rollback":
        if service.previous_spec is None:
            raise FailedPrecondition(
                f"service {name} has no previous specification",
                remedy="A service can be rolled back only once after each update.",
            )
        await client.update_service(service, service.previous_spec, rollback=True)
        return f"Rolling back {name}."
    await client.hold_update(service, resume=action.name == "resume")
    return f"{'Resumed' if action.name == 'resume' else 'Paused'} the update of {name}."
