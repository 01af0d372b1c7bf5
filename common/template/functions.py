"""The functions of Go's templates, and those that Docker adds (pure)."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

_VERB = re.compile(r"%([-+ 0#]*\d*(?:\.\d+)?)([a-zA-Z%])")
_DIGITS = re.compile(r"\d+")
_WIDTH_DIGITS_MAX = 4
_JOINED_CHARACTERS_MAX = 16 * 1024**2
_MISSING = object()
_AS_TEXT = {"s", "v", "t"}


def text_of(value: Any) -> str:
    """Return a value as a template prints it."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Mapping | list | tuple):
        return _json(value)
    return "<no value>" if value is None else str(value)


def label_of(labels: str, name: str) -> str:
    """Return one of the labels that a list shows as `a=b,c=d`: Docker's `{{.Label "a"}}`."""
    return dict(text.partition("=")[::2] for text in labels.split(",")).get(name, "")


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)


def _index(value: Any, *keys: Any) -> Any:
    """Return `value[a][b]`, or "" if a mapping lacks the key."""
    for key in keys:
        value = value.get(key, "") if isinstance(value, Mapping) else value[key] if value else ""
    return value


def _printf(template: str, *values: Any) -> str:
    """Implement Go's `printf`: `%v` formats any value, and `%q` quotes it."""
    remaining = iter(values)

    def substitute(verb: re.Match[str]) -> str:
        flags, letter = verb.groups()
        if letter == "%":
            return "%"
        if any(len(number) > _WIDTH_DIGITS_MAX for number in _DIGITS.findall(flags)):
            raise ValueError("the width is too large")
        value = next(remaining, _MISSING)
        if value is _MISSING:
            raise ValueError("fewer values than verbs")
        if letter in _AS_TEXT:
            return _padded(text_of(value), flags)
        return f"%{flags}s" % _json(text_of(value)) if letter == "q" else f"%{flags}{letter}" % value

    return _VERB.sub(substitute, template)


def _padded(text: str, flags: str) -> str:
    """Go pads text with zeros too, as in `printf "%02s" .Task.Slot`; Python zero-pads only numbers."""
    padded = f"%{flags}s" % text
    if "-" in flags or not flags.lstrip("+ #").startswith("0"):
        return padded
    _, dot, precision = flags.partition(".")
    return (text[: int(precision)] if dot else text).rjust(len(padded), "0")


def _print(*values: Any) -> str:
    """Concatenate the values, with a space between neighbours if neither is a string."""
    return "".join(
        " " * (not isinstance(previous, str) and not isinstance(value, str)) + text_of(value)
        for previous, value in zip(("", *values), values, strict=False)
    )


def _and(*values: Any) -> Any:
    return next((value for value in values if not value), values[-1])


def _or(*values: Any) -> Any:
    return next((value for value in values if value), values[-1])


def _join(values: Sequence[Any], separator: str) -> str:
    if len(values) * len(separator) > _JOINED_CHARACTERS_MAX:
        raise ValueError("the result is too long")
    return separator.join(map(text_of, values))


def _pad(text: str, before: int, after: int) -> str:
    if max(before, after) >= 10**_WIDTH_DIGITS_MAX:
        raise ValueError("the width is too large")
    return " " * before + text + " " * after if text else text


def _slice(value: str | Sequence[Any], *bounds: int) -> str | Sequence[Any]:
    return value[slice(*bounds[:2])] if len(bounds) > 1 else value[bounds[0] if bounds else 0 :]


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "json": _json,
    "upper": lambda value: text_of(value).upper(),
    "lower": lambda value: text_of(value).lower(),
    "title": lambda value: text_of(value).title(),
    "join": _join,
    "split": lambda value, at: value.split(at),
    "truncate": lambda value, count: value[:count],
    "pad": _pad,
    "print": _print,
    "println": lambda *values: " ".join(map(text_of, values)) + "\n",
    "printf": _printf,
    "len": len,
    "index": _index,
    "slice": _slice,
    "and": _and,
    "or": _or,
    "not": lambda value: not value,
    "eq": lambda value, *others: value in others,
    "ne": lambda value, other: value != other,
    "lt": lambda value, other: value < other,
    "le": lambda value, other: value <= other,
    "gt": lambda value, other: value > other,
    "ge": lambda value, other: value >= other,
}
CALLER_FUNCTIONS = frozenset({"env", "secret", "config"})
"""Functions that the caller supplies, because their results are not part of the rendered value."""
LENIENT_FUNCTIONS = frozenset({"and", "or", "not", "eq", "ne"})
"""Functions whose arguments may name a field that is omitted because it is empty."""
