"""The commands: each parses its arguments, calls `library` or `client`, and prints the result with `view`."""

import click

from pyswarm.cli.settings import Settings

pass_settings = click.make_pass_decorator(Settings)
