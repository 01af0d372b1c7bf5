"""Parse the text of a Compose file or of Kubernetes manifests, whether it is YAML or JSON.

A Compose file must be one document without duplicate keys. A manifest file may have any number of documents, and the
last of duplicate keys wins, as in kubectl, because public Helm charts generate duplicates.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.loader.json_text import JsonParser, MalformedJson
from pyswarm.cli.compose.loader.limits import CHARACTERS_MAX, COMPOSE_CHARACTERS_MAX, too_large
from pyswarm.cli.compose.loader.yaml_text import YamlParser
from pyswarm.proto.errors import InvalidStackFile

_JSON_START = re.compile(r'[\s\[]*+\{\s*+"')

HELM_PULL_KEYS = {"Pulled", "Digest"}
"""`helm template oci://...` prints these two lines before the manifests."""


def parse_document(text: str, file: str) -> Table:
    """Return the one mapping in a Compose file. Raises InvalidStackFile naming the location."""
    documents, duplicates, _ = _parse(text, file, is_compose=True)
    if not documents:
        remedy = "Write `services:` with at least one service, or check the command that should have printed the file."
        raise failure(FilePosition(file, 1, 1), "the file is empty", remedy)
    _refuse_duplicates(duplicates)
    if len(documents) > 1:
        raise failure(
            documents[1][0],
            "the file has more than one YAML document",
            "Move each document to a separate file: -c A -c B.",
        )
    return _root_table(documents[0][1])


def parse_project_file(text: str, file: str) -> tuple[list[Table], Mapping[FilePosition, str]]:
    """Return the documents of a Compose project's file, and the positions of its `!reset` and `!override` tags.

    As in Docker Compose, the file may be empty or have several documents. Raises InvalidStackFile.
    """
    documents, duplicates, merge_tags = _parse(text, file, is_compose=True, is_project=True)
    _refuse_duplicates(duplicates)
    roots = (root for _, root in documents if not (isinstance(root, Scalar) and root.is_null))
    return list(map(_root_table, roots)), merge_tags


def _refuse_duplicates(duplicates: list[tuple[str, FilePosition, FilePosition]]) -> None:
    if duplicates:
        key, first, second = duplicates[0]
        raise failure(second, f"duplicate key {key}", f"It is also on line {first.line}: remove one of them.")


def _root_table(root: Node) -> Table:
    if not isinstance(root, Table):
        raise failure(
            root.location,
            "a stack file must be a mapping with `services:`",
            "Start with `services:` at the left margin.",
        )
    return root


def parse_documents(text: str, file: str, warnings: list[str]) -> list[Node]:
    """Return the documents in a file of manifests, without the empty ones. Raises InvalidStackFile."""
    # Files that were joined with `cat` keep their byte order marks.
    documents, duplicates, _ = _parse(text.replace("\n\ufeff", "\n"), file, is_compose=False)
    roots = [root for _, root in documents if not (isinstance(root, Scalar) and root.is_null)]
    if duplicates:
        _check_separated(roots, {second: first for _, first, second in duplicates})
    warnings += (
        f"{second}: duplicate key {key}: the value on line {first.line} is ignored" for key, first, second in duplicates
    )
    return roots


class _Parsed(NamedTuple):
    documents: list[tuple[FilePosition, Node]]
    """Each with the position of its start."""
    duplicates: list[tuple[str, FilePosition, FilePosition]]
    """Each key with both of its positions."""
    merge_tags: Mapping[FilePosition, str]


def _parse(text: str, file: str, *, is_compose: bool, is_project: bool = False) -> _Parsed:
    characters_max = COMPOSE_CHARACTERS_MAX if is_compose else CHARACTERS_MAX
    if len(text) > characters_max:
        raise too_large(FilePosition(file, 1, 1), characters_max, "characters")
    text = text.removeprefix("\ufeff")  # a caller of the Python client may have decoded the file itself
    yaml = YamlParser(text, file, is_compose=is_compose, is_project=is_project)
    if not _JSON_START.match(text):
        return _Parsed(yaml.documents(), yaml.duplicates, yaml.merge_tags)

    json = JsonParser(text, file)
    try:
        return _Parsed(json.documents(), json.duplicates, {})
    except MalformedJson as json_error:
        # YAML's flow style begins like JSON. If it is not valid YAML either, the JSON error is more useful.
        try:
            return _Parsed(yaml.documents(), yaml.duplicates, yaml.merge_tags)
        except InvalidStackFile:
            raise failure(json_error.location, json_error.message, json_error.remedy) from None


def _check_separated(roots: list[Node], earlier: dict[FilePosition, FilePosition]) -> None:
    """Refuse two objects in one document: the first would be lost. `earlier` maps duplicates to first positions."""
    for root in roots:
        if isinstance(root, Table) and all(root.keys.get(key) in earlier for key in ("kind", "metadata")):
            kind = root.keys["kind"]
            message = f"duplicate key kind: this document already has an object, on line {earlier[kind].line}"
            raise failure(kind, message, "Put a line with --- between the objects.")


def is_manifest(document: Node) -> bool:
    """Whether a document is meant as Kubernetes objects rather than as a Compose file."""
    if isinstance(document, Sequence):
        return any(map(is_manifest, document.items))
    if not isinstance(document, Table):
        return False
    markers = document.entries.keys() & {"apiVersion", "kind"}
    is_incomplete = bool(markers) and "services" not in document.entries
    return len(markers) == 2 or is_incomplete or document.entries.keys() == HELM_PULL_KEYS
