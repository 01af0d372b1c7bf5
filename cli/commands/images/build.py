"""Options of `pyswarm build`. `run_build.py` runs the build, and is imported lazily to keep other commands fast."""

from typing import Any

import click

from pyswarm.cli.command_classes import COMMON_OPTIONS, Command, Decorator, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.settings import Settings

_ATTESTATIONS = "pyswarm builds images without attestations."


def _repeatable(*names: str, metavar: str, help: str) -> Decorator:
    return click.option(*names, multiple=True, metavar=metavar, help=help)


def _reject_unless_false(context: click.Context, option: click.Parameter, value: str | None) -> None:
    if value not in (None, "false", "0"):
        raise click.NoSuchOption(option.opts[0], f"{option.opts[0]} is not supported. {_ATTESTATIONS}", ctx=context)


def _warn_ignored(_: click.Context, option: click.Parameter, value: tuple[str, ...]) -> None:
    if value:
        click.echo(f"warning: {option.opts[0]} has no effect: builds use only the node's local cache", err=True)


@click.command(
    cls=Command,
    help=(
        "Build an image from a Dockerfile. The context is a directory, a git repository, the URL of a tar "
        "archive, or - for a tar archive or a Dockerfile on standard input. Through a context, a node builds "
        "the image, and the cluster stores it."
    ),
)
@option_group(COMMON_OPTIONS)
@_repeatable("-t", "--tag", "tags", metavar="NAME[:TAG]", help="Name and optionally a tag for the image")
@click.option("-f", "--file", default="", metavar="FILE", help="Name of the Dockerfile; - reads standard input")
@_repeatable("--build-arg", "arguments", metavar="NAME[=VALUE]", help="Set build-time variables")
@click.option("--target", default="", metavar="STAGE", help="Set the target build stage (default: the last)")
@click.option("--no-cache", is_flag=True, help="Do not use cache when building the image")
@click.option("--pull", is_flag=True, help="Always attempt to pull all referenced images")
@click.option("--push", is_flag=True, help="Push the image under each of its tags")
@click.option("-q", "--quiet", is_flag=True, help="Suppress the build output and print the image ID on success")
@option_group("Inputs")
@_repeatable(
    "--secret", "secrets", metavar="id=NAME,src=FILE|env=VARIABLE", help="Secret to expose to RUN --mount=type=secret"
)
@_repeatable(
    "--ssh",
    "agents",
    metavar="default|ID[=SOCKET|KEYFILE]",
    help="SSH agent socket or keys to expose to RUN --mount=type=ssh",
)
@_repeatable(
    "--build-context",
    "contexts",
    metavar="NAME=SOURCE",
    help="Additional build contexts: a path or docker-image://IMAGE",
)
@_repeatable("--platform", "platforms", metavar="PLATFORM", help="Set the target platform, such as linux/arm64")
@_repeatable("--no-cache-filter", "no_cache_stages", metavar="STAGE", help="Do not cache the specified stages")
@option_group("Outputs")
@_repeatable(
    "-o",
    "--output",
    "outputs",
    metavar="DIRECTORY|type=…",
    help="Output destination, instead of an image: local, tar, docker",
)
@click.option("--load", is_flag=True, help="Also store the image when --output exports files")
@_repeatable("--label", "labels", metavar="NAME=VALUE", help="Set metadata for an image")
@click.option("--iidfile", default="", metavar="FILE", help="Write the image ID to a file")
@click.option(
    "--metadata-file", default="", metavar="FILE", help="Write the image ID, digest and names to a file, as JSON"
)
@click.option(
    "--progress",
    type=click.Choice(["auto", "plain", "tty", "quiet"]),
    default="auto",
    envvar="BUILDKIT_PROGRESS",
    help="Set the type of progress output",
)
@option_group("RUN instructions")
@click.option(
    "--network",
    default="default",
    metavar="NETWORK",
    help="Network for RUN instructions: default, none, host or a network's name",
)
@click.option("--allow", type=click.Choice(["network.host"]), multiple=True, help="Allow RUN --network=host")
@_repeatable("--add-host", "hosts", metavar="NAME=ADDRESS", help="Add a custom host-to-IP mapping")
@click.option("-m", "--memory", default="0", metavar="SIZE", help="Memory limit for each step")
@click.option("--shm-size", default="0", metavar="SIZE", help="Size of /dev/shm for build containers")
@_repeatable("--ulimit", "ulimits", metavar="NAME=SOFT[:HARD]", help="Ulimit options")
@click.option(
    "--userns",
    type=click.Choice(["auto", "host"]),
    default="host",
    help="With auto, root in RUN instructions is unprivileged on the node",
)
@click.option("--rm", "--force-rm", is_flag=True, hidden=True, expose_value=False)
@click.option("--cache-from", multiple=True, hidden=True, expose_value=False, callback=_warn_ignored)
@click.option("--cache-to", multiple=True, hidden=True, expose_value=False, callback=_warn_ignored)
@click.option("--provenance", hidden=True, expose_value=False, callback=_reject_unless_false)
@click.option("--sbom", hidden=True, expose_value=False, callback=_reject_unless_false)
@unsupported_option("--attest", remedy=_ATTESTATIONS)
@unsupported_option("--annotation", remedy="Use --label.")
@unsupported_option("--builder", remedy="Each node has one builder.")
@unsupported_option("--cgroup-parent", remedy="Build steps use the node's parent cgroup; use --memory to limit them.")
@unsupported_option("--check", remedy="A Dockerfile is checked only for errors, during the build.", is_flag=True)
@unsupported_option("--squash", remedy="End the Dockerfile with FROM scratch and COPY --from=STAGE / /.", is_flag=True)
@click.argument("context", metavar="PATH|URL|-")
@pass_settings
def build(settings: Settings, /, **options: Any) -> None:
    from pyswarm.cli.commands.images.run_build import BuildOptions, run_build

    run_build(settings, BuildOptions(**options))
