"""Split one instruction into its keyword, flags and values. `words` handles quotes and variables."""

import re

import msgspec

from pyswarm.common.dockerfile.location import SourceLocation

_BLANKS = re.compile(r"[\t\v\f\r ]+")
_QUOTES = "'\""


def cut_keyword(text: str) -> tuple[str, str]:
    """Return the first word and what follows it."""
    first, *rest = _BLANKS.split(text.strip(), maxsplit=1)
    return first, "".join(rest)


def cut_flags(text: str, escape: str) -> tuple[tuple[str, ...], str]:
    """Return the flags that a text begins with, without their quotes, and what follows them."""
    flags, at = [], 0
    while text.startswith("--", at):
        flag: list[str] = []
        quote = ""
        while at < len(text) and (quote or not text[at].isspace()):
            letter = text[at]
            if letter == escape:
                at += 1
                flag.append(text[at : at + 1])
            elif letter == quote or (not quote and letter in _QUOTES):
                quote = "" if quote else letter
            else:
                flag.append(letter)
            at += 1
        while at < len(text) and text[at].isspace():
            at += 1
        if "".join(flag) == "--":
            break
        flags.append("".join(flag))
    return tuple(flags), text[at:].strip()


def raw_words(text: str, escape: str) -> list[str]:
    """Split the text at blanks that are neither quoted nor escaped. Quotes and escapes are preserved."""
    words, quote, start, at = [], "", 0, 0
    while at < len(text):
        letter = text[at]
        if letter == escape and quote != "'":
            if at + 1 == len(text):
                text = text[:at]
                break
            at += 1
        elif letter == quote or (not quote and letter in _QUOTES):
            quote = "" if quote else letter
        elif not quote and letter.isspace():
            words.append(text[start:at])
            start = at + 1
        at += 1
    return [word for word in (*words, text[start:]) if word]


def values_of(keyword: str, rest: str, escape: str, place: SourceLocation) -> tuple[tuple[str, ...], bool]:
    """Return an instruction's values, and whether they were JSON. For ENV and LABEL, names and values alternate.

    Raises InvalidDockerfile.
    """
    if not rest:
        return (), False
    match keyword:
        case "ENV" | "LABEL":
            return _pairs(keyword, rest, escape, place), False
        case "ARG":
            return tuple(raw_words(rest, escape)), False
        case "FROM" | "EXPOSE":
            return tuple(_BLANKS.split(rest)), False
        case "ADD" | "COPY" | "VOLUME":
            array = _json(rest, place)
            return (tuple(_BLANKS.split(rest)), False) if array is None else (array, True)
        case "RUN" | "CMD" | "ENTRYPOINT" | "SHELL":
            array = _json(rest, place)
            return ((rest,), False) if array is None else (array, True)
        case "HEALTHCHECK":
            kind, command = cut_keyword(rest)
            values, is_json = values_of("CMD", command, escape, place)
            return (kind, *values), is_json
    return (rest,), False


def _json(text: str, place: SourceLocation) -> tuple[str, ...] | None:
    if not text.startswith("["):
        return None
    try:
        array = msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError, UnicodeError):
        return None
    if not all(isinstance(item, str) and "\0" not in item for item in array):
        raise place.error("a JSON array must contain only strings", 'Put each word in quotes: ["sleep", "1"].', "[")
    return tuple(array)


def _pairs(keyword: str, rest: str, escape: str, place: SourceLocation) -> tuple[str, ...]:
    words = raw_words(rest, escape)
    if not words:
        return ()
    if "=" not in words[0]:
        name, value = cut_keyword(rest)
        if not value:
            raise place.error(f"{keyword} must have two arguments", f"Write {keyword} name=value.", name)
        return name, value
    pairs: list[str] = []
    for word in words:
        name, equals, value = word.partition("=")
        if not equals:
            raise place.error(f"can't find = in {word!r}", 'Write name=value, or name="several words".', word)
        pairs += (name, value)
    return tuple(pairs)
