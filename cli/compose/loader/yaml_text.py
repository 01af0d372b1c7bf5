"""Parse YAML text into trees with positions, from the events of libyaml.

libyaml does not recurse, so depth is limited here. An alias shares its anchor's node, but counts with its full size.
"""

import re
from functools import cached_property
from typing import Any, NamedTuple

import yaml
from msgspec.structs import replace
from yaml import AliasEvent, MappingEndEvent, ScalarEvent, SequenceEndEvent, SequenceStartEvent

from pyswarm.cli.compose.document import (
    EXPANDED_CHARACTERS_MAX,
    FilePosition,
    Node,
    Scalar,
    Sequence,
    Table,
    failure,
)
from pyswarm.cli.compose.loader.comments import COMMANDS, without_comments
from pyswarm.cli.compose.loader.limits import ALIASED_VALUES_MAX, DEPTH_MAX, VALUES_MAX, too_deep, too_large
from pyswarm.proto.errors import InvalidStackFile

_TYPE_TAGS = frozenset(f"tag:yaml.org,2002:{name}" for name in ("int", "float", "bool", "null"))
_MERGE_TAG = "tag:yaml.org,2002:merge"
_TAGS = _TYPE_TAGS | {"!", *(f"tag:yaml.org,2002:{name}" for name in ("str", "seq", "map"))}
RESET, OVERRIDE = "!reset", "!override"
_HELM_ACTION = re.compile(r"\{\{-? ?(?:\.Values|\.Release|\.Chart|include |template |if |range |with |toYaml )")


class _Anchor(NamedTuple):
    """An anchored node, with the values, characters and levels that each alias of it adds."""

    node: Node
    values: int
    characters: int
    height: int


class YamlParser:
    """Parses one text. `duplicates` collects (key, first position, second position); the last value wins.

    With `is_project` the text is read as Docker Compose reads it: commands keep their comment lines, and `merge_tags`
    collects the positions of the values that are tagged `!reset` or `!override`.
    """

    def __init__(self, text: str, file: str, *, is_compose: bool, is_project: bool = False) -> None:
        self._text = text
        self._file = file
        self._is_compose = is_compose
        self._is_project = is_project
        self.merge_tags: dict[FilePosition, str] = {}
        self._next: Any = None
        self._anchors: dict[str, _Anchor] = {}
        self._values = self._characters = self._deepest = 0
        self._aliased_values = self._aliased_characters = 0
        self.duplicates: list[tuple[str, FilePosition, FilePosition]] = []

    def documents(self) -> list[tuple[FilePosition, Node]]:
        """Return each document with the position of its start. Raises InvalidStackFile."""
        text = self._text
        try:
            # Use the C parser: the Python one takes 20 times as long, and fails on a tab after a value.
            loader = yaml.CSafeLoader(text)
        except UnicodeEncodeError as error:
            raise self._unreadable(error.start) from error
        self._next = loader.get_event
        try:
            return self._documents()
        except yaml.reader.ReaderError as error:
            # libyaml counts the bytes of UTF-8.
            raise self._unreadable(len(text.encode()[: error.position].decode(errors="ignore"))) from error
        except yaml.MarkedYAMLError as error:
            mark = error.problem_mark or error.context_mark
            location = FilePosition(self._file, *((mark.line + 1, mark.column + 1) if mark else (1, 1)))
            problem = " ".join(part for part in (error.context, error.problem) if part)
            remedy = self._remedy(location, "Check the indentation, the colons and the quotes around this position.")
            raise failure(location, f"malformed YAML on line {location.line}: {problem}", remedy) from error
        finally:
            loader.dispose()

    def _documents(self) -> list[tuple[FilePosition, Node]]:
        documents = []
        self._next()  # the stream starts
        while not isinstance(event := self._next(), yaml.StreamEndEvent):
            start = self._location(event)
            self._aliased_values = 0
            documents.append((start, self._node(self._next(), 0, start)))
            self._next()  # the document ends
        return documents

    def _location(self, event: Any) -> FilePosition:
        mark = event.start_mark
        return FilePosition(self._file, mark.line + 1, mark.column + 1)

    def _node(self, event: Any, depth: int, parent: FilePosition) -> Node:
        """Return the node that begins with `event`. An alias that exceeds a limit is reported at `parent`."""
        if event.anchor is None:
            return self._content(event, depth)
        if type(event) is AliasEvent:
            return self._alias(event, depth, parent)
        values, characters, deepest = self._values, self._characters, self._deepest
        self._deepest = depth
        node = self._content(event, depth)
        self._anchors[event.anchor] = _Anchor(
            node, self._values - values, self._characters - characters, self._deepest - depth
        )
        self._deepest = max(deepest, self._deepest)
        return node

    def _content(self, event: Any, depth: int) -> Node:
        location = self._location(event)
        self._values += 1
        if self._values > VALUES_MAX:
            raise too_large(location, VALUES_MAX, "values")
        if depth > self._deepest:
            self._deepest = depth
            if depth > DEPTH_MAX:
                raise too_deep(location)
        tag = event.tag
        if self._is_project and tag in (RESET, OVERRIDE):
            self.merge_tags[location], tag = tag, None
        if tag == _MERGE_TAG:  # yq spells out the tag that a plain `<<` has
            tag = None
        if tag is not None and tag not in _TAGS:
            raise failure(location, f"the YAML tag {tag} is not supported", "Remove the tag.")
        if type(event) is ScalarEvent:
            self._characters += len(event.value)
            is_plain = not event.style if tag is None else tag in _TYPE_TAGS and not self._is_compose
            return Scalar(event.value, location, is_plain)
        return self._sequence(location, depth) if type(event) is SequenceStartEvent else self._table(location, depth)

    def _alias(self, event: Any, depth: int, parent: FilePosition) -> Node:
        anchor = self._anchors.get(event.anchor)
        if anchor is None:
            remedy = f"Define it before its use: &{event.anchor}."
            raise failure(self._location(event), f"unknown alias *{event.anchor}", remedy)
        self._values += anchor.values
        self._aliased_values += anchor.values
        self._characters += anchor.characters
        self._aliased_characters += anchor.characters
        self._deepest = max(self._deepest, depth + anchor.height)
        if self._aliased_characters > EXPANDED_CHARACTERS_MAX:
            message = f"more than {EXPANDED_CHARACTERS_MAX:,} characters once aliases are expanded"
            raise failure(parent, message, "Move long values that many services share into a config.")
        for count, limit in ((self._aliased_values, ALIASED_VALUES_MAX), (self._values, VALUES_MAX)):
            if count > limit:
                raise failure(parent, f"more than {limit} values once aliases are expanded", "Use fewer aliases.")
        if self._deepest > DEPTH_MAX:
            raise too_deep(parent)
        return anchor.node

    def _sequence(self, location: FilePosition, depth: int) -> Sequence:
        items: list[Node] = []
        while type(event := self._next()) is not SequenceEndEvent:
            items.append(self._node(event, depth + 1, location))
        return Sequence(tuple(items), location)

    def _table(self, location: FilePosition, depth: int) -> Table:
        entries: dict[str, Node] = {}
        keys: dict[str, FilePosition] = {}
        merged: list[Table] = []
        while type(event := self._next()) is not MappingEndEvent:
            key = self._node(event, depth + 1, location)
            self._values -= 1  # a key is not a value
            event = self._next()
            value = self._node(event, depth + 1, location)
            if not isinstance(key, Scalar) or key.is_null:
                remedy = self._remedy(key.location, "Quote it if it is meant as a string.")
                raise failure(key.location, "a key must be a string", remedy)
            name = key.text
            if name == "<<" and key.is_plain:
                merged += _merge_sources(value, key.location)
                continue
            is_command = name in COMMANDS and self._is_compose and not self._is_project
            if is_command and getattr(event, "style", "") in ("|", ">"):
                lines = self._lines[event.start_mark.line + 1 : event.end_mark.line + 1]
                value = replace(value, text=without_comments(event.value, lines))
            if name in keys:
                self.duplicates.append((name, keys[name], key.location))
            entries[name] = value
            keys[name] = key.location
        for source in merged:
            for name, value in source.entries.items():
                if name not in entries:
                    entries[name] = value
                    keys[name] = source.keys[name]
        return Table(entries, keys, location)

    @cached_property
    def _lines(self) -> list[str]:
        return self._text.splitlines()

    def _unreadable(self, position: int) -> InvalidStackFile:
        before = self._text[:position]
        location = FilePosition(self._file, before.count("\n") + 1, position - before.rfind("\n"))
        return failure(
            location,
            f"malformed YAML on line {location.line}: character U+{ord(self._text[position]):04X} is not allowed",
            # UTF-16 without a byte order mark has a NUL beside its first letter.
            "Save the file as UTF-8." if "\0" in self._text[:2] else "Remove or escape it.",
        )

    def _remedy(self, location: FilePosition, default: str) -> str:
        nearby = self._lines[max(location.line - 2, 0) : location.line]
        line = nearby[-1] if nearby else ""
        if "\t" in line[: len(line) - len(line.lstrip())]:
            return "YAML is indented with spaces: replace the tab."
        # YAML reads a no-break space as a value that continues on the next line.
        if any("\N{NO-BREAK SPACE}" in text for text in nearby):
            return "This is a no-break space, not an ASCII space: replace it with a normal space."
        if line.startswith("```"):
            return "Remove the lines with ```: they belong to the page that the file was copied from."
        if any(text.lstrip().startswith(("//", "/*")) for text in (*self._lines[:1], *nearby)):
            return "Remove the comment: JSON has no comments, and YAML's begin with #."
        if any("{{" in text and _HELM_ACTION.search(text) for text in nearby):
            return "If this is a Helm template, render it first: `helm template NAME CHART`."
        return default


def _merge_sources(value: Node, location: FilePosition) -> list[Table]:
    sources = value.items if isinstance(value, Sequence) else (value,)
    tables = [source for source in sources if isinstance(source, Table)]
    if len(tables) != len(sources):
        raise failure(location, "`<<` merges mappings only", "Write `<<: *anchor` with the anchor on a mapping.")
    return tables
