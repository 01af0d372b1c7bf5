"""`pyswarm compose watch`: run `up` after each change. library/projects/running/watching.py says which files count."""

import os
import sys
import time
from collections.abc import Collection, Sequence
from typing import Final

import click

from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import load_services, services_argument
from pyswarm.cli.commands.compose.up import up
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.trees import nodes_at, text_at
from pyswarm.cli.failure import explain
from pyswarm.cli.library.projects.running.watching import (
    Stamps,
    WatchedPath,
    changed_paths,
    has_near_end,
    read_stamps,
    undelivered_files,
    watched_paths,
)
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import InvalidArgument, SwarmError

_INTERVAL_SECONDS: Final = 0.3
_IDLE_FACTOR: Final = 30
"""The pause between two scans is this many times their CPU time, so a large project costs about 3% of a core."""
_SETTLE_ROUNDS_MAX: Final = 10


@click.command(cls=Command, help="Run `up`, and again whenever the project's files change. Ctrl-C ends it.")
@click.option("--no-up", is_flag=True, help="Do not deploy before the first change")
@click.option("--quiet", is_flag=True, help="Suppress progress output")
@click.option("--prune/--no-prune", hidden=True, expose_value=False)
@services_argument
@click.pass_context
def watch(ctx: click.Context, no_up: bool, quiet: bool, services: Sequence[str]) -> None:
    if "-" in group_options().files:
        raise InvalidArgument("standard input cannot be watched", remedy="Name a file with -f.")
    project, keys = load_services(group_options(), services, with_dependencies=True)
    actions = set(map(text_at, nodes_at(project.tree, "services.*.develop.watch.*.action")))
    echo_warnings(f"the action {name} only runs `up`" for name in sorted(actions & {"restart", "sync+exec"}))
    if any(action.startswith("sync") for action in actions):
        echo_stderr("`sync` runs `up`: a file arrives where a mount or the Dockerfile puts it, whatever the `target`.")
    watched = watched_paths(project, keys)
    stamps, should_deploy = read_stamps(watched), not no_up
    changed = list(stamps)
    # A log of this command may be in a watched folder. It is recognized by this line, so that it starts no deploy.
    notice = f"Watching for changes (process {os.getpid()}). Press Ctrl-C to stop."
    while True:
        if should_deploy:
            _deploy(ctx, ["--quiet"] * quiet + ["--", *services])
        _warn_of_undelivered(project, keys, changed)
        click.echo(notice)
        if not sys.stderr.isatty() and not os.path.sameopenfile(1, 2):
            echo_stderr(notice)
        changed = []
        while not changed:
            before, stamps = stamps, _wait_for_change(watched, stamps)
            changed = [path for path in changed_paths(before, stamps) if not has_near_end(path, notice)]
        echo_stderr(f"Changed: {_path_list(changed)}")
        try:
            project, keys = load_services(group_options(), services, with_dependencies=True)
            watched = watched_paths(project, keys)
        except (SwarmError, OSError, UnicodeError):
            # `up` reports it. The fix may be in a file that the project has not named before.
            watched.add(WatchedPath(project.directory, ignored=("*/*",)))
        # Read before the deploy, so that an edit during it is not missed.
        stamps, should_deploy = read_stamps(watched), True


def _deploy(ctx: click.Context, arguments: list[str]) -> None:
    try:
        with up.make_context("up", arguments, parent=ctx.parent) as up_context:
            up.invoke(up_context)
    except BrokenPipeError:
        raise
    except (SwarmError, OSError, UnicodeError, click.ClickException) as error:
        echo_stderr(explain(error)[0])


def _warn_of_undelivered(project: Project, keys: Sequence[str], changed: Collection[str]) -> None:
    try:
        undelivered = undelivered_files(project, keys)
    except (SwarmError, OSError):
        return  # the Dockerfile is missing or invalid, which `up` reports
    for key, files in undelivered.items():
        if paths := files.intersection(map(os.path.normpath, changed)):
            problem = f"`sync` does not deliver {_path_list(paths)} to {key}"
            echo_warnings([f"{problem}\nMount the rule's path under `volumes`, or COPY it in the Dockerfile."])


def _path_list(paths: Collection[str]) -> str:
    names = sorted(map(os.path.relpath, paths))
    return escape_line(f"{', '.join(names[:3])}{', …' * (len(names) > 3)}")


def _wait_for_change(watched: Collection[WatchedPath], stamps: Stamps) -> Stamps:
    """Return the new stamps once they have stopped changing, as when an editor has saved all its files."""
    started_at = time.process_time()
    while (current := read_stamps(watched)) == stamps:
        time.sleep(max(_INTERVAL_SECONDS, (time.process_time() - started_at) * _IDLE_FACTOR))
        started_at = time.process_time()
    for _ in range(_SETTLE_ROUNDS_MAX):
        time.sleep(_INTERVAL_SECONDS / 2)
        previous, current = current, read_stamps(watched)
        if current == previous:
            break
    return current
