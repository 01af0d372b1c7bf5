"""Plan a one-off command from a service as it is deployed, without its project's files.

The job is an ordinary write, which the managers authorize like any other. library/waits/one_off.py follows it.
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.projects.running.members import Member, member_by_name, members_of
from pyswarm.cli.library.projects.running.one_off import (
    JobOptions,
    beside_services,
    job_name,
    job_of,
    shared_network_error,
)
from pyswarm.cli.records import ServiceRow, StackDeploy
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.template.placeholders import escape_placeholders
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.errors import InvalidArgument, NotFound, Problem
from pyswarm.proto.model.spec import ContainerSpec, OneOff, ServiceSpec, container_names


class OneOffCommand(Struct, frozen=True, kw_only=True):
    """What to run, and how. Empty fields, and an `entrypoint` of None, keep the service's settings."""

    args: Sequence[str] = ()
    entrypoint: Sequence[str] | None = None
    env: Mapping[str, str] = {}
    user: str = ""
    workdir: str = ""
    name: str = ""
    is_attached: bool = True
    auto_remove: bool = False
    has_terminal: bool = False
    reads_input: bool = False
    use_aliases: bool = False
    no_deps: bool = False


class OneOffPlan(Plan, frozen=True, kw_only=True):
    stack: str
    options: JobOptions
    job: ServiceSpec

    async def apply(self, client: ControlClient) -> str:
        """Create the job, and return its id. An attached one starts when a client attaches."""
        changes = (await client.releases.submit(StackDeploy(self.stack, [self.job]))).changes
        return next(change.id for change in changes if change.kind == "service")

    def __repr__(self) -> str:
        """The job's variables may hold passwords."""
        return f"<OneOffPlan {self.job.name}: {self.effect}>"


async def plan_one_off(client: ControlClient, stack: str, service: str, command: OneOffCommand) -> OneOffPlan:
    """`service` is its name in the stack, with or without the stack's prefix."""
    rows = await client.services(stack=stack)
    member, guests = _find_member(stack, rows, service)
    spec = member.row.spec
    options = JobOptions(
        name=job_name(stack, member.key, command.name, SYSTEM_ENTROPY.new_id),
        one_off=OneOff(spec.name, is_attached=command.is_attached, auto_remove=command.auto_remove),
        has_terminal=command.has_terminal,
        reads_input=command.reads_input,
        use_aliases=command.use_aliases,
        no_deps=command.no_deps,
        guests=guests,
    )

    template = replace(spec.task_template, container_spec=_with_command(spec.task_template.container_spec, command))
    unpublished = replace(spec, task_template=template, endpoint_spec=replace(spec.endpoint_spec, ports=()))
    job, warnings = beside_services(job_of(unpublished, options), [row.spec for row in rows if row.running])

    planned = await client.releases.plan(StackDeploy(stack, [job]))
    tasks = [task for each in planned.services for task in each.tasks]
    return OneOffPlan(
        effect=f"The command runs once in a new container, with the image, variables, secrets, networks and data of "
        f"service {spec.name} as it is deployed. It gets none of the service's traffic.",
        details=(
            f"image: {without_digest(template.container_spec.image)}",
            *(f"node: probably {task.node}" if task.node else f"no node fits: {task.why_not}" for task in tasks),
        ),
        warnings=tuple(map(Problem, warnings)),
        version=member.row.service.version,
        stack=stack,
        options=options,
        job=job,
    )


def _find_member(stack: str, rows: Sequence[ServiceRow], service: str) -> tuple[Member, set[str]]:
    """Also return the containers of the other services that join its network."""
    if not rows:
        raise NotFound(f"nothing found in stack: {stack}", remedy="`pyswarm stack ls` lists the stacks.")
    members = {member.key: member for member in members_of(stack, rows)}
    short = service.removeprefix(f"{stack}_")
    member = members.get(service) or members.get(short) or member_by_name(stack, rows, short, short)
    if member is None:
        listing = f"Stack {stack} has {', '.join(members)}."
        raise NotFound(f"no such service: {service}", remedy=did_you_mean(short, members) or listing)

    if member.container not in ("", container_names(member.row.spec.task_template)[0]):
        raise shared_network_error(service)
    return member, {other.container for other in members.values() if other.row is member.row and other is not member}


def _with_command(container: ContainerSpec, command: OneOffCommand) -> ContainerSpec:
    # As under Docker, another entrypoint does not get the service's command.
    if command.entrypoint:
        container = replace(container, command=tuple(command.entrypoint), args=())
    elif command.entrypoint is not None:
        # A spec cannot remove the image's entrypoint, but running the command in its place is the same.
        if not command.args:
            raise InvalidArgument("the entrypoint is empty and there is no command", remedy="Name the program to run.")
        container, command = replace(container, command=tuple(command.args), args=()), replace(command, args=())

    kept = (variable for variable in container.env if variable.partition("=")[0] not in command.env)
    return replace(
        container,
        args=tuple(command.args) or container.args,
        env=(*kept, *(f"{name}={escape_placeholders(value)}" for name, value in command.env.items())),
        user=command.user or container.user,
        dir=command.workdir or container.dir,
    )
