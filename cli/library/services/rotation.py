"""Create a new version of a secret or a config, and wait until its services use it."""

from collections.abc import Collection, Sequence

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.progress import NO_PROGRESS, Progress
from pyswarm.cli.library.waits.routes import wait_for_routes
from pyswarm.cli.library.waits.services import prepare_goal, wait_for_goals
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.proto.model.spec import route_secret_names
from pyswarm.proto.v1.control_pb2 import RotatePayloadResponse


class Rotation(Struct, frozen=True):
    """`routed` names the services whose routes use the secret."""

    response: RotatePayloadResponse
    goals: Sequence[Goal] = ()
    routed: Collection[str] = ()


async def rotate_payload(client: ControlClient, kind: str, name: str, data: bytes, *, will_wait: bool) -> Rotation:
    """`kind` is "secret" or "config". Unless the caller `will_wait`, the result has nothing to wait for."""
    services = [row.service for row in await client.services()] if will_wait else []
    goals_by_id = {service.id: await prepare_goal(client, service.id, service.spec.name) for service in services}

    # A subclass of the client may add this function to its own method.
    response = await ControlClient.rotate_payload(client, kind, name, data)
    if not response.is_new:
        return Rotation(response)

    goals = [goals_by_id[id] for id in response.service_ids if id in goals_by_id]
    base_name = response.name.rpartition(".")[0]
    routed = {service.spec.name for service in services if base_name in route_secret_names(service.spec)}
    return Rotation(response, goals, routed if kind == "secret" else ())


async def wait_for_rotation(client: ControlClient, rotation: Rotation, progress: Progress) -> None:
    """Raises FailedPrecondition if a service does not converge."""
    if rotation.goals:
        await wait_for_goals(client, rotation.goals, progress)
    if rotation.routed:  # the old passwords work until the proxy has reloaded
        await wait_for_routes(client, rotation.routed, NO_PROGRESS)
