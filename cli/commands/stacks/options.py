"""The options that `stack deploy`, `stack plan` and `stack config` share."""

import functools
from collections.abc import Callable
from typing import Any, Final

import click

from pyswarm.cli.library.stacks.inputs import Inputs
from pyswarm.common.clients.image_pinning import ALWAYS, CHANGED, NEVER

_INPUT_OPTIONS: Final = (
    click.option(
        "-c",
        "--compose-file",
        "files",
        multiple=True,
        required=True,
        metavar="FILE",
        help="Path to a Compose file, a Kubernetes manifest or a directory of manifests, or `-` to read from stdin",
    ),
    click.option(
        "--env-file",
        "env_files",
        multiple=True,
        metavar="FILE",
        help="Read variables for interpolation from a file like `.env`; the environment takes precedence",
    ),
    click.option("-R", "--recursive", is_flag=True, help="Also read the manifests in subdirectories"),
    click.option(
        "-n",
        "--namespace",
        default="",
        metavar="NAME",
        help="Namespace for manifests that do not set one (default: default)",
    ),
    click.option(
        "--network", "networks", multiple=True, metavar="NAME", help="Also attach the manifests' workloads to a network"
    ),
    click.option("--skip", "skips", multiple=True, metavar="KIND[/NAME]", help="Skip objects in the manifests"),
)


prune_option = click.option("--prune", is_flag=True, help="Prune services that are no longer referenced")


def input_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of `Inputs`, and pass them to the command as `inputs`."""

    @functools.wraps(command)
    def with_inputs(*args: Any, **options: Any) -> Any:
        inputs = Inputs(**{name: options.pop(name) for name in Inputs.__struct_fields__})
        return command(*args, inputs=inputs, **options)

    return functools.reduce(lambda decorated, option: option(decorated), reversed(_INPUT_OPTIONS), with_inputs)


def secrets_option(command: Callable[..., Any]) -> Callable[..., Any]:
    text = "If a secret's content has changed, keep the stored one or replace it with a new version"
    return click.option("--secrets", "on_change", type=click.Choice(["keep", "replace"]), help=text)(command)


def resolve_image_option(command: Callable[..., Any]) -> Callable[..., Any]:
    text = "When to query the registry to resolve image digests"
    kind = click.Choice([ALWAYS, CHANGED, NEVER])
    return click.option("--resolve-image", type=kind, default=ALWAYS, show_default=True, help=text)(command)
