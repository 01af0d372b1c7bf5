"""`pyswarm join-token`: show or rotate the join token of a role."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.membership import how_to_join
from pyswarm.common.node.advertising import lost_address_warning
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.states import Role


@click.command("join-token", cls=Command, help="Show or rotate the join token for workers or managers.")
@click.option("--rotate", is_flag=True, help="Rotate the join token; the old one stops working immediately")
@click.option("-q", "--quiet", is_flag=True, help="Only display the token")
@click.argument("role", type=click.Choice(["worker", "manager"]))
@pass_settings
def join_token(settings: Settings, rotate: bool, quiet: bool, role: str) -> None:
    token, remote = run(_token(settings, Role[role.upper()], rotate=rotate))
    if quiet:
        click.echo(token)
        return
    if rotate:
        click.echo(f"Successfully rotated {role} join token.\n")
    click.echo(how_to_join(role, token, remote))
    node = None if settings.is_remote or settings.is_lab_host else own_node_record(settings)
    if node is not None and (warning := lost_address_warning(node)):
        echo_warnings([warning])


async def _token(settings: Settings, role: Role, *, rotate: bool) -> tuple[str, str]:
    """Return the token and the address of the manager to join through."""
    async with connect(settings) as client:
        tokens = await client.rotate_join_token(role) if rotate else (await client.cluster()).root_ca.join_tokens
        token = tokens.manager if role is Role.MANAGER else tokens.worker
        info = await client.info()
        status = next((node.manager_status for node in await client.nodes() if node.id == info.node_id), None)
        remote = info.leader_addr if status is None else status.addr
        if not remote:
            raise Unavailable("no manager's address is known", remedy="Try again once a leader is elected.")
        return token, remote
