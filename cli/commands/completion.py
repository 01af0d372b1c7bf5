"""`pyswarm completion`: shell completion for commands and flags."""

import click
from click.shell_completion import get_completion_class

from pyswarm.cli.command_classes import Command


@click.command(
    cls=Command,
    help="Print a shell completion script. For bash, add to ~/.bashrc: `source <(pyswarm completion bash)`.",
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    script = get_completion_class(shell)
    assert script is not None, "Click knows these shells"
    click.echo(script(context.find_root().command, {}, "pyswarm", "_PYSWARM_COMPLETE").source())
