"""What a service's keys mean in a Compose project, where that differs from `stack deploy`."""

from pathlib import Path

import pytest
from lib.projects.project_folder import Folder

from pyswarm.cli.compose import parse_stack
from pyswarm.cli.compose.conventions.pull_policy import PullPolicy, pull_policies
from pyswarm.common.template.placeholders import render_placeholders
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import FailureAction, RestartCondition, UpdateOrder


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    return Folder(tmp_path, monkeypatch)


def with_web(folder: Folder, keys: str, rest: str = "") -> Folder:
    return folder.write({"compose.yaml": f"services:\n  web: {{image: a, {keys}}}\n{rest}"})


def web(folder: Folder, keys: str, rest: str = "") -> ServiceSpec:
    return with_web(folder, keys, rest).stack().services[0]


def test_a_variable_without_a_value_unsets_the_images(folder: Folder):
    stack = with_web(folder, "environment: [NOT_SET_ANYWHERE, EMPTY=]").stack()
    assert (stack.services[0].task_template.container_spec.env, stack.warnings) == (("NOT_SET_ANYWHERE", "EMPTY="), ())


def test_harmless_keys_give_no_warning_and_change_nothing(folder: Folder):
    database = "  db: {image: db}\n"
    expected = web(folder, "volumes: ['/a:/a:ro', '/b:/b'], depends_on: [db], ports: ['80']", database)
    keys = """expose: [80], attach: false, develop: {watch: []}, pull_policy: never, runtime: runc, cpu_count: 2,
        volumes: ['/a:/a:ro,z', '/b:/b:cached'], depends_on: {db: {restart: true}}, security_opt: ['label:disable'],
        ports: [{target: 80, app_protocol: http}]"""
    stack = with_web(folder, keys, f"{database}version: '3'\nname: shop").stack()
    assert (stack.services[0], stack.warnings) == (expected, ())


@pytest.mark.parametrize(
    ("command", "words", "is_cut"),
    [
        (r'echo "a\nb\q" c\ d', ("echo", "a\nbq", "c d"), False),
        ('echo $$(date +%s) `a b` "" # c', ("echo", "$(date +%s)", "`a b`", "", "#", "c"), False),
        ("sh -c 'a \\n && b';", ("sh", "-c", "a \\n && b"), False),
        ("a && b", ("a",), True),
        ("a 2>&1", ("a",), True),
    ],
)
def test_a_command_is_split_as_compose_splits_it(folder: Folder, command: str, words: tuple[str, ...], is_cut: bool):
    stack = folder.write({"compose.yaml": f"services:\n  a:\n    image: a\n    command: |\n      {command}\n"}).stack()
    assert (stack.services[0].task_template.container_spec.args, bool(stack.warnings)) == (words, is_cut)


def test_a_no_break_space_between_words_gets_a_warning(folder: Folder):
    assert "no-break space" in with_web(folder, "command: serve now\xa0--fast").stack().warnings[0]
    assert not with_web(folder, "command: echo 10\xa0km").stack().warnings


def test_braces_in_a_variable_are_text_unless_they_name_the_task(folder: Folder):
    spec = web(folder, "environment: ['A={{.Level}} {{ user }}', 'B={{.Task.Slot}}']")
    variables = [render_placeholders(text, {".Task.Slot": "1"}) for text in spec.task_template.container_spec.env]
    assert variables == ["A={{.Level}} {{ user }}", "B=1"]


def test_only_secrets_that_a_container_uses_are_stored(folder: Folder):
    secrets = "secrets: {a: {file: a.txt}, b: {content: b}, npm: {environment: NOT_SET_ANYWHERE}}"
    stack = with_web(folder, "secrets: [a], environment: {B: {secret: b}}, user: npm", secrets).stack()
    assert [(data.name, data.file) for data in stack.secrets] == [("shop_a", f"{folder.path}/a.txt"), ("shop_b", "")]


def test_a_long_name_is_shortened_but_not_by_stack_deploy(folder: Folder):
    keys = ["a" * 60 + suffix for suffix in "12"]
    text = f"services: {{{keys[0]}: {{image: a}}, {keys[1]}: {{image: a, depends_on: [{keys[0]}]}}}}"
    first, second = folder.write({"compose.yaml": text}).stack().services
    assert (len(first.name), second.depends_on[0].service) == (63, first.name)
    assert first.name != second.name
    assert "a name of at most 1 characters" in folder.error(name="b" * 55)
    with pytest.raises(InvalidStackFile, match="the service name is too long: 66 characters"):
        parse_stack([("a.yml", text)], stack="shop", environment={})


def test_the_nvidia_runtime_requests_gpus_and_others_are_refused(folder: Folder):
    assert web(folder, "runtime: nvidia") == web(folder, "gpus: all")
    assert "do not have runsc" in with_web(folder, "runtime: runsc").error()


def test_pull_policies(folder: Folder):
    policies = {
        "": PullPolicy.MISSING,
        "pull_policy: every_2h": PullPolicy.ALWAYS,
        "pull_policy: build": PullPolicy.BUILD,
    }
    assert {keys: pull_policies(with_web(folder, keys).load())["web"] for keys in policies} == policies
    assert "Did you mean always?" in with_web(folder, "pull_policy: allways").error()


@pytest.mark.parametrize(
    ("keys", "condition"),
    [
        ("", RestartCondition.ON_FAILURE),
        ("restart: no", RestartCondition.NONE),
        ("restart: unless-stopped", RestartCondition.ANY),
        ("deploy: {restart_policy: {delay: 1s}}", RestartCondition.ANY),
    ],
)
def test_without_restart_a_service_may_complete(folder: Folder, keys: str, condition: RestartCondition):
    assert web(folder, keys).task_template.restart_policy.condition is condition


def test_an_awaited_step_is_neither_retried_nor_rolled_back(folder: Folder):
    step = web(folder, "", "  app: {image: a, depends_on: {web: {condition: service_completed_successfully}}}")
    assert step.task_template.restart_policy.condition is RestartCondition.NONE
    assert (step.update_config.failure_action, step.update_config.order) == (
        FailureAction.PAUSE,
        UpdateOrder.STOP_FIRST,
    )


@pytest.mark.parametrize(
    ("keys", "order"),
    [
        ("ports: ['80:80'], volumes: ['/a:/a:ro']", UpdateOrder.START_FIRST),
        ("volumes: ['/a:/a']", UpdateOrder.STOP_FIRST),
        ("ports: [{target: 80, published: 80, mode: host}]", UpdateOrder.STOP_FIRST),
        ("network_mode: host", UpdateOrder.STOP_FIRST),
        ("devices: [/dev/ttyUSB0]", UpdateOrder.STOP_FIRST),
        ("deploy: {update_config: {order: stop-first}}", UpdateOrder.STOP_FIRST),
    ],
)
def test_updates_roll_back_and_overlap_where_that_is_safe(folder: Folder, keys: str, order: UpdateOrder):
    spec = web(folder, keys)
    assert (spec.update_config.order, spec.rollback_config.order) == (order, order)
    assert spec.update_config.failure_action is FailureAction.ROLLBACK
