"""Read the remedies in a command's output as a user would, in the order in which they are printed (pure)."""

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from itertools import filterfalse

NODE = "NODE"
"""The one placeholder that the user fills in, with another worker."""


class Chore(Enum):
    """What a user does to a machine. The value is how messages ask for it."""

    SWITCH_ON = r"[Bb]ring node (\w+) back"
    MOUNT_DISK = r"If a disk of node (\w+) is only unmounted"
    JOIN_AGAIN = r"If the disk of node (\w+) still exists, join that machine again"
    JOIN_WITH_LOCAL_VOLUMES = r"If node (\w+) joins again"


@dataclass(frozen=True)
class Remedy:
    """A chore or a command, on `host` if the message names one.

    `needs_disk_of` is set if the message offers it only for a machine that still has its data.
    """

    chore: Chore | None = None
    arguments: tuple[str, ...] = ()
    host: str = ""
    needs_disk_of: str = ""


_HISTORY_ROW = re.compile(r"\d+   ")
_SAME_MACHINE = re.compile(r"[Ii]f node (\w+) is the same machine")
_COMMAND = re.compile(r"`pyswarm ([^`]+)`(?: on (?:node )?([mw]\d)\b)?|(?::|^\s*-?) pyswarm ([^(;]+)")
_PLACEHOLDER = re.compile(r"(?<!--to )\b[A-Z]{2,}\b|…|\.\.\.")
_READS_ONLY = {"why", "doctor", "info", "ls", "ps", "logs", "inspect", "history", "browse", "events", "--help"}


def remedies_in(output: str) -> Iterator[Remedy]:
    """Leave out commands that only show something, and those with other placeholders than `--to NODE`."""
    for line in filterfalse(_HISTORY_ROW.match, output.splitlines()):
        for sentence in re.split(r"(?<=\.) (?=Otherwise|Or\b|If\b|To\b|Bring\b)", line):
            condition = _SAME_MACHINE.search(sentence)
            needs_disk_of = condition[1] if condition else ""
            for chore in Chore:
                if asked := re.search(chore.value, sentence):
                    yield Remedy(chore, host=asked[1], needs_disk_of=asked[1])
            for command in _COMMAND.finditer(sentence):
                words = command[1] or command[3].rstrip(". ")
                arguments = tuple(shlex.split(words))
                if not _PLACEHOLDER.search(words) and _READS_ONLY.isdisjoint(arguments[:3]):
                    yield Remedy(arguments=arguments, host=command[2] or "", needs_disk_of=needs_disk_of)
