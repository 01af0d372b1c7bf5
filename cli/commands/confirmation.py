"""Ask the user before a command deletes or replaces data. All commands' yes-or-no questions go through `ask`.

Call these functions outside the event loop, so that Ctrl-C can interrupt them. The rules are in
docs/reference/command-conventions.md.
"""

import os
import sys
from enum import Enum, auto

import click

from pyswarm.cli.failure import EXIT_INTERRUPTED
from pyswarm.common.printable import escape_text
from pyswarm.common.procfs import ProcessStat, read_stat
from pyswarm.proto.errors import FailedPrecondition, Problem

_ANSWERS = {"y": True, "yes": True, "n": False, "no": False, "": False}
_PARENT, _SESSION, _FOREGROUND_GROUP = 4, 6, 8
"""Fields of proc_pid_stat(5)."""

yes_option = click.option("-y", "--yes", is_flag=True, help="Do not prompt for confirmation")
force_or_yes_option = click.option(
    "-f", "--force", "-y", "--yes", "yes", is_flag=True, help="Do not prompt for confirmation"
)
"""For commands whose counterpart in Docker takes `--force` as the answer."""


class InScript(Enum):
    """What a question does in a script. New commands refuse; the others keep Docker's or a release's behaviour."""

    REFUSE = auto()
    READ_ANSWER = auto()
    PROCEED = auto()


class NoAnswer(click.ClickException):
    """Standard input ended before the answer."""

    exit_code = EXIT_INTERRUPTED
    problem = Problem("no answer on standard input, so nothing was changed", "In a script, add --yes.")

    def __init__(self) -> None:
        super().__init__(str(self.problem))


def confirm(notice: str, *, yes: bool, in_script: InScript = InScript.REFUSE) -> None:
    """Print what is about to happen, and return if the user agrees. Raises click.Abort otherwise, or as `ask` does."""
    # Docker's prune commands print nothing when they are forced.
    if not (yes and in_script is InScript.READ_ANSWER):
        click.echo(escape_text(notice), err=True)

    if not (yes or ask("Continue?", in_script=in_script)):
        raise click.Abort


def ask(question: str, *, in_script: InScript = InScript.REFUSE, refusal: FailedPrecondition | None = None) -> bool:
    """Ask a yes-or-no question, whose default is no. Raises NoAnswer, or `refusal` where a script is refused."""
    if in_script is InScript.PROCEED and not is_typed_at_shell():
        return True
    if in_script is InScript.REFUSE and not has_terminal():
        raise refusal or FailedPrecondition(
            "cannot ask for confirmation: standard input or standard error is not a terminal",
            remedy="Nothing was changed. Pass --yes to go ahead.",
        )

    while True:
        answer = read_answer(f"{question} [y/N]").lower()
        if answer in _ANSWERS or not has_terminal():
            return _ANSWERS.get(answer, False)


def read_answer(question: str) -> str:
    """Print the question, and return the next line of standard input. Raises NoAnswer."""
    click.echo(f"{question} ", err=True, nl=False)
    line = sys.stdin.readline()
    if not (line and sys.stdin.isatty()):  # no terminal has echoed a newline
        click.echo(err=True)
    if not line:
        raise NoAnswer
    return line.strip()


def has_terminal() -> bool:
    """Whether the user can both see a question and answer it."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def is_typed_at_shell() -> bool:
    """Whether the user typed this command at a shell prompt, as opposed to a script that runs on a terminal.

    Only an interactive shell makes a command the leader of a foreground process group in the shell's own session.
    """
    if sys.platform == "win32" or not has_terminal():
        return False
    if (sudo := _outermost_sudo()) is not None:
        pid, process = sudo
        return process.field(_FOREGROUND_GROUP) == pid != process.field(_SESSION)
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpid() != os.getsid(0)
    except OSError:  # it is not this process's controlling terminal
        return False


def _outermost_sudo() -> tuple[int, ProcessStat] | None:
    """Return the sudo that started this command. It may give the command a terminal and a session of its own."""
    sudo, pid = None, os.getppid()
    while (process := read_stat(pid)) is not None and process.name == "sudo":
        sudo, pid = (pid, process), process.field(_PARENT)
    return sudo
