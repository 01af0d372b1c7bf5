"""`depends_on` in every syntax, unsatisfiable dependencies, and the output for Docker."""

from typing import Any

import pytest
import yaml

from pyswarm.cli.compose import StackFile, merged_text, parse_stack
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import Dependency
from pyswarm.proto.model.states import RestartCondition, StartCondition

OTHERS = "  db: {image: db}\n  first: {image: first, deploy: {mode: replicated-job}}\n"


def parsed(*texts: str) -> StackFile:
    return parse_stack([(f"f{n}", text) for n, text in enumerate(texts)], stack="s", environment={})


def web(depends_on: str) -> str:
    return f"services:\n  web: {{image: web, depends_on: {depends_on}}}\n{OTHERS}"


def awaiting_step(keys: str) -> str:
    depends_on = "{step: {condition: service_completed_successfully}}"
    return f"services:\n  web: {{image: web, depends_on: {depends_on}}}\n  step: {{image: step, {keys}}}\n"


def of_web(found: StackFile) -> tuple[Dependency, ...]:
    return next(spec.depends_on for spec in found.services if spec.name == "s_web")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[db]", [("s_db", StartCondition.STARTED, False)]),
        ("{db: {condition: service_started}}", [("s_db", StartCondition.STARTED, False)]),
        ("{db: }", [("s_db", StartCondition.STARTED, False)]),
        ("{db: {condition: service_healthy, required: true}}", [("s_db", StartCondition.HEALTHY, False)]),
        (
            "{db: {condition: service_healthy, required: false}, first: {condition: service_completed_successfully}}",
            [("s_db", StartCondition.HEALTHY, True), ("s_first", StartCondition.COMPLETED, False)],
        ),
        ("{elsewhere: {condition: service_healthy, required: false}}", [("s_elsewhere", StartCondition.HEALTHY, True)]),
        ("[]", []),
    ],
)
def test_every_syntax_gives_the_dependencies(text: str, expected: list[Any]) -> None:
    found = parsed(web(text))
    assert of_web(found) == tuple(Dependency(*each) for each in expected)
    assert found.warnings == ()


def test_dependencies_of_several_files_are_merged_in_either_syntax() -> None:
    more = "services: {web: {depends_on: {first: {condition: service_completed_successfully}}}}"
    assert [each.service for each in of_web(parsed(web("[db]"), more))] == ["s_db", "s_first"]
    later = "services: {web: {depends_on: [db, first]}}"
    names = {each.service: each.condition for each in of_web(parsed(web("{db: {condition: service_healthy}}"), later))}
    assert names == {"s_db": StartCondition.HEALTHY, "s_first": StartCondition.STARTED}


@pytest.mark.parametrize(
    ("text", "place", "message", "remedy"),
    [
        ("{db: {condition: ready}}", "f0:2:50", "must be one of service_started, service_healthy", ""),
        ("{db: {when: now}}", "f0:2:39", "unknown key services.web.depends_on.db.when", "Valid here"),
        ("db", "f0:2:33", "services.web.depends_on must be a list", ""),
    ],
)
def test_an_impossible_dependency_is_rejected_with_its_location(
    text: str, place: str, message: str, remedy: str
) -> None:
    with pytest.raises(InvalidStackFile) as refused:
        parsed(web(text))
    assert refused.value.message.startswith(f"{place}: ")
    assert message in refused.value.message
    assert remedy in refused.value.remedy


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("[dbb, db]", "f0:2:34: services.web.depends_on is ignored: no such service: dbb. Did you mean db?"),
        (
            "[web, db]",
            "f0:2:21: services.web.depends_on is ignored: web waits for web, so none of them would ever start",
        ),
    ],
)
def test_a_file_that_docker_deploys_is_deployed_with_a_warning(text: str, warning: str) -> None:
    found = parsed(web(text))
    assert found.warnings == (warning,)
    assert [each.service for each in of_web(found)] == ["s_db"]


def test_a_dependency_cycle_is_reported_in_order() -> None:
    circle = {"a": "b", "b": "c", "c": "a", "d": "a"}
    text = "services:\n" + "".join(f"  {n}:\n    image: i\n    depends_on: [{o}]\n" for n, o in circle.items())
    found = parsed(text)
    (warning,) = found.warnings
    ways = ("a waits for b waits for c waits for a", "b waits for c waits for a waits for b")
    assert any(way in warning for way in (*ways, "c waits for a waits for b waits for c")), warning
    assert [len(spec.depends_on) for spec in found.services] == [0, 0, 0, 1], "who only waits for the circle still does"


@pytest.mark.parametrize("keys", ["restart: always", "deploy: {restart_policy: {delay: 1s}}"])
def test_a_dependency_that_restarts_after_completion_causes_a_warning(keys: str) -> None:
    (warning,) = parsed(awaiting_step(keys)).warnings
    assert warning.startswith("f0:3:9: services.step is restarted whenever it completes")


def test_restart_on_a_dependency_causes_a_warning() -> None:
    (warning,) = parsed(web("{db: {condition: service_healthy, restart: true}}")).warnings
    assert "services.web.depends_on.db.restart is ignored" in warning
    assert parsed(web("{db: {condition: service_healthy, restart: false}}")).warnings == ()


def test_the_merged_file_has_a_list_for_docker_and_keeps_the_conditions() -> None:
    text = web("{db: {condition: service_healthy, required: false}, first: {condition: service_started}}")
    made = merged_text([("f0", text)], environment={})
    service = yaml.safe_load(made)["services"]["web"]
    assert service["depends_on"] == ["db", "first"]
    assert service["x-depends-on"]["db"] == {"condition": "service_healthy", "required": False}
    assert parsed(made).services == parsed(text).services
    assert "x-depends-on" not in merged_text([("f0", web("[db]"))], environment={})


@pytest.mark.parametrize(
    ("keys", "condition"),
    [
        ("", RestartCondition.NONE),
        ("restart: ''", RestartCondition.NONE),
        ("deploy: {replicas: 2}", RestartCondition.NONE),
        ("restart: on-failure", RestartCondition.ON_FAILURE),
        ("deploy: {mode: replicated-job}", RestartCondition.ANY),
    ],
)
def test_a_service_that_is_awaited_until_it_completes_is_not_restarted_by_default(
    keys: str, condition: RestartCondition
) -> None:
    stack = parsed(awaiting_step(keys))
    assert [spec.task_template.restart_policy.condition for spec in stack.services] == [RestartCondition.ANY, condition]
    assert stack.warnings == ()
    assert parsed(merged_text([("f0", awaiting_step(keys))], environment={})).services == stack.services
