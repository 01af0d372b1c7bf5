"""`pyswarm whoami`: the user, role and cluster that commands act as."""

import click

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_formatted, object_format_option
from pyswarm.cli.settings import DEFAULT_CONTEXT, Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.cluster.contexts import identity_json, identity_text
from pyswarm.cli.view.cluster.quotas import figures_json, quota_fields, quota_json
from pyswarm.cli.view.pretty import render_fields
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.users import Quota, UserRole, UserSpec
from pyswarm.proto.v1 import users_pb2

_ROOT = UserSpec(name="root", role=UserRole.ADMIN)


@click.command(cls=Command, help="Show the current user, role and cluster, and how much of the quota is used.")
@object_format_option
@pass_settings
def whoami(settings: Settings, format_: str) -> None:
    user, usage, key_id, cluster_id, managers = run(_identity(settings))
    name = settings.context.name if settings.context is not None else settings.host or DEFAULT_CONTEXT
    details = identity_json(user, key_id=key_id, context=name, cluster_id=cluster_id, managers=managers)
    if format_:
        echo_formatted(format_, details | quota_json(user) | {"Usage": figures_json(usage)})
    else:
        is_named = settings.context is not None and settings.context.credentials is None
        click.echo(identity_text(user, cluster=name if is_named else f"cluster {cluster_id}", managers=managers))
        if user.restricts_stacks:
            click.echo(render_fields(quota_fields(user, usage)))


async def _identity(settings: Settings) -> tuple[UserSpec, Quota | None, str, str, int]:
    """Return the user, the use of the quota, the id of the key, the id of the cluster, and the number of managers."""
    async with connect(settings) as client:
        if settings.context is None:
            info = await client.info()
            return _ROOT, None, "", info.cluster_id, info.managers
        stub = service_stub(client.channel, users_pb2, "Users")
        response = await stub.WhoAmI(users_pb2.WhoAmIRequest(with_usage=True), timeout=CALL_TIMEOUT_SECONDS)
    cluster, usage = response.cluster, from_message(response.usage, Quota) if response.HasField("usage") else None
    return (
        from_message(response.user.spec, UserSpec),
        usage,
        response.key_id,
        cluster.cluster_id,
        len(cluster.manager_addrs),
    )
