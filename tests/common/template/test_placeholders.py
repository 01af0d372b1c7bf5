"""Placeholders and Go templates in a service's environment, hostname and mounts."""

import pytest

from pyswarm.common.template.placeholders import (
    PLACEHOLDERS,
    escape_placeholders,
    expand_placeholders,
    fields_used,
    placeholder_problems,
    render_placeholders,
)
from pyswarm.common.template.spec_texts import ordinal_problems
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import Companion, ContainerSpec, GlobalMode, ServiceMode, ServiceSpec, TaskSpec

VALUES = dict.fromkeys(PLACEHOLDERS, "x") | {".Service.Name": "db", ".Task.Slot": "1", ".Node.Hostname": 'a"b'}
ROLE = '{{if eq .Task.Slot "1"}}primary{{else}}replica{{end}}'


@pytest.mark.parametrize(
    ("text", "result"),
    [
        (ROLE, "primary"),
        ('{{printf "%s-%s" .Service.Name $.Task.Slot | upper}}', "DB-1"),
        ('{{printf "%02s|%-03s|%3s|%03.1s" .Task.Slot "a" "b" "cd"}}', "01|a  |  b|00c"),
        ("{{with .Task}}{{.Slot}}{{end}}", "1"),
        ('{{"{{.Task.Nope}}"}}', "{{.Task.Nope}}"),
        ("a {{- /* .Nope */ -}} b", "ab"),
        # Releases accepted these.
        ("{{ .Service.Name }}.{{.Task.Slot}}", "db.1"),
        ("{{.Task.Slot}} {{ is not closed", "1 {{ is not closed"),
        ('{"a": {"b": 1}}', '{"a": {"b": 1}}'),
    ],
)
def test_valid_texts_are_rendered_alike_by_nodes_and_managers(text: str, result: str) -> None:
    assert list(placeholder_problems("it", text)) == []
    assert render_placeholders(text, VALUES) == expand_placeholders(text, VALUES) == result


@pytest.mark.long
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{{if eq .Task.Slto "1"}}a{{end}}', "the placeholder {{.Task.Slto}} is unknown"),
        ("{{.Task}}", "the placeholder {{.Task}} is unknown"),
        ("{{if .Task.Slot}}a", "a block is not closed"),
        ('{{secret "key"}}', "undefined function secret"),
        ('{{range split (printf "%9999s" "") ""}}{{end}}', "invalid arguments for split"),
        ('{{printf "%9999s" ""}}' * 14, "more than 131072 characters"),
        ('{{$a := split (printf "%9999s" "") " "}}{{range $a}}{{range $a}}{{end}}{{end}}', "too many steps"),
    ],
)
def test_an_invalid_template_is_refused(text: str, message: str) -> None:
    (problem,) = placeholder_problems("it", text)
    assert message in problem.message


def test_a_mount_must_use_full_names() -> None:
    (problem,) = placeholder_problems("it", "{{with .Task}}{{.Slot}}{{end}}", needs_full_names=True)
    assert "a mount needs its full name" in problem.message


def test_a_template_is_expanded_in_steps_as_its_fields_become_known() -> None:
    text = ROLE + "-{{.Node.Hostname | upper}}"
    first, second = (expand_placeholders(text, {".Task.Slot": slot}) for slot in "12")
    assert fields_used(first) == {".Node.Hostname"}
    assert [expand_placeholders(each, {".Node.Hostname": "n"}) for each in (first, second)] == [
        "primary-N",
        "replica-N",
    ]
    on_node = expand_placeholders(text, {".Node.Hostname": 'a"b'})
    assert expand_placeholders(on_node, {".Task.Slot": "1"}) == render_placeholders(text, VALUES)


def test_only_the_node_reports_a_template_that_fails_for_one_task() -> None:
    text = '{{if eq .Task.Slot "1"}}{{len 1}}{{end}}'
    assert "{{len 1}}" in expand_placeholders(text, VALUES)
    with pytest.raises(InvalidArgument, match="invalid arguments for len"):
        render_placeholders(text, VALUES)


@pytest.mark.parametrize("text", ["data-{{.Task.Ordinal}}", '{{printf "data-%s" $.Task.Ordinal}}'])
def test_whoever_knows_the_slot_knows_the_ordinal(text: str) -> None:
    assert list(placeholder_problems("it", text, needs_full_names=True)) == []
    assert [expand_placeholders(text, {".Task.Slot": slot}) for slot in ("1", "10")] == ["data-0", "data-9"]
    assert expand_placeholders(text, {".Service.Name": "db"}) == text
    assert fields_used(expand_placeholders(text, {".Task.Slot": "0"})) == {".Task.Ordinal"}


def test_a_manager_expands_a_template_unless_it_needs_an_address() -> None:
    values = {name: value for name, value in VALUES.items() if not name.endswith(("Address", "Ordinal"))}
    assert expand_placeholders("{{with .Task}}{{.Ordinal}}{{end}}", values) == "0"
    text = "{{if .Task.Address}}a{{else}}b{{end}}"
    assert expand_placeholders(text, values) == text


@pytest.mark.parametrize("text", ["{{.Task.Address}}", "{{.Node.Address | upper}}"])
def test_a_mount_cannot_be_named_after_an_address(text: str) -> None:
    assert list(placeholder_problems("it", text)) == []
    (problem,) = placeholder_problems("it", text, needs_full_names=True)
    assert "cannot be used in a mount" in problem.message


@pytest.mark.parametrize("text", ["{{.Task.Slot}}", "{{{", "{{{{a}}", '{{"{{"}}', "a }} {{- b", '{"a":{"b":1}}'])
def test_an_escaped_text_expands_to_itself(text: str) -> None:
    escaped = escape_placeholders(text)
    assert list(placeholder_problems("it", escaped)) == []
    assert render_placeholders(escaped, VALUES) == expand_placeholders(escaped, {}) == text


@pytest.mark.parametrize(
    ("text", "has_ordinal"),
    [
        ("{{.Task.Ordinal}}", True),
        ('{{index .Task "Ordinal"}}', True),
        ("{{.Node.Address}}", False),
        ("Address-Ordinal-{{.Task.Slot}}", False),
        (escape_placeholders("{{.Task.Ordinal}}"), False),
    ],
)
def test_no_container_of_a_global_service_may_use_the_ordinal(text: str, has_ordinal: bool) -> None:
    task = TaskSpec(companions=(Companion("side", container_spec=ContainerSpec(env=(f"A={text}",))),))
    assert list(ordinal_problems(ServiceSpec(task_template=task))) == []
    everywhere = ServiceSpec(task_template=task, mode=ServiceMode(global_mode=GlobalMode()))
    assert len(list(ordinal_problems(everywhere))) == has_ordinal
