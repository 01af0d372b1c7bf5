"""Normalize, serialize and compare the output of commands (pure).

A recording has each command after "$ ", and below it each distinct answer after "@ " and the clients that got it. In an
answer "| " begins a line of stdout, "! " one of stderr, and "= " an exit status other than 0.
"""

import difflib
import re
from collections.abc import Iterable, Mapping, Sequence

from differences import DIFFERENCES, Difference

Answer = tuple[str, ...]
Recording = dict[str, list[Answer]]
"""By client, the answer to each command."""

_PASSING = [
    (re.compile(pattern), word)
    for pattern, word in (
        (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z| ?[+-]\d\d:?\d\d)?( UTC| utc)?", "TIME"),
        (r"SWMTKN-[\w-]+|SWMKEY-[\w+/-]+", "TOKEN"),
        (r"\b([0-9a-f]{64}|[0-9a-f]{12}|[0-9a-z]{25})\b", "ID"),
        (r"(?<=^\| )[0-9a-z]{12}\b|(?<=\.)[0-9a-z]{12}(?=@)", "ID"),
        (r"(/tmp/[^ :=]*/hosts/[^ :=]*/(docker|runtime|pyswarm)|/var/run/docker)/", "STATE/"),
        (r"Pid=\d+", "Pid=PID"),
        (r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b", "MAC"),
        # Scenarios choose their own subnets in 192.168.77.0/24, and the lab's hosts are in 10.77.0.0/16.
        (r"\b(172\.\d+|10\.(?!77\.)\d+)\.\d+\.\d+(/\d+)?\b", "ADDRESS"),
        (r"(?i)(Less than a|About an?|\d+) (second|minute|hour|day|week|month|year)s?\b", "A WHILE"),
        (r"^! time=.*(Can't add file|Can't close tar).*", ""),  # the client's, if the refusal is sooner than its tar
        # After a failed start, client 20.10 cancels its own wait, and logs that unless the wait has just ended.
        (r"^! time=.*error waiting for container: context canceled.*", ""),
        (r"\x1b\[[\d;]*[A-Za-z]", ""),
        (r"\r", "<CR>"),
        (r"[ \t]+", " "),
    )
]


def answer_of(stdout: str, stderr: str, status: int) -> Answer:
    lines = [f"{mark} {line}" for mark, text in (("|", stdout), ("!", stderr)) for line in _lines(text)]
    return (*filter(None, map(normalize, lines)), *([f"= {status}"] if status else []))


def _lines(text: str) -> list[str]:
    return text.removesuffix("\n").split("\n") if text else []


def normalize(line: str) -> str:
    for pattern, word in _PASSING:
        line = pattern.sub(word, line)
    return line.rstrip()


def to_text(commands: Sequence[str], recording: Recording) -> str:
    lines = []
    for number, command in enumerate(commands):
        lines.append(f"$ {command}")
        clients: dict[Answer, list[str]] = {}
        for client, answers in recording.items():
            clients.setdefault(answers[number], []).append(client)
        for answer, names in clients.items():
            lines += [f"@ {' '.join(names)}", *answer]
    return "\n".join(lines) + "\n"


def from_text(text: str) -> tuple[list[str], Recording]:
    commands: list[str] = []
    recording: Recording = {}
    clients: list[str] = []
    for line in _lines(text):
        if line.startswith("$ "):
            commands.append(line[2:])
        elif line.startswith("@ "):
            clients = line.split()[1:]
            for client in clients:
                recording.setdefault(client, []).append(())
        else:
            for client in clients:
                recording[client][-1] += (line,)
    return commands, recording


def unexplained(
    command: str, dockers: Answer, ours: Answer, differences: Iterable[Difference] = DIFFERENCES
) -> list[str]:
    """Return the lines in which our answer differs for no listed reason: "-" dockerd's, "+" ours."""
    for difference in differences:
        if re.search(difference.command, command):
            dockers, ours = (_without(difference.text, answer) for answer in (dockers, ours))
    ours = tuple(_without_remedy(line, dockers) for line in ours)
    return [line for line in difflib.ndiff(dockers, ours) if line[0] in "+-"]


def _without(pattern: str, answer: Answer) -> Answer:
    return tuple(rest for line in answer if (rest := re.sub(pattern, "", line)))


def _without_remedy(line: str, dockers: Answer) -> str:
    """Our errors are Docker's words, and may go on with details and with what to do."""
    if line in dockers or not re.search("(?i)error|message=", line):
        return line
    return next((each for each in dockers if re.match(re.escape(each.rstrip(".")) + r"(\.? [A-Z`]|: )", line)), line)


def report(commands: Sequence[str], problems: Mapping[int, Sequence[str]]) -> str:
    return "".join(f"  $ {commands[n]}\n" + "".join(f"    {line}\n" for line in lines) for n, lines in problems.items())
