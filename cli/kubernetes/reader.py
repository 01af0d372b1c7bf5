"""Typed access to a manifest. Getters never raise: they record an error in the report and return their default.

Null, "", [] and {} count as absent, as they do for Kubernetes. Messages read
`app.yaml:7:13: Deployment/web: spec.replicas must be a whole number, not "many"`.
"""

import re
from collections.abc import Collection
from difflib import get_close_matches
from fractions import Fraction

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table
from pyswarm.cli.compose.reader import FALSE, TRUE, describe
from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.report import Report
from pyswarm.proto.errors import InvalidArgument

INT32_MAX = 2**31 - 1

_INTEGER = re.compile(r"([+-]?)(0[xX][0-9a-fA-F]{1,16}|0[oO]?[0-7]{1,22}|[0-9]{1,19})(\.0{1,9}|)")
_LISTED_MAX = 12

_QUANTITY = re.compile(r"\+?([0-9]{0,30})\.?([0-9]{0,30})([KMGTPE]i|[eE][+-]?[0-9]{1,2}|[numkMGTPE]|)")
_FACTORS = {
    **{f"{prefix}i": Fraction(1024**power) for power, prefix in enumerate("KMGTPE", start=1)},
    **{prefix: Fraction(1000) ** power for power, prefix in enumerate(("n", "u", "m", "", *"kMGTPE"), start=-3)},
}
_QUANTITY_MAX = 2**63 - 1


class Reader:
    """Reads one mapping in an object. `subject` names the object, and `path` is the mapping's path within it."""

    __slots__ = ("location", "path", "report", "subject", "table")

    def __init__(self, table: Table, path: str, subject: str, report: Report) -> None:
        self.table = table
        self.path = path
        self.subject = subject
        self.report = report
        self.location = table.location

    def __bool__(self) -> bool:
        """Whether any field is present."""
        return any(not _is_absent(node) for node in self.table.entries.values())

    def check(self, fields: Fields) -> "Reader":
        """Refuse unknown and unsupported fields, warn about ignored ones, and return this reader."""
        for key, node in self.table.entries.items():
            if key in fields.accepted:
                continue
            if _is_absent(node) and not (key in fields.meaningful_if_empty and self.is_written(key)):
                continue
            if _is_default(node, fields.defaults.get(key, ())):
                continue
            if key in fields.warned:
                self.ignore(key, fields.warned[key])
            elif key in fields.refused:
                value = f"{describe(node)} " if key in fields.defaults and isinstance(node, Scalar) else ""
                self.error(key, f"{value}is not supported", fields.refused[key])
            else:
                self.error(key, f"is not a field of {fields.type_name}", suggestion(key, fields.names))
        return self

    def name(self, key: str) -> str:
        """Return the path of a field. Here and in the reporting methods, the key "" means this mapping itself."""
        return f"{self.path}.{key}" if self.path and key else key or self.path

    def position(self, key: str) -> FilePosition:
        return self.table.keys.get(key, self.location)

    def error(self, key: str, predicate: str, remedy: str) -> None:
        """Record an error. Its message is the field's path followed by `predicate`, such as "is missing"."""
        path = self.name(key)
        message = f"{path} {predicate}".lstrip()
        self.report.error(self.position(key), self.subject, message, remedy, is_predicate=not path)

    def warn(self, key: str, predicate: str) -> None:
        """Record a warning in the same form as `error`. Warnings with the same key and predicate are merged."""
        path = self.name(key)
        message = f"{path} {predicate}".lstrip()
        self.report.warn(self.position(key), self.subject, message, topic=f"{key} {predicate}", is_predicate=not path)

    def invalid(self, key: str, error: InvalidArgument) -> None:
        """Record an error from pyswarm's own validation at a field. Later validation could name only the object."""
        self.error(key, f"is not valid: {error.message}", error.remedy)

    def ignore(self, key: str, reason: str) -> None:
        self.warn(key, f"is ignored: {reason}")

    def type_error(self, key: str, expected: str, remedy: str = "") -> None:
        self.error(key, f"must be {expected}, not {describe(self.table.entries[key])}", remedy or f"Write {expected}.")

    def get(self, key: str) -> Node | None:
        node = self.table.entries.get(key)
        return None if node is None or _is_absent(node) else node

    def has(self, key: str) -> bool:
        return self.get(key) is not None

    def is_written(self, key: str) -> bool:
        """Whether the field is there and not null, even if it is empty: `emptyDir: {}`."""
        node = self.table.entries.get(key)
        return node is not None and not (isinstance(node, Scalar) and node.is_null)

    def require(self, key: str) -> bool:
        """Return whether the field is present, and record an error if it is not."""
        if not self.has(key):
            self.error(key, "is missing", f"Add {key}.")
        return self.has(key)

    def child(self, key: str, fields: Fields | None = None) -> "Reader":
        """Return the mapping under `key`, checked against `fields`; an empty one if it is absent."""
        node = self.get(key)
        if not isinstance(node, Table):
            if node is not None:
                self.type_error(key, "a mapping")
            node = Table({}, {}, self.position(key))
        child = Reader(node, self.name(key), self.subject, self.report)
        return child if fields is None else child.check(fields)

    def children(self, key: str, fields: Fields | None = None) -> list["Reader"]:
        """Return the mappings in the list under `key`, each checked against `fields`."""
        children = []
        for index, item in self._items(key):
            if isinstance(item, Table):
                child = Reader(item, f"{self.name(key)}[{index}]", self.subject, self.report)
                children.append(child if fields is None else child.check(fields))
            else:
                self._item_error(key, index, item, "a mapping")
        return children

    def one_of(self, keys: tuple[str, ...]) -> str:
        """Return the one key of a union that is set. If there is none or several, report an error and return ""."""
        present = [key for key in keys if self.has(key)]
        if len(present) > 1:
            self.error(present[1], f"cannot be combined with {present[0]}", "Remove one of them.")
        elif not present:
            self.error("", f"has none of {', '.join(keys)}", "Add one of them.")
        return present[0] if len(present) == 1 else ""

    def text(self, key: str, default: str = "") -> str:
        """Return a string. An unquoted number or boolean is taken as it is written."""
        node = self.get(key)
        if isinstance(node, Scalar):
            return node.text
        if node is not None:
            self.type_error(key, "a string")
        return default

    def required_text(self, key: str) -> str:
        return self.text(key) if self.require(key) else ""

    def texts(self, key: str) -> tuple[str, ...]:
        """Return a list of strings; empty strings are kept."""
        texts = []
        for index, item in self._items(key):
            if isinstance(item, Scalar):
                texts.append(item.text)
            else:
                self._item_error(key, index, item, "a string")
        return tuple(texts)

    def text_map(self, key: str) -> dict[str, str]:
        """Return labels or annotations, sorted by name; null is an empty string."""
        child = self.child(key)
        return {name: child.text(name) for name in sorted(child.table.entries)}

    def choice(self, key: str, choices: Collection[str], default: str = "") -> str:
        text = self.text(key)
        if text and text not in choices:
            self.type_error(key, f"one of {', '.join(choices)}", suggestion(text, choices))
        return text if text in choices else default

    def flag(self, key: str, *, default: bool = False) -> bool:
        node = self.get(key)
        text = node.text.lower() if isinstance(node, Scalar) else ""
        if node is not None and text not in TRUE and text not in FALSE:
            self.type_error(key, "true or false")
        return text in TRUE or (default and text not in FALSE)

    def integer(self, key: str, default: int = 0, *, minimum: int = 0, maximum: int = INT32_MAX) -> int:
        number = self.optional_integer(key, minimum=minimum, maximum=maximum)
        return default if number is None else number

    def optional_integer(self, key: str, *, minimum: int = 0, maximum: int = INT32_MAX) -> int | None:
        """Return a whole number, or None. As in YAML 1.1, which Kubernetes reads, `0644` is octal."""
        node = self.get(key)
        if node is None:
            return None
        number = parse_integer(node.text) if isinstance(node, Scalar) else None
        if number is None:
            self.type_error(key, "a whole number")
        elif not minimum <= number <= maximum:
            self.type_error(key, f"a number from {minimum} to {maximum}")
            return None
        return number

    def integer_or_text(self, key: str, *, minimum: int = 0, maximum: int = INT32_MAX) -> int | str | None:
        """Return an IntOrString: a port's number or name, or a count or percentage."""
        node = self.get(key)
        if isinstance(node, Scalar) and parse_integer(node.text) is None:
            return node.text
        return self.optional_integer(key, minimum=minimum, maximum=maximum)

    def quantity(self, key: str) -> Fraction | None:
        """Return a quantity in its base unit: CPUs or bytes."""
        node = self.get(key)
        value = parse_quantity(node.text) if isinstance(node, Scalar) else None
        if node is not None and value is None:
            self.type_error(key, "a quantity such as 500m or 128Mi")
        return value

    def _items(self, key: str) -> list[tuple[int, Node]]:
        node = self.get(key)
        if isinstance(node, Sequence):
            return [(i, item) for i, item in enumerate(node.items) if not (isinstance(item, Scalar) and item.is_null)]
        if node is not None:
            self.type_error(key, "a list")
        return []

    def _item_error(self, key: str, index: int, item: Node, expected: str) -> None:
        message = f"{self.name(key)}[{index}] must be {expected}, not {describe(item)}"
        self.report.error(item.location, self.subject, message, f"Write {expected}.")


def parse_integer(text: str) -> int | None:
    match = _INTEGER.fullmatch(text)
    if match is None:
        return None
    digits = match[2].lower()
    is_octal = digits.startswith("0") and not digits.strip("01234567o")
    number = int(digits, 16 if digits.startswith("0x") else 8 if is_octal else 10)
    return -number if match[1] == "-" else number


def suggestion(word: str, candidates: Collection[str], *, cutoff: float = 0.7) -> str:
    """Return a remedy that names the closest candidate, ignoring case, or lists all candidates if there are few."""
    by_lower_case = {name.lower(): name for name in sorted(candidates)}
    matches = get_close_matches(word[:100].lower(), by_lower_case, n=1, cutoff=cutoff)
    if matches:
        return f"Did you mean {by_lower_case[matches[0]]}?"
    if 0 < len(candidates) <= _LISTED_MAX:
        return f"Valid here: {', '.join(sorted(candidates))}."
    return "Check its spelling and indentation, or remove it."


def _is_absent(node: Node) -> bool:
    if isinstance(node, Scalar):
        return not node.text or node.is_null
    return not node.entries if isinstance(node, Table) else not node.items


def _is_default(node: Node, defaults: tuple[str, ...]) -> bool:
    """A list is at its default if all its items are. YAML's spellings of booleans count as `true` and `false`."""
    if not isinstance(node, Scalar):
        return isinstance(node, Sequence) and bool(defaults) and all(_is_default(item, defaults) for item in node.items)
    lower = node.text.lower()
    return node.text in defaults or ("true" if lower in TRUE else "false" if lower in FALSE else None) in defaults


def parse_quantity(text: str) -> Fraction | None:
    """Return the exact value in the base unit (CPUs, bytes); None if `text` is malformed, negative or too large."""
    match = _QUANTITY.fullmatch(text.strip())
    if match is None or not (match[1] or match[2]) or (match[2] and "." not in text):
        return None
    whole, decimals, suffix = match.groups()
    factor = _FACTORS[suffix] if suffix in _FACTORS else Fraction(10) ** int(suffix[1:])
    value = Fraction(int(whole + decimals), 10 ** len(decimals)) * factor
    return value if value <= _QUANTITY_MAX else None
