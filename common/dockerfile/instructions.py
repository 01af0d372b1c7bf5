"""Validate a Dockerfile's instructions, as far as possible without variables, and group them into stages."""

import re
from collections.abc import Iterable, Mapping
from difflib import get_close_matches

from msgspec import Struct

from pyswarm.common.dockerfile.lines import INSTRUCTIONS_MAX, Instruction, heredoc_name, read_lines
from pyswarm.common.dockerfile.location import InvalidDockerfile

_COPY_FLAGS = ("chown", "chmod", "link", "exclude")
_FLAGS: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(("ARG", "CMD", "ENTRYPOINT", "ENV", "EXPOSE", "LABEL", "MAINTAINER", "ONBUILD"), ()),
    **dict.fromkeys(("SHELL", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR"), ()),
    "FROM": ("platform",),
    "RUN": ("mount", "network", "security", "device"),
    "COPY": (*_COPY_FLAGS, "from", "parents"),
    "ADD": (*_COPY_FLAGS, "checksum", "keep-git-dir", "unpack"),
    "HEALTHCHECK": ("interval", "timeout", "start-period", "start-interval", "retries"),
}
_BOOLEAN_FLAGS = ("link", "parents", "keep-git-dir", "unpack")
_REPEATABLE_FLAGS = ("mount", "device", "exclude")
_STAGE_NAME = re.compile(r"[a-z][a-z0-9_.-]*")
_SUPPORTED_FRONTENDS = ("docker/dockerfile", "docker/dockerfile-upstream")
FRONTEND_REMEDY = "Only docker/dockerfile (any version) is supported: remove the line, or build it with BuildKit."


class Stage(Struct, frozen=True):
    """`name` is in lower case, or "" for an unnamed stage. `start` is its FROM instruction."""

    name: str
    start: Instruction
    instructions: tuple[Instruction, ...]


class Dockerfile(Struct, frozen=True):
    """A parsed Dockerfile. `arguments` are the ARG instructions before the first FROM."""

    arguments: tuple[Instruction, ...]
    stages: tuple[Stage, ...]
    escape: str
    warnings: tuple[str, ...]


def parse_dockerfile(text: str, file: str = "Dockerfile") -> Dockerfile:
    """Raises InvalidDockerfile."""
    lines = read_lines(text, file)
    warnings = list(lines.warnings)
    if "syntax" in lines.directives:
        frontend, place = lines.directives["syntax"]
        if not is_supported_frontend(frontend):
            raise place.error(f"the frontend {frontend} is not supported", FRONTEND_REMEDY, frontend)
    if "check" in lines.directives:
        warnings.append(f"{file}: `# check` has no effect: build checks are not supported")
    arguments: list[Instruction] = []
    stages: list[tuple[str, Instruction, list[Instruction]]] = []
    names: set[str] = set()
    for instruction in lines.instructions:
        check(instruction)
        if instruction.keyword == "FROM":
            name = "".join(instruction.values[2:]).lower()
            if name and name in names:
                raise instruction.place.error(f"duplicate stage name {name}", "Rename one.", instruction.values[2])
            names.add(name)
            stages.append((name, instruction, []))
        elif stages:
            stages[-1][2].append(instruction)
        elif instruction.keyword == "ARG":
            arguments.append(instruction)
        else:
            raise instruction.place.error("no build stage in current context", "Only ARG may precede FROM.")
    if not stages:
        raise InvalidDockerfile(f"{file} has no FROM instruction", remedy="Begin it with FROM IMAGE, or FROM scratch.")
    parsed_stages = tuple(Stage(name, start, tuple(rest)) for name, start, rest in stages)
    return Dockerfile(tuple(arguments), parsed_stages, lines.escape, tuple(warnings))


def parse_instructions(texts: Iterable[str], what: str) -> list[Instruction]:
    """Parse instructions outside a Dockerfile, such as an image's triggers. Raises InvalidDockerfile."""
    instructions: list[Instruction] = []
    for text in texts:
        instructions += read_lines(text, what).instructions
        if len(instructions) > INSTRUCTIONS_MAX:
            raise InvalidDockerfile(
                f"{what} has more than {INSTRUCTIONS_MAX:,} instructions", remedy="Combine some of them."
            )
    for instruction in instructions:
        check(instruction)
    return instructions


def is_supported_frontend(reference: str) -> bool:
    """Whether an image is any version of Docker's own frontend, from any mirror."""
    path, _, last = reference.strip().partition(" ")[0].partition("@")[0].rpartition("/")
    return f"{path.rpartition('/')[2]}/{last.partition(':')[0]}" in _SUPPORTED_FRONTENDS


def flags_of(instruction: Instruction) -> dict[str, list[str]]:
    """Return the values of an instruction's flags by name; a switch has "true" or "false". Raises InvalidDockerfile."""
    valid_names, error = _FLAGS[instruction.keyword], instruction.place.error
    flags: dict[str, list[str]] = {}
    for flag in instruction.flags:
        name, equals, value = flag.removeprefix("--").partition("=")
        word = f"--{name}"
        if name not in valid_names:
            choices = ", ".join(f"--{choice}" for choice in valid_names) or "no flags"
            raise error(f"unknown flag: {word}", f"{instruction.keyword} accepts {choices}.", word)
        if name in flags and name not in _REPEATABLE_FLAGS:
            raise error(f"duplicate flag specified: {word}", "Give it once.", word)
        if name in _BOOLEAN_FLAGS:
            value = value.lower() if equals else "true"
            if value not in ("true", "false"):
                raise error(f"expecting boolean value for flag {word}", f"Write {word}, or {word}=false.", word)
        elif not equals:
            raise error(f"missing a value on flag: {word}", f"Write {word}=VALUE.", word)
        flags.setdefault(name, []).append(value)
    return flags


def check(instruction: Instruction) -> None:
    """Raise InvalidDockerfile for an instruction that is invalid whatever its variables expand to."""
    keyword, values, error = instruction.keyword, instruction.values, instruction.place.error
    if keyword not in _FLAGS:
        raise error(f"unknown instruction: {keyword}", _remedy_for_unknown(keyword))
    flags_of(instruction)
    if keyword == "ONBUILD":
        _check_trigger(instruction)
    elif keyword == "FROM":
        _check_from(instruction)
    elif keyword == "HEALTHCHECK":
        _check_health(instruction)
    elif keyword in ("ADD", "COPY"):
        if len(values) < 2:
            raise error(f"{keyword} requires at least two arguments", f"Write {keyword} SOURCE DESTINATION.")
        if instruction.heredocs and heredoc_name(values[-1]):
            raise error(f"{keyword} cannot accept a heredoc as a destination", "End it with a path.", values[-1])
    elif not values and keyword not in ("CMD", "ENTRYPOINT"):
        raise error(f"{keyword} requires at least one argument", "Give it one, or remove it.")
    elif keyword == "SHELL" and not instruction.is_json:
        raise error("SHELL requires the arguments to be in JSON form", 'Write SHELL ["/bin/bash", "-c"].', values[0])
    elif (keyword in ("ENV", "LABEL") and not all(values[::2])) or (
        keyword == "ARG" and any(value.startswith("=") for value in values)
    ):
        raise error(f"{keyword} names can not be blank", "Write name=value, without spaces around the =.", "=")


def _remedy_for_unknown(keyword: str) -> str:
    if "\N{NO-BREAK SPACE}" in keyword:
        return "This is a no-break space, not an ASCII space: replace it with a normal space."
    if keyword.startswith("```"):
        return "Remove the lines with ```: they belong to the page that the file was copied from."
    similar = get_close_matches(keyword[:20], _FLAGS, n=1)
    return f"Did you mean {similar[0]}?" if similar else "If it belongs to the line before, end that with a backslash."


def _check_trigger(instruction: Instruction) -> None:
    trigger, error = instruction.trigger, instruction.place.error
    if trigger is None:
        raise error("ONBUILD requires at least one argument", "Write an instruction after it.")
    if trigger.keyword in ("ONBUILD", "FROM", "MAINTAINER"):
        raise error(f"{trigger.keyword} isn't allowed as an ONBUILD trigger", "Remove it.", trigger.keyword)
    check(trigger)


def _check_from(instruction: Instruction) -> None:
    values, error = instruction.values, instruction.place.error
    if len(values) != 1 and (len(values) != 3 or values[1].upper() != "AS"):
        raise error("FROM requires either one or three arguments", "Write FROM IMAGE, or FROM IMAGE AS NAME.")
    if len(values) == 3 and not _STAGE_NAME.fullmatch(values[2].lower()):
        remedy = "Start with a letter, followed by letters, digits, `-`, `_` and `.`."
        raise error(f"invalid name for build stage: {values[2]!r}", remedy, values[2])


def _check_health(instruction: Instruction) -> None:
    kind, *command = instruction.values or ("",)
    if (kind.upper(), bool(command)) not in (("NONE", False), ("CMD", True)):
        raise instruction.place.error(
            "HEALTHCHECK takes CMD with a command, or NONE alone", "Write HEALTHCHECK CMD COMMAND.", kind
        )
