"""Reword remedies for Python callers: the commands' code and the managers name flags, where a method has arguments."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from pyswarm.proto.errors import SwarmError

UP_FLAGS: Final = {
    "--wait-timeout SECONDS": "timeout=SECONDS",
    "--wait-timeout": "timeout",
    "--remove-orphans": "remove_orphans=True",
    "--dry-run": "plan()",
    "--name OTHER": 'name="OTHER"',
    "--name": "name",
    "--profile {}": 'profiles=["{}"]',
    "--profile": "profiles",
    "--env-file {}": 'env_files=["{}"]',
    "--take-over": "pyswarm up --take-over",
    "--pull never": "pyswarm up --pull never",
}
"""`{}` stands for any value. A flag for which the method has no argument is given its command."""

DEPLOY_FLAGS: Final = {
    "--env-file {}": 'env_files=["{}"]',
    **{flag: f"pyswarm stack deploy {flag}" for flag in ("--secrets", "--recursive", "--skip", "--network")},
}
PROMOTE_FLAGS: Final = {"--yes": "overwrite_hand_changes=True", "--release": "release"}
REMOVE_NODE_FLAGS: Final = {"--force": "force=True"}

_COMMAND_OR_FLAG: Final = re.compile(
    r"`(?:sudo )?(?:pyswarm|docker) [^`]*`|(?P<flag>--[\w-]+)(?: (?P<word>(?!-)[\w./-]*\w))?"
)
"""A whole command is still right for a shell, so the flags inside it are not matched. `word` may be a flag's value."""


@contextmanager
def naming_arguments(flags: Mapping[str, str]) -> Iterator[None]:
    """Replace these flags in the remedy of an error that leaves the block."""
    try:
        yield
    except SwarmError as error:
        error.remedy = _COMMAND_OR_FLAG.sub(lambda match: _reworded(match, flags), error.remedy)
        raise


def _reworded(match: re.Match[str], flags: Mapping[str, str]) -> str:
    text, flag, word = match.group(0, "flag", "word")
    if text in flags:
        return flags[text]
    if word and (with_any_value := flags.get(f"{flag} {{}}")):
        return with_any_value.format(word)
    if flag in flags:
        return f"{flags[flag]} {word}"
    return text
