"""Expand placeholders such as `{{.Service.Name}}` in a container's environment, hostname and mounts (pure).

These are Swarm's placeholders (SwarmKit template/context.go) and three more, expanded on the node that runs the task. A
text with only plain names between double braces is expanded by substitution. Any other is a Go template, which
engine.py evaluates; it is imported on first use, because most clusters have no such text.

`.Task.Ordinal` is derived here from `.Task.Slot`, so callers need not supply it.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from pyswarm.common.template.actions import actions_in, split_at_quotes
from pyswarm.proto.errors import InvalidArgument, Problem

PLACEHOLDERS: Final = (
    ".Service.ID",
    ".Service.Name",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Address",
    ".Node.Platform.OS",
    ".Node.Platform.Architecture",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
    ".Task.Ordinal",
    ".Task.Address",
)

SLOT_PLACEHOLDERS: Final = frozenset({".Task.Slot", ".Task.Ordinal"})
"""These differ between the replicas of a service, and stay the same when a task is replaced."""

LITERAL_BRACES: Final = '{{"{{"}}'

RESULT_CHARACTERS_MAX: Final = 128 * 1024
"""The kernel's limit for one environment entry (MAX_ARG_STRLEN)."""

_REMEDY = f"Valid placeholders: {', '.join(PLACEHOLDERS)}. For literal braces, write {LITERAL_BRACES}."
_NAME = re.compile(r"\.[\w.]++")
_WORD = re.compile(r"[$\w.]++")
_SAMPLES: Final = dict.fromkeys(PLACEHOLDERS, "1" * 25)
_ADDRESSES: Final = frozenset({".Node.Address", ".Task.Address"})
_KNOWN_TO_MANAGERS: Final = frozenset(PLACEHOLDERS) - _ADDRESSES - {".Task.Ordinal"}


def placeholder_problems(what: str, text: str, *, needs_full_names: bool = False) -> Iterator[Problem]:
    """Yield what is wrong with the placeholders in `text`, as far as that does not depend on the task.

    `needs_full_names` is for mounts: managers must see which fields a volume's name depends on, to track its data.
    """
    if needs_full_names and "Address" in text and (addresses := fields_used(text) & _ADDRESSES):
        yield Problem(
            f"{what}: {min(addresses)} cannot be used in a mount, because addresses change and are reused",
            "Use .Task.Slot, .Task.ID or .Node.Hostname.",
        )
    if not is_template(text):
        yield from (
            _unknown_placeholder(what, name) for name in _inside_braces(text) if name.strip() not in PLACEHOLDERS
        )
        return
    # Conditions treat an unknown field as empty, so evaluation alone would not find a typo.
    for field in sorted(fields_used(text).difference(PLACEHOLDERS)):
        if field != "." and not any(f"{field}." in f"{name}." for name in PLACEHOLDERS):
            yield _unknown_placeholder(what, field)
            return
        if needs_full_names:
            yield Problem(f"{what}: {field} is only part of a placeholder, and a mount needs its full name", _REMEDY)
            return
    try:
        render_placeholders(text, _SAMPLES)
    except InvalidArgument as error:
        yield Problem(f"{what}: {error.message}", _REMEDY)


def is_template(text: str) -> bool:
    """Whether `text` needs the template engine."""
    return "{{" in text and not all(_NAME.fullmatch(name.strip()) for name in _inside_braces(text))


def escape_placeholders(text: str) -> str:
    """Return a text that expands to `text` itself."""
    return text.replace("{{", LITERAL_BRACES)


def has_placeholder(text: str) -> bool:
    return any(True for _ in _inside_braces(text))


def placeholder_names(text: str) -> list[str]:
    """Return the texts between double braces."""
    return [name.strip() for name in _inside_braces(text)]


def fields_used(text: str) -> set[str]:
    """Return the fields that the actions in `text` refer to, such as `.Task.Slot`; `.` stands for a whole value."""
    inners = (action.inner for action in actions_in(text) if not action.inner.startswith("/*"))
    words = (word for inner in inners for code, _ in split_at_quotes(inner) for word in _WORD.findall(code))
    return set(filter(None, map(_field_of, words)))


def render_placeholders(text: str, values: Mapping[str, str]) -> str:
    """Return `text` for one task; `values` covers all `PLACEHOLDERS`. Raises InvalidArgument."""
    if not is_template(text):
        return substitute_placeholders(text, values)
    from pyswarm.common.template.engine import render

    result = render(text, nested_fields(values))
    if len(result) > RESULT_CHARACTERS_MAX:
        raise InvalidArgument(
            f"template: its result has more than {RESULT_CHARACTERS_MAX} characters",
            remedy="Move long values into a config.",
        )
    return result


def expand_placeholders(text: str, values: Mapping[str, str]) -> str:
    """Expand as much of `text` as `values` allows, for callers that know only some of a task's fields. Never raises.

    A template that needs other fields, or fails, stays a template with the known fields as constants. So results for
    different values differ, and a later call can finish the expansion.
    """
    if not is_template(text):
        return substitute_placeholders(text, values)
    bound = _with_constants(text, values)
    lacks_address = "Address" in bound and not values.keys() >= _ADDRESSES
    if not fields_used(bound) or (values.keys() >= _KNOWN_TO_MANAGERS and not lacks_address):
        with suppress(InvalidArgument):  # the node reports the error when it starts the task
            return render_placeholders(text, values)
    return bound


def substitute_placeholders(text: str, values: Mapping[str, str]) -> str:
    """Replace each pair of double braces whose content is a key of `values`, and leave the others."""
    if "Ordinal" in text:
        values = _with_ordinal(values)
    parts: list[str] = []
    position = 0
    for start, end in _braces(text):
        parts += text[position:start], values.get(text[start + 2 : end - 2].strip(), text[start:end])
        position = end
    return "".join((*parts, text[position:]))


def nested_fields(values: Mapping[str, str]) -> dict[str, Any]:
    """Convert dotted names such as `.Node.Platform.OS` to nested mappings."""
    fields: dict[str, Any] = {}
    for path, value in _with_ordinal(values).items():
        *parents, name = path.removeprefix(".").split(".")
        parent = fields
        for key in parents:
            parent = parent.setdefault(key, {})
        parent[name] = value
    return fields


def _with_ordinal(values: Mapping[str, str]) -> Mapping[str, str]:
    """Add `.Task.Ordinal`, except for tasks of a global service, which have slot 0 and no ordinal."""
    slot = values.get(".Task.Slot", "")
    return {".Task.Ordinal": str(int(slot) - 1), **values} if slot.isdecimal() and int(slot) else values


def _unknown_placeholder(what: str, name: str) -> Problem:
    return Problem(f"{what}: the placeholder {{{{{name}}}}} is unknown", _REMEDY)


def _field_of(token: str) -> str:
    """Return the field in `.A.B`, `$.A.B` or `$name.A.B`; "" for a number, a function or a plain variable."""
    if token == "$":
        return "."
    _, dot, path = token.partition(".")
    return dot + path if token[0] in ".$" else ""


def _with_constants(text: str, values: Mapping[str, str]) -> str:
    constants = _with_ordinal(values)

    def constant(token: re.Match[str]) -> str:
        value = constants.get(token[0].removeprefix("$"))
        return token[0] if value is None else '"{}"'.format(value.replace("\\", "\\\\").replace('"', '\\"'))

    parts: list[str] = []
    position = 0
    for action in actions_in(text):
        if not action.inner.startswith("/*"):
            parts.append(text[position : action.start])
            for code, quoted in split_at_quotes(text[action.start : action.end]):
                parts += _WORD.sub(constant, code), quoted
            position = action.end
    return "".join((*parts, text[position:]))


def _inside_braces(text: str) -> Iterator[str]:
    return (text[start + 2 : end - 2] for start, end in _braces(text))


def _braces(text: str) -> Iterator[tuple[int, int]]:
    """Yield where placeholders begin and end. If one is not closed, no later one is either."""
    end = 0
    while (start := text.find("{{", end)) >= 0 and (close := text.find("}}", start + 2)) >= 0:
        end = close + 2
        yield start, end
