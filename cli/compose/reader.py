"""Typed access to the YAML tree. A getter's error states the expected type, the actual value and its position.

A `Section` is a mapping with the path that led to it, so that errors read `web.yaml:7:15: services.web.deploy.replicas
must be a whole number, not "many"`.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import TypeVar

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table, failure, located, raise_together
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import KnownKeys
from pyswarm.cli.flags.shell_words import split_words
from pyswarm.common.values.units import parse_bytes, parse_long_duration, parse_nano_cpus
from pyswarm.proto.errors import InvalidStackFile

T = TypeVar("T")

TRUE = frozenset({"true", "yes", "on", "y"})
FALSE = frozenset({"false", "no", "off", "n"})
_BOOLEANS = frozenset({"true", "True", "TRUE", "false", "False", "FALSE"})
_DIGITS_MAX = 18


class Section:
    """One mapping of the file. A key that is absent or null gives the getter's default."""

    def __init__(self, table: Table, path: str) -> None:
        self.table = table
        self.path = path
        self.location = table.location

    def check_keys(self, known_keys: KnownKeys, warnings: Warnings) -> None:
        """Reject unknown and unsupported keys, and warn of ignored ones."""
        if self.table.entries.keys() <= known_keys.supported:
            return
        raise_together(self.key_errors(known_keys))
        for key, value in self.table.entries.items():
            if key in known_keys.ignored and _has_effect(value, known_keys.harmless.get(key, ())):
                self.ignore(key, known_keys.ignored[key], warnings)

    def ignore(self, key: str, reason: str, warnings: Warnings) -> None:
        """Warn that a key of this section has no effect."""
        warnings.ignore(self.table.keys[key], self.name(key), reason)

    def key_errors(self, known_keys: KnownKeys) -> Iterator[InvalidStackFile]:
        """Yield an error for each unknown or unsupported key."""
        for key, value in self.table.entries.items():
            if key in known_keys.supported:
                continue
            location, name = self.table.keys[key], self.name(key)
            if key in known_keys.refused:
                if _has_effect(value, known_keys.harmless.get(key, ())):
                    yield failure(location, f"{name} is not supported", known_keys.refused[key])
            elif key not in known_keys.all_keys and not key.startswith("x-"):
                yield failure(location, f"unknown key {name}", did_you_mean(key, known_keys.all_keys))

    def name(self, key: str) -> str:
        return f"{self.path}.{key}" if self.path else key

    def get(self, key: str) -> Node | None:
        node = self.table.entries.get(key)
        return None if node is None or (isinstance(node, Scalar) and node.is_null) else node

    def is_blank(self, key: str) -> bool:
        """Whether a key is absent, null or an empty text."""
        node = self.get(key)
        return node is None or (isinstance(node, Scalar) and not node.text)

    def type_error(self, key: str, node: Node, expected: str, remedy: str = "") -> InvalidStackFile:
        message = f"{self.name(key)} must be {expected}, not {describe(node)}"
        return failure(node.location, message, remedy or f"Set {key.rpartition('.')[2]} to {expected}.")

    def section(self, key: str) -> "Section":
        """Return the mapping under `key`, an empty one when there is none."""
        node = self.get(key)
        if node is None:
            return Section(Table({}, {}, self.table.keys.get(key, self.location)), self.name(key))
        if not isinstance(node, Table):
            raise self.type_error(key, node, "a mapping")
        return Section(node, self.name(key))

    def checked_section(self, key: str, known_keys: KnownKeys, warnings: Warnings) -> "Section":
        section = self.section(key)
        section.check_keys(known_keys, warnings)
        return section

    def checked_items(
        self, key: str, known_keys: KnownKeys, warnings: Warnings, *, expected: str = "mappings", remedy: str = ""
    ) -> Iterator["Section"]:
        """Yield the mappings in the list under `key`. `expected` and `remedy` are for an item of another type."""
        for item in self.items(key):
            if not isinstance(item, Table):
                raise self.type_error(key, item, f"a list of {expected}", remedy)
            section = Section(item, self.name(key))
            section.check_keys(known_keys, warnings)
            yield section

    def options_by_name(self, key: str) -> dict[str, "Section"]:
        """Return a mapping of names to options, or a list of names without options, as for `depends_on`."""
        if isinstance(node := self.get(key), Table):
            return {name: self.section(key).section(name) for name in node.entries}
        return {self.text_of(key, i): Section(Table({}, {}, i.location), self.name(key)) for i in self.items(key)}

    def items(self, key: str) -> tuple[Node, ...]:
        node = self.get(key)
        if node is None:
            return ()
        if not isinstance(node, Sequence):
            raise self.type_error(key, node, "a list")
        return node.items

    def text(self, key: str, default: str = "") -> str:
        node = self.get(key)
        return default if node is None else self.text_of(key, node)

    def texts(self, key: str) -> tuple[str, ...]:
        return tuple(self.text_of(key, item) for item in self.items(key))

    def text_of(self, key: str, node: Node) -> str:
        """Return a scalar's text. Booleans are refused, since `yes` and `true` are not the same text."""
        if not isinstance(node, Scalar) or node.is_null:
            raise self.type_error(key, node, "a string")
        if is_boolean(node):
            raise self.type_error(key, node, "a string", f'Quote it if it is meant as a string: "{node.text}".')
        return node.text

    def choice(self, key: str, choices: Mapping[str, T], default: T) -> T:
        """Return what `choices` has for the text under `key`. An empty text, as from `${MODE}`, is the default."""
        if self.is_blank(key):
            return default
        node = self.table.entries[key]
        if not isinstance(node, Scalar) or node.text not in choices:
            expected = ", ".join(choices)
            guess = did_you_mean(node.text, choices) if isinstance(node, Scalar) else ""
            raise self.type_error(key, node, f"one of {expected}", guess)
        return choices[node.text]

    def integer(self, key: str, default: int = 0, *, minimum: int = 0) -> int:
        node = self.get(key)
        if node is None:
            return default
        text = node.text.strip() if isinstance(node, Scalar) else ""
        digits = text.removeprefix("-")
        if not (digits.isascii() and digits.isdigit() and len(digits) <= _DIGITS_MAX):
            raise self.type_error(key, node, "a whole number")
        if int(text) < minimum:
            raise self.type_error(key, node, f"at least {minimum}")
        return int(text)

    def flag(self, key: str, *, default: bool = False) -> bool:
        node = self.get(key)
        if node is None:
            return default
        text = node.text.strip().lower() if isinstance(node, Scalar) else ""
        if text not in TRUE | FALSE:
            raise self.type_error(key, node, "true or false")
        return text in TRUE

    def ratio(self, key: str) -> float:
        node = self.get(key)
        if node is None:
            return 0.0
        try:
            value = float(node.text) if isinstance(node, Scalar) else -1.0
        except ValueError:
            value = -1.0
        if not 0.0 <= value <= 1.0:
            raise self.type_error(key, node, "a number from 0 to 1")
        return value

    def duration(self, key: str, default: float = 0.0) -> float:
        return self.parsed(key, parse_long_duration, default)

    def size(self, key: str) -> int:
        return self.parsed(key, parse_bytes, 0)

    def cpus(self, key: str) -> int:
        return self.parsed(key, parse_nano_cpus, 0)

    def parsed(self, key: str, parse: Callable[[str], T], default: T) -> T:
        """Apply `parse` to the text under `key`, and add the position to its InvalidArgument."""
        node = self.get(key)
        if node is None:
            return default
        if not isinstance(node, Scalar):
            raise self.type_error(key, node, "a single value")
        with located(node.location, self.name(key)):
            return parse(node.text)

    def words(self, key: str) -> tuple[str, ...]:
        """Return a command: a list unchanged, or a string split into words as by a shell."""
        node = self.get(key)
        if node is None:
            return ()
        if isinstance(node, Sequence):
            return self.texts(key)
        if not isinstance(node, Scalar):
            raise self.type_error(key, node, "a list or a string")
        try:
            return split_words(node.text)
        except ValueError as error:
            raise failure(
                node.location, f"{self.name(key)}: {error}", "Add the closing quote, or write a list."
            ) from error

    def pairs(self, key: str, *, without: Container[str] = ()) -> tuple[tuple[str, str | None, FilePosition], ...]:
        """Return `NAME: value` or `- NAME=value` as (name, value, location); None where no value is given.

        `without` names entries of a mapping that the caller reads in another way.
        """
        node = self.get(key)
        if node is None:
            return ()
        if isinstance(node, Table):
            return tuple(
                (name, self._pair_value(key, name, value), value.location)
                for name, value in node.entries.items()
                if name not in without
            )
        if not isinstance(node, Sequence):
            raise self.type_error(key, node, "a mapping or a list")
        pairs = []
        for item in node.items:
            name, equals, value = self.text_of(key, item).partition("=")
            if not name and not equals:
                continue  # an empty entry, as left by `${DEBUG:+LEVEL=debug}`
            if not name:
                raise self.type_error(key, item, "NAME=value")
            pairs.append((name, value if equals else None, item.location))
        return tuple(pairs)

    def text_map(self, key: str) -> dict[str, str]:
        """Return `pairs` as a mapping; a name alone has an empty value."""
        return {name: value or "" for name, value, _ in self.pairs(key)}

    def _pair_value(self, key: str, name: str, value: Node) -> str | None:
        if isinstance(value, Scalar) and value.is_null:
            return None
        if isinstance(value, Scalar) and is_boolean(value):
            return value.text.lower()
        return self.text_of(f"{key}.{name}", value)


def is_boolean(scalar: Scalar) -> bool:
    """Whether a value is a boolean in YAML 1.2, which Compose uses."""
    return scalar.is_plain and scalar.text in _BOOLEANS


def describe(node: Node) -> str:
    """Describe a value for the end of an error message."""
    if isinstance(node, Table):
        return "a mapping"
    if isinstance(node, Sequence):
        return "a list"
    if node.is_null:
        return "empty"
    return f'"{node.text if len(node.text) <= 60 else node.text[:57] + "..."}"'


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return a remedy naming the nearest known word, or all of them when none is near and they are few."""
    candidates = sorted(known)
    matches = get_close_matches(word.lower(), candidates, n=1, cutoff=0.6)
    if matches:
        return f"Did you mean {matches[0]}?"
    return f"Valid here: {', '.join(candidates)}." if len(candidates) <= 30 else "Remove it, or check its spelling."


def _has_effect(node: Node, harmless: Container[str]) -> bool:
    if isinstance(node, Scalar):
        return not (node.is_null or node.text == "" or node.text in harmless)
    return bool(node.entries if isinstance(node, Table) else node.items)
