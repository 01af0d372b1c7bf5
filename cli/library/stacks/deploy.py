"""Plan and submit the release of a stack file or of manifests, which request.py has read."""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.library.projects.git_commit import commit_of
from pyswarm.cli.library.services.image_pinning import pin_stack_images
from pyswarm.cli.library.services.registry_auth import logins_to_send
from pyswarm.cli.library.stacks.networks import unmet_fixed_addresses, without_implied_network_on_windows
from pyswarm.cli.library.stacks.request import (
    StackRequest,
    adapt_to_cluster,
    deploy_of,
    explaining_refusals,
    policy_of,
)
from pyswarm.cli.records import ServiceRow, StackResult
from pyswarm.cli.settings import Settings
from pyswarm.common.specs.port_access import usual_program
from pyswarm.common.specs.port_notices import default_access_notices
from pyswarm.proto.model.releases import ReleaseOptions
from pyswarm.proto.v1 import control_pb2 as pb


async def plan_stack(
    settings: Settings, client: ControlClient, request: StackRequest, *, prune: bool, resolve: str
) -> pb.StackPlan:
    """Return what `submit_stack` would do, with its warnings."""
    rows = await client.services(stack=request.name)
    parsed = await adapt_to_cluster(client, request)
    services = await pin_stack_images(settings, client, parsed.services, rows, when=resolve, dry_run=True)
    services = without_implied_network_on_windows(services, parsed)
    policy = await policy_of(client, request)
    deploy = deploy_of(request, services, networks=parsed.networks, rows=rows, policy=policy, prune=prune)
    with explaining_refusals(request, policy):
        planned = await client.plan_deploy(deploy)
    planned.warnings[:] = dict.fromkeys([*planned.warnings, *await unmet_needs(client, services)])
    planned.warnings.extend(await unmet_fixed_addresses(client, services, parsed, rows))
    return planned


async def submit_stack(
    settings: Settings,
    client: ControlClient,
    request: StackRequest,
    *,
    prune: bool,
    resolve: str,
    with_logins: bool,
) -> StackResult:
    """Submit the release, and warn about it."""
    name = request.name
    rows = await client.services(stack=name)
    parsed = await adapt_to_cluster(client, request)
    logins = await logins_to_send(settings, parsed.services) if with_logins else {}
    services = await pin_stack_images(settings, client, parsed.services, rows, when=resolve, logins=logins)
    services = without_implied_network_on_windows(services, parsed)
    unmet = await unmet_needs(client, services)
    notices.warn_each(unmet)
    notices.warn_each(await unmet_fixed_addresses(client, services, parsed, rows))
    policy = await policy_of(client, request)
    stack_deploy = deploy_of(request, services, networks=parsed.networks, rows=rows, policy=policy, prune=prune)
    commit = commit_of(request.directory) if request.directory else ""
    options = ReleaseOptions(commit=commit, tolerates_crashes=request.is_from_manifests)
    with explaining_refusals(request, policy):
        result = await client.releases.submit(replace(stack_deploy, logins=logins, options=options))
    notices.warn_each(warning for warning in result.warnings if warning not in unmet)
    if any(usual_program(port) for spec in services for port in spec.endpoint_spec.ports):
        notices.warn_each(_port_notices(before=rows, after=await client.services(stack=name)))
    return result


def _port_notices(*, before: Sequence[ServiceRow], after: Sequence[ServiceRow]) -> list[str]:
    """Unlike `up`, this command shows no plan that would name the ports which it keeps private."""
    stored = {row.service.id: row.service for row in before}
    return [text for row in after for text in default_access_notices(stored.get(row.service.id), row.service)]
