"""CLI error reporting: warnings, `Error: <cause>` and the remedy on standard error, and an exit status.

The status is 1 when the cluster or the machine rejects a request, 125 for an unknown flag or a bad flag value (as in
Docker), and 130 for Ctrl-C.
"""

import os
import sys

import click

from pyswarm.cli.notices import Listener
from pyswarm.common.printable import escape_message, escape_text
from pyswarm.proto.errors import InvalidStackFile, Problem, SwarmError

EXIT_FAILURE = 1
EXIT_BAD_FLAG = 125
EXIT_INTERRUPTED = 130


class StderrListener(Listener):
    def warning(self, problem: Problem) -> None:
        click.echo(f"Warning: {escape_message(str(problem))}", err=True)

    def note(self, text: str) -> None:
        click.echo(escape_text(text), err=True)


def explain(error: Exception) -> tuple[str, int]:
    """Return (text for standard error, exit status) for an error that no command handled."""
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        return error.format_message(), 0
    if isinstance(error, click.UsageError):
        status = EXIT_BAD_FLAG if _is_flag_error(error) else EXIT_FAILURE
        path = error.ctx.command_path if error.ctx is not None else "pyswarm"
        text = _unknown_option_text(error) if isinstance(error, click.NoSuchOption) else error.format_message()
        return f"Error: {text}" if "\n" in text else f"Error: {text}\nSee `{path} --help`.", status
    if isinstance(error, click.ClickException):
        return f"Error: {error.format_message()}", error.exit_code
    if isinstance(error, SwarmError):
        return error_text(error), EXIT_FAILURE
    if isinstance(error, PermissionError) and _is_closed_node_file(str(error.filename)):
        from pyswarm.common.sudo import sudo_remedy

        return f"Error: {error.filename}: {error.strerror}\n{sudo_remedy()}", EXIT_FAILURE
    if isinstance(error, OSError):
        prefix = f"{error.filename}: " if error.filename else ""
        return f"Error: {prefix}{error.strerror or error}", EXIT_FAILURE
    if isinstance(error, UnicodeEncodeError):
        text = error.object[error.start : error.end]
        return f"Error: {text!r} is not valid Unicode\nUse UTF-8 for names and values.", EXIT_FAILURE
    raise error


def error_text(error: SwarmError) -> str:
    """Return `Error: <cause>` and the remedy. The cause may quote a registry, a container or a node."""
    # Editors read the `FILE:LINE:` at the start of each line of a stack file's errors.
    cause = escape_text(error.message) if isinstance(error, InvalidStackFile) else escape_message(error.message)
    return f"Error: {cause}\n{escape_text(error.remedy)}" if error.remedy else f"Error: {cause}"


def _unknown_option_text(error: click.NoSuchOption) -> str:
    """Replace Click's suggestions, which may be destructive or hidden options."""
    from pyswarm.cli.suggestions import suggest

    if error.possibilities is None or error.ctx is None:  # a short option, or one that is refused with its own remedy
        return error.message

    options = (each for each in error.ctx.command.get_params(error.ctx) if isinstance(each, click.Option))
    names = (name for option in options if not option.hidden for name in (*option.opts, *option.secondary_opts))
    name = suggest(error.option_name, (name for name in names if name.startswith("--")))
    return f"{error.message} Did you mean '{name}'?" if name else error.message


def _is_closed_node_file(path: str) -> bool:
    """Whether a path that could not be opened is one of a node's, and running as root would help."""
    is_node_file = any(f"/{parent}/pyswarm/" in f"{path}/" for parent in ("etc", "run", "var/lib", "var/log"))
    return sys.platform == "linux" and is_node_file and os.geteuid() != 0


def _is_flag_error(error: click.UsageError) -> bool:
    """Whether the error is about an unknown flag or a bad flag value, as opposed to a positional argument."""
    if isinstance(error, click.BadParameter):
        return not isinstance(error, click.MissingParameter) and not isinstance(error.param, click.Argument)
    return isinstance(error, click.NoSuchOption | click.BadOptionUsage)
