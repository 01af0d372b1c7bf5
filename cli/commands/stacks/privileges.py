"""Adapt the privileges that a Compose file requests to the node policies, before a deploy or a plan.

Only keys that earlier versions ignored can be left out (`common/specs/formerly_ignored.py`); the leader decides which.
"""

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.requirements import passed_over
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.compose import StackFile
from pyswarm.common.specs.formerly_ignored import loses_profile, parts_of, without
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.spec import ServiceSpec


async def adapt_to_node_policies(client: ControlClient, parsed: StackFile) -> StackFile:
    """Drop the keys that would keep a service off every node, and warn about them.

    Raises SwarmError; FailedPrecondition if that would drop a security profile.
    """
    requested = {spec.name: tuple(parts_of(spec.task_template.container_spec)) for spec in parsed.services}
    privileged = [spec for spec in parsed.services if requested[spec.name]]
    if not privileged:
        return parsed
    try:
        keys, warnings = await passed_over(client, privileged)
    except SwarmError:
        if any(node.description.allowance is not None for node in await client.nodes()):
            raise
        # The leader's version supports neither this call nor the keys.
        keys = {spec.name: requested[spec.name] for spec in privileged}
        warnings = [
            f"service {name} runs without {', '.join(left_out)}: upgrade all managers, then deploy again."
            for name, left_out in keys.items()
        ]
    warning_of = dict(zip(keys, warnings, strict=True))
    for spec in privileged:
        if loses_profile(spec.task_template.container_spec, keys.get(spec.name, ())):
            raise FailedPrecondition(
                f"nothing was deployed: service {spec.name} would run without its seccomp or AppArmor profile\n"
                f"{warning_of[spec.name]}",
                remedy="To run it with the default profile instead, remove the option from the file.",
            )
    echo_warnings(warnings)
    return replace(parsed, services=tuple(_without(spec, keys.get(spec.name, ())) for spec in parsed.services))


def _without(spec: ServiceSpec, keys: tuple[str, ...]) -> ServiceSpec:
    template = spec.task_template
    return replace(spec, task_template=replace(template, container_spec=without(template.container_spec, keys)))
