"""`pyswarm compose build` and `pull`: prepare the images that the next `up` deploys. No task is replaced."""

import dataclasses
from collections.abc import Sequence
from functools import partial

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import load_services, services_argument
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.compose.conventions.pull_policy import PullPolicy, pull_policy_of
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.compose.trees import nodes_at, services_of, text_at
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.library.projects.building.builds import SERVICE, ImageBuild, with_builds
from pyswarm.cli.library.projects.images import build_images, find_images
from pyswarm.cli.library.projects.volumes.takeover import check_own
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.services.registry_auth import available_logins
from pyswarm.cli.progress.build_display import show_build
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_offers import ResolvedImage
from pyswarm.common.specs.start_dependencies import reachable
from pyswarm.common.values.image_reference import is_pinned_from
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, TaskSpec, container_images_of


@click.command(cls=Command, help="Build the services' images, for the next `up`. No service is changed.")
@click.option("--build-arg", "arguments", multiple=True, metavar="NAME[=VALUE]", help="Set a build-time variable")
@click.option("--no-cache", is_flag=True, help="Do not use the build cache")
@click.option("--pull", is_flag=True, help="Always pull newer base images")
@click.option("--ssh", multiple=True, metavar="default|ID=PATH", help="SSH agent socket or keys to expose to the build")
@click.option("--with-dependencies", is_flag=True, help="Also build the services that the named ones depend on")
@click.option("--progress", type=click.Choice(["auto", "tty", "plain", "quiet"]), help="Type of progress output")
@click.option("-q", "--quiet", is_flag=True, help="Suppress the build output")
@click.option("--parallel", "--compress", "--force-rm", "--no-rm", is_flag=True, hidden=True, expose_value=False)
@unsupported_option("--push", is_flag=True, remedy="The cluster stores the images, and needs no registry.")
@unsupported_option("--builder", remedy="A node of the cluster builds.")
@unsupported_option("--memory", "-m", remedy="Set `x-memory` under `build`.")
@unsupported_option("--provenance", remedy="Images get no attestations.")
@unsupported_option("--sbom", remedy="Images get no attestations.")
@unsupported_option("--check", is_flag=True, remedy="`pyswarm up --dry-run` checks the Dockerfiles.")
@unsupported_option("--print", is_flag=True, remedy="`pyswarm compose config` shows the builds.")
@services_argument
@pass_settings
def build(
    settings: Settings,
    arguments: Sequence[str],
    no_cache: bool,
    pull: bool,
    ssh: Sequence[str],
    with_dependencies: bool,
    progress: str | None,
    quiet: bool,
    services: Sequence[str],
) -> None:
    project, keys = load_services(group_options(), services, with_dependencies=with_dependencies)
    project, builds = with_builds(project)
    echo_warnings(project.warnings)
    named = {services_of(project.tree)[key].text("image") for key in keys} & {item.name for item in builds}
    pairs = (text.partition("=") for text in arguments)
    values = {
        n: v if equals else project.environment[n] for n, equals, v in pairs if equals or n in project.environment
    }

    def with_flags(item: ImageBuild) -> ImageBuild:
        return replace(item, arguments={**item.arguments, **values}, ssh=(*item.ssh, *ssh))

    async def build_named(client: ControlClient) -> None:
        statuses = await find_images(client, builds)
        bases = {name: [s.removeprefix(SERVICE) for s in status.bases.values()] for name, status in statuses.items()}
        needed = reachable(named, lambda name: bases.get(name, ()))
        statuses = {
            name: dataclasses.replace(status, reference="") if name in named else status
            for name, status in statuses.items()
            if name in needed
        }
        show = partial(show_build, "quiet" if quiet else progress or "auto")
        await build_images(settings, client, statuses, pull=pull, no_cache=no_cache, follow=show, amend=with_flags)

    if named:
        run_with(connect(settings), build_named)
    else:
        echo_warnings(["no services to build"])


@click.command(
    cls=Command,
    help="Look up the services' image tags again, for the next `up`. No service is changed. Nodes download an image "
    "when they start its task.",
)
@click.option("--ignore-pull-failures", is_flag=True, help="Only warn about images that cannot be looked up")
@click.option("--ignore-buildable", is_flag=True, expose_value=False, help="No effect: they are always skipped")
@click.option("--include-deps", is_flag=True, help="Also pull for the services that the named ones depend on")
@click.option("--policy", type=click.Choice(["missing", "always"]), help="`missing` skips tags that are deployed")
@click.option("-q", "--quiet", is_flag=True, help="Print only warnings and errors")
@click.option("--parallel", "--no-parallel", is_flag=True, hidden=True, expose_value=False)
@services_argument
@pass_settings
def pull(
    settings: Settings,
    ignore_pull_failures: bool,
    include_deps: bool,
    policy: str | None,
    quiet: bool,
    services: Sequence[str],
) -> None:
    options = group_options()
    project, keys = load_services(options, services, with_dependencies=include_deps)
    project, builds = with_builds(project)
    sections, owners, built = services_of(project.tree), running_services(project), {item.name for item in builds}
    wanted = [
        (stack_service_name(project.name, owners[key]), tag)
        for key in keys
        if policy or pull_policy_of(sections[key]) is not PullPolicy.NEVER
        for path in ("image", "sidecars.*.image", "pre_start.*.image")
        for tag in map(text_at, nodes_at(sections[key].table, path))
        if tag and tag not in built and "@" not in tag
    ]

    async def pull_tags(client: ControlClient) -> None:
        deployed = {row.spec.name: row.service for row in await client.services(stack=project.name)}
        if not options.name:
            check_own(project, [service.spec for service in deployed.values()])

        def running(name: str, tag: str) -> list[str]:
            images = container_images_of(deployed[name].spec.task_template) if name in deployed else ()
            return [image for image in images if is_pinned_from(image, tag)]

        pairs = [(name, tag) for name, tag in wanted if policy != "missing" or not running(name, tag)]
        digests = await _resolve(settings, client, pairs, ignores_failures=ignore_pull_failures)
        for name, tag in (pair for pair in pairs if pair[1] in digests):
            is_new = digests[tag] not in running(name, tag)
            if running(name, tag) and (is_new or deployed[name].pulled_images):
                await client.record_pulled_images(deployed[name], [digests[tag]])
            if not quiet:
                echo_stderr(
                    f"{name}: " + (f"the next `up` deploys {digests[tag]}" if is_new else f"{tag} is up to date")
                )

    run_with(connect(settings), pull_tags)


async def _resolve(
    settings: Settings, client: ControlClient, pairs: Sequence[tuple[str, str]], *, ignores_failures: bool
) -> dict[str, str]:
    """Return the pinned reference of each tag. `pairs` have a service's name and a tag. Raises NotFound."""
    # A service may have several tags. The pinner takes what follows a slash for the name of a container.
    specs = [
        ServiceSpec(f"{name}/{n}", task_template=TaskSpec(ContainerSpec(image=tag)))
        for n, (name, tag) in enumerate(pairs)
    ]
    resolved: dict[str, ResolvedImage] = {}
    logins = await available_logins(settings, {tag for _, tag in pairs})
    await pin_images(settings, client, specs, logins=logins, report=lambda *_, **__: None, on_resolved=resolved.update)
    errors = {tag: result.image for tag, result in resolved.items() if isinstance(result.image, SwarmError)}
    problems = [f"failed to pull {tag}: {error.message}" for tag, error in errors.items()]
    if problems and not ignores_failures:
        remedy = "Nothing was pulled. Check the name and your login, or add --ignore-pull-failures."
        raise NotFound("\n".join(problems), remedy=remedy)
    echo_warnings(problems)
    return {tag: result.image for tag, result in resolved.items() if isinstance(result.image, str)}
