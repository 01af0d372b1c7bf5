"""Show the progress of a `pyswarm lab` command as one line for each step."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.deploy.lab.lab import Report


@contextmanager
def step(title: str) -> Iterator[Report]:
    """Print the title at once, each word that the block reports, and the time that the block took."""
    started = time.monotonic()
    click.echo(f"{title} ...", nl=False)
    try:
        yield lambda word: click.echo(f" {word}", nl=False)
    except BaseException:
        click.echo()  # an error follows
        raise
    click.echo(f" done ({time.monotonic() - started:.1f} s)")


@contextmanager
def warnings_at_end() -> Iterator[Report]:
    """Collect warnings, and print them after the block, where they interrupt no step's line."""
    warnings: list[str] = []
    try:
        yield warnings.append
    finally:
        echo_warnings(warnings)
