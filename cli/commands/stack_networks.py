"""Fit what a stack file says of networks to the cluster, before it is deployed or planned."""

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networks import NetworksClient
from pyswarm.cli.commands.shared import say
from pyswarm.cli.flags.networks import is_short_id
from pyswarm.proto.codec.stack_file import StackFile
from pyswarm.proto.errors import FailedPrecondition, NotFound

_UPGRADING = "not all managers run a version with networks yet"


async def fitted_to_cluster(client: ControlClient, parsed: StackFile) -> StackFile:
    """Return the stack as this cluster can have it: while managers are upgraded, without networks that it only implies.

    Raises FailedPrecondition when it names networks then, NotFound for an external network that is not there.
    """
    stored = await NetworksClient.beside(client).networks()
    if stored.awaits_upgrade:
        if not parsed.implies_networks:
            raise FailedPrecondition(
                f"the stack names networks, and {_UPGRADING}",
                remedy="Upgrade the other managers first: `pyswarm node ls` shows their versions.",
            )
        say(f"Warning: {_UPGRADING}: the services get none, and do not find each other by name until the next deploy")
        apart = tuple(replace(s, task_template=replace(s.task_template, networks=())) for s in parsed.services)
        return replace(parsed, services=apart, networks=())
    there = {spec.name.casefold() for spec in (*parsed.networks, *(network.spec for network in stored.networks))}
    missing = [
        (name, place)
        for name, place in parsed.external_networks.items()
        if name.casefold() not in there and not any(is_short_id(name, network.id) for network in stored.networks)
    ]
    if missing:
        raise NotFound(
            "\n".join(
                f'{place}: network "{name}" is declared as external, but is not there' for name, place in missing
            ),
            remedy=f"Create it first: `pyswarm network create {missing[0][0]}`.",
        )
    return parsed
