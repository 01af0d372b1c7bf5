"""Split a Dockerfile into instructions, handling directives, comments, line continuations and heredocs."""

import re
from collections.abc import Mapping, Sequence

from msgspec import Struct, structs

from pyswarm.common.dockerfile.location import InvalidDockerfile, SourceLocation
from pyswarm.common.dockerfile.values import cut_flags, cut_keyword, raw_words, values_of
from pyswarm.common.dockerfile.words import unquoted

BYTES_MAX = 4 * 1024 * 1024
LINES_MAX = 200_000
INSTRUCTIONS_MAX = 10_000
INSTRUCTION_CHARACTERS_MAX = 1024 * 1024
WORDS_MAX = 100_000
"""The limit on flags and values in the whole file. Each takes far more memory than its characters do."""

_DIRECTIVE = re.compile(r"#\s*+([a-zA-Z][a-zA-Z0-9]*+)\s*+=(.+)")
_DIRECTIVES = ("syntax", "escape", "check")
_HEREDOC = re.compile(r"\d*+<<(-?)\s*+([^<]+)")
_HEREDOC_MARK = re.compile(r"\d*+<<-?")
_HEREDOC_KEYWORDS = ("ADD", "COPY", "RUN")
_SIZE_REMEDY = "Move scripts and data into files of the context, and COPY them."


class Heredoc(Struct, frozen=True):
    """`written` is the original text, including the tabs that `<<-` strips from `text`."""

    name: str
    written: str
    strips_tabs: bool
    is_expanded: bool

    @property
    def text(self) -> str:
        if not self.strips_tabs:
            return self.written
        return "\n".join(line.lstrip("\t") for line in self.written.split("\n"))


class Instruction(Struct, frozen=True):
    """One parsed instruction. `keyword` is in upper case; `written` is its text on one line, without heredocs.

    `values` still have their quotes and variables, unless they were JSON. `trigger` is the instruction after ONBUILD.
    """

    keyword: str
    flags: tuple[str, ...]
    values: tuple[str, ...]
    is_json: bool
    written: str
    place: SourceLocation
    heredocs: tuple[Heredoc, ...] = ()
    trigger: "Instruction | None" = None


class Lines(Struct, frozen=True):
    instructions: tuple[Instruction, ...]
    directives: Mapping[str, tuple[str, SourceLocation]]
    escape: str
    warnings: tuple[str, ...]


def read_lines(text: str, file: str = "Dockerfile") -> Lines:
    """Return the instructions of a text, including unknown ones. Raises InvalidDockerfile."""
    if len(text) > BYTES_MAX:
        raise InvalidDockerfile(
            f"{file} is longer than {BYTES_MAX >> 20} MiB", remedy="Check that the file is a Dockerfile."
        )
    if text.count("\n") > LINES_MAX:
        raise InvalidDockerfile(f"{file} has more than {LINES_MAX:,} lines", remedy=_SIZE_REMEDY)
    rows = text.removeprefix("\ufeff").split("\n")
    if not rows[-1]:
        rows.pop()
    directives = _directives(rows, file)
    escape = directives["escape"][0] if "escape" in directives else "\\"
    instructions: list[Instruction] = []
    warnings, index, word_count = [], 0, 0
    while index < len(rows):
        start = index
        written, index, has_gap = _join_continuations(rows, index, escape)
        if not written.strip():
            continue
        place = SourceLocation(file, start + 1, tuple(row.rstrip("\r") for row in rows[start:index]))
        if "\0" in written:
            raise place.error("the instruction contains a NUL character", "Save the file as UTF-8.", "\0")
        if has_gap:
            warnings.append(f"{file}:{start + 1}: an empty line continues the instruction")
        if len(written) > INSTRUCTION_CHARACTERS_MAX:
            raise place.error(f"the instruction is longer than {INSTRUCTION_CHARACTERS_MAX:,} characters", _SIZE_REMEDY)
        if len(instructions) == INSTRUCTIONS_MAX:
            raise place.error(f"the file has more than {INSTRUCTIONS_MAX:,} instructions", _SIZE_REMEDY)
        instruction = _instruction(written, place, escape)
        word_count += len((instruction.trigger or instruction).values) + len((instruction.trigger or instruction).flags)
        if word_count > WORDS_MAX:
            raise place.error(f"the instructions up to here have more than {WORDS_MAX:,} arguments", _SIZE_REMEDY)
        heredocs, index = _heredocs(instruction, rows, index, escape)
        if instruction.keyword == "RUN" and any("\r\n" in heredoc.written for heredoc in heredocs):
            warnings.append(
                f"{file}:{start + 1}: the heredoc's lines end with CR LF, and the shell treats CR as ordinary text"
            )
        if "\N{REPLACEMENT CHARACTER}" in written:
            warnings.append(f"{file}:{start + 1}: a character is not UTF-8, and is replaced")
        instructions.append(structs.replace(instruction, heredocs=heredocs) if heredocs else instruction)
    return Lines(tuple(instructions), directives, escape, tuple(warnings))


def _directives(rows: Sequence[str], file: str) -> dict[str, tuple[str, SourceLocation]]:
    directives: dict[str, tuple[str, SourceLocation]] = {}
    for number, row in enumerate(rows, start=1):
        match = _DIRECTIVE.fullmatch(row.strip())
        if match is None or match[1].lower() not in _DIRECTIVES:
            break
        name, value, place = match[1].lower(), match[2].strip(), SourceLocation(file, number, (row.rstrip("\r"),))
        if name in directives:
            raise place.error(f"only one {name} parser directive can be used", "Remove one of them.", match[1])
        if name == "escape" and value not in ("\\", "`"):
            raise place.error(f"invalid escape token {value!r}", "Use \\ or `.", value)
        directives[name] = value, place
    return directives


def _join_continuations(rows: Sequence[str], index: int, escape: str) -> tuple[str, int, bool]:
    """Return the instruction at row `index`, the index of the next row, and whether it spans an empty line."""
    first = rows[index].rstrip("\r").lstrip()
    part, continues = _strip_continuation("" if first.startswith("#") else first, escape)
    parts, has_gap = [part], False
    index += 1
    while continues and index < len(rows):
        row = rows[index].rstrip("\r")
        index += 1
        if not row.strip():
            has_gap = True
        elif not row.lstrip().startswith("#"):
            part, continues = _strip_continuation(row, escape)
            parts.append(part)
    return "".join(parts), index, has_gap


def _strip_continuation(row: str, escape: str) -> tuple[str, bool]:
    bare = row.rstrip(" \t")
    return (bare[:-1], True) if bare.endswith(escape) and not bare.endswith(escape * 2) else (row, False)


def _instruction(written: str, place: SourceLocation, escape: str, *, is_trigger: bool = False) -> Instruction:
    keyword, rest = cut_keyword(written)
    keyword = keyword.upper()
    flags, rest = cut_flags(rest, escape)
    if keyword == "ONBUILD":
        trigger = _instruction(rest, place, escape, is_trigger=True) if rest and not is_trigger else None
        return Instruction(keyword, flags, (), False, written, place, trigger=trigger)
    values, is_json = values_of(keyword, rest, escape, place)
    return Instruction(keyword, flags, values, is_json, written, place)


def heredoc_name(word: str) -> str:
    """Return the name of the heredoc that a word opens, or "" if it opens none."""
    match = _HEREDOC.fullmatch(word)
    return unquoted(match[2]) if match else ""


def _heredocs(
    instruction: Instruction, rows: Sequence[str], index: int, escape: str
) -> tuple[tuple[Heredoc, ...], int]:
    """Return the instruction's heredocs, and the index of the first row after them."""
    effective = instruction.trigger or instruction
    if effective.keyword not in _HEREDOC_KEYWORDS or effective.is_json or "<<" not in instruction.written:
        return (), index
    heredocs = []
    words = iter(raw_words(instruction.written, escape))
    for word in words:
        opening = f"{word} {next(words, '')}" if _HEREDOC_MARK.fullmatch(word) else word
        match, name = _HEREDOC.fullmatch(opening), heredoc_name(opening)
        if match is None or not name:
            continue
        start, strips_tabs = index, bool(match[1])
        while index < len(rows) and (rows[index].lstrip("\t") if strips_tabs else rows[index]).rstrip("\r") != name:
            index += 1
        if index == len(rows):
            raise instruction.place.error(
                "unterminated heredoc", f"End it with a line that contains only {name}.", word
            )
        written = "".join(f"{row}\n" for row in rows[start:index])
        heredocs.append(Heredoc(name, written, strips_tabs, is_expanded=not {"'", '"'} & set(match[2])))
        index += 1
    return tuple(heredocs), index
