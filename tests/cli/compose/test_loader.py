"""Manifests load as several YAML or JSON documents, with positions and within limits."""

import json
from collections.abc import Callable
from random import Random

import pytest

from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table
from pyswarm.cli.compose.loader import documents, json_text, parse_document, parse_documents, yaml_text
from pyswarm.proto.errors import InvalidStackFile


def value_of(node: Node) -> object:
    if isinstance(node, Table):
        return {key: value_of(value) for key, value in node.entries.items()}
    if isinstance(node, Sequence):
        return [value_of(item) for item in node.items]
    return json.loads(node.text) if node.is_plain and node.text in ("1", "-2.5", "true", "null") else node.text


def load(text: str) -> list[object]:
    warnings: list[str] = []
    values = [value_of(node) for node in parse_documents(text, "f", warnings)]
    assert warnings == []
    return values


def refusal(text: str) -> InvalidStackFile:
    with pytest.raises(InvalidStackFile) as caught:
        parse_documents(text, "f", [])
    return caught.value


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(
            "---\n# Source: a\n\n---\na: 1\n---\n---\nnull\n---\nb: x\n...\n---\n# end\n", id="as Helm prints"
        ),
        pytest.param("a: 1\r\n---\r\nb: x\r\n", id="CRLF"),
        pytest.param("\ufeffa: 1\n---\n\ufeffb: x\n\ufeff---\n", id="byte order marks of joined files"),
        pytest.param('{\n\t"a": 1\n}\n{\r\n\t"b":"x"\r\n}', id="JSON with tabs"),
        pytest.param('\ufeff{"a":1}{"b":"x"}', id="JSON in a row"),
        pytest.param('{"a": 1,}\n---\n{"b": "x"}', id="JSON with a trailing comma"),
        pytest.param('{"a": 1}\n---\n{"b": x} # flow style', id="JSON in YAML documents"),
    ],
)
def test_every_document_with_content_is_returned(text: str) -> None:
    assert load(text) == [{"a": 1}, {"b": "x"}]


def test_a_file_without_content_has_no_documents() -> None:
    assert load("") == load("# nothing\n---\n") == []


def test_a_script_keeps_its_comments_in_a_manifest_but_not_in_a_compose_file() -> None:
    text = "command: |\n  #!/bin/sh\n  run\n"
    assert load(text) == [{"command": "#!/bin/sh\nrun\n"}]
    assert value_of(parse_document(text, "f")) == {"command": "\nrun\n"}


def test_type_tags_decide_whether_a_value_is_text() -> None:
    assert load('a: !!str 1\nb: !!int "1"\nc: "true"') == [{"a": "1", "b": 1, "c": "true"}]


def test_a_merge_key_may_have_its_tag_as_yq_writes_it() -> None:
    text = "a: &a {x: y}\nb:\n  !!merge <<: *a\n  z: w\n"
    assert load(text) == [value_of(parse_document(text, "f"))] == [{"a": {"x": "y"}, "b": {"x": "y", "z": "w"}}]


@pytest.mark.parametrize("parse", [parse_document, documents.parse_project_file])
def test_a_compose_file_that_is_far_too_large_is_refused_unparsed(parse: Callable[[str, str], object]) -> None:
    with pytest.raises(InvalidStackFile, match="f:1:1: the file has more than 8,388,608 characters"):
        parse("]" * (8 * 1024**2 + 1), "f")


def test_json_words_in_a_row_are_separate_values() -> None:
    assert load('{"a": "\\"[{"} 1-2.5 true{"b": 1}') == [{"a": '"[{'}, 1, -2.5, True, {"b": 1}]


def test_json_values_have_their_line_and_column() -> None:
    (root,) = parse_documents('{\n  "a\\n": "\\ud83d\\ude00", "b": [\n\n\t7]}', "f", [])
    assert isinstance(root, Table)
    assert [str(position) for position in root.keys.values()] == ["f:2:3", "f:2:26"]
    face, numbers = root.entries.values()
    assert isinstance(face, Scalar)
    assert isinstance(numbers, Sequence)
    assert (face.text, str(numbers.items[0].location)) == ("\N{GRINNING FACE}", "f:4:2")


@pytest.mark.parametrize("text", ["a: x\nb: 1\na: y\n", '{"a": "x",\n"b": 1,\n"a": "y"}'])
def test_the_last_of_duplicate_keys_wins_with_a_warning_only_in_manifests(text: str) -> None:
    warnings: list[str] = []
    assert [value_of(node) for node in parse_documents(text, "f", warnings)] == [{"a": "y", "b": 1}]
    assert warnings == ["f:3:1: duplicate key a: the value on line 1 is ignored"]
    with pytest.raises(InvalidStackFile, match="f:3:1: duplicate key a"):
        parse_document(text, "f")


@pytest.mark.parametrize(
    ("text", "message", "remedy"),
    [
        ("kind: A\nmetadata: {}\nkind: B\nmetadata: {}\n", "f:3:1: duplicate key kind", "--- between the objects"),
        ("a: 1\nb: {{ .Values.b }}\n", "f:2:5: a key must be a string", "helm template"),
        ('{"a": 1\n "b": 2}', "f:2:2: malformed JSON on line 2: expecting ',' delimiter", "commas"),
        ('{"a": 1,\n // note\n "b": 2}', "f:2:2: malformed JSON on line 2: expecting property name", "no comments"),
        ('{"a": "\\ud83d"}', "f:1:7: malformed JSON on line 1: the string has half of a surrogate pair", "quotes"),
        ('// note\n{\n"a": 1}', "f:3:4: malformed YAML on line 3", "JSON has no comments"),
        ("a: 1".encode("utf-16-le").decode(), "f:1:2: malformed YAML on line 1", "Save the file as UTF-8"),
        ('{"a": [', "f:1:8: malformed JSON on line 1: expecting value", "brackets"),
        ('{"a":' * 100 + "1" + "}" * 100, "f:1:326: nested deeper than 64 levels", "Flatten"),
        pytest.param('{"a":' * 200_000, "f:1:1: nested deeper than 64 levels", "Flatten", id="deeper than the stack"),
    ],
)
def test_malformed_input_is_refused_with_its_position(text: str, message: str, remedy: str) -> None:
    error = refusal(text)
    assert error.message.startswith(message)
    assert remedy in error.remedy


def test_the_limits_apply_to_all_documents_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yaml_text, "VALUES_MAX", 10)
    monkeypatch.setattr(json_text, "VALUES_MAX", 10)
    monkeypatch.setattr(documents, "CHARACTERS_MAX", 100)
    for document in ("---\na: 1\n", '{"a": 1}'):
        assert len(load(document * 5)) == 5
        assert "more than 10 values" in refusal(document * 6).message
    assert "more than 10 values once aliases" in refusal("a: &a [1, 1, 1, 1]\n---\nb: *a").message
    assert "more than 100 characters" in refusal("#" * 101).message


def random_value(random: Random, depth: int = 0) -> object:
    def text() -> str:
        return "".join(random.choices('a "\\/\n\t\x7f\x85{}:,#é\N{GRINNING FACE}', k=random.randrange(5)))

    kind = random.randrange(4 if depth < 3 else 2) if depth else 3
    if kind == 3:
        return {text(): random_value(random, depth + 1) for _ in range(random.randint(1, 3))}
    if kind == 2:
        return [random_value(random, depth + 1) for _ in range(random.randrange(3))]
    return text() if kind else random.choice([1, -2.5, True, None])


@pytest.mark.long
def test_json_is_read_as_pythons_parser_reads_it_and_damage_is_never_a_crash() -> None:
    random = Random(1)
    for _ in range(500):
        value = random_value(random)
        text = json.dumps(value, indent=random.choice([None, 2, "\t"]), ensure_ascii=random.random() < 0.5)
        assert load(text) == [value]
        at = random.randrange(len(text))
        try:
            parse_documents(text[:at] + random.choice(["", '"', "\\", "]", "\0", "\ud800"]) + text[at + 1 :], "f", [])
            message = "f:"
        except InvalidStackFile as error:
            message = error.message
        assert message.startswith("f:")
