"""A viewer reads no value of a variable in commands, and no header of a hook, however they got there."""

import pytest
from lib.kubernetes.kubernetes_pods import config_map, pod_with, translated
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.manager.api.access import values
from pyswarm.manager.api.access.redaction import redact
from pyswarm.manager.api.access.values import without_substituted_values
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.users import UserRole

CONTAINER = """
env: [{name: PASSWORD, value: 'planted {{one}} $x'}, {name: DIRECTORY, value: planted-two}, %s],
envFrom: [{configMapRef: {name: settings}}],
command: [sh, -c, 'login -p$(TOKEN) && exec server'],
args: ['--password=$(PASSWORD)', '$(TOKEN)', --verbose, '$(POD)'],
livenessProbe: {exec: {command: [check, '$(PASSWORD)']}},
readinessProbe: {httpGet: {port: 80, httpHeaders: [{name: Authorization, value: planted-four}]}},
lifecycle: {preStop: {httpGet: {port: 80, path: /quit, httpHeaders: [{name: X-Key, value: "it's planted"}]}}},
volumeMounts: [{name: data, mountPath: /data, subPathExpr: '$(DIRECTORY)'}]
"""


@pytest.mark.parametrize(
    "variable", ["{name: POD, value: web}", "{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}"]
)
def test_a_viewer_reads_nothing_that_a_manifest_substituted(variable: str) -> None:
    pod = pod_with(CONTAINER % variable, "volumes: [{name: data, emptyDir: {}}]")
    stored = translated(pod, config_map("settings", "{TOKEN: planted-three}")).main
    service = a_service(container=stored)
    service = replace(service, previous_spec=service.spec)
    for subject in (service, a_revision(service)):
        assert "planted" not in repr(redact(subject, UserRole.VIEWER, None))
        assert redact(subject, UserRole.OPERATOR, None) == subject
    shown = redact(service, UserRole.VIEWER, None).spec.task_template.container_spec
    assert shown.command == ("sh", "-c", "login (hidden) && exec server")
    assert shown.args[:3] == ("--password=(hidden)", "(hidden)", "--verbose")
    assert shown.pre_stop[2].count("--header 'X-Key: (hidden)' http://127.0.0.1:80/quit") == 2


@pytest.mark.parametrize(
    ("values", "word", "shown"),
    [
        (["admin"], "--admin-port=81", "?"),
        (["abcd", "cdef"], "x abcdef y", "x ? y"),
        (["a=bcd"], "a=bcd", "?"),
        (["1", "s"], "/bin/sh 127.0.0.1 --workers=1 s", "/bin/sh 127.0.0.1 --workers=? ?"),
        (["", "other"], "text", "text"),
    ],
)
def test_what_remains_of_a_word_gives_no_hint_of_the_value(values: list[str], word: str, shown: str) -> None:
    container = ContainerSpec(env=(*(f"V={value}" for value in values), "BARE"), args=(word,))
    assert without_substituted_values(container, "?").args == (shown,)


def test_commands_that_are_too_large_to_search_are_hidden_whole() -> None:
    container = ContainerSpec(env=tuple(f"V{n}=value{n}" for n in range(3000)), args=("word " * 3000,))
    assert without_substituted_values(container, "?").args == ("?",)


@pytest.mark.parametrize(("value", "word", "shown"), [("a-a", "xa-a-a", "*"), ("a a", "a a a", "* a")])
def test_a_short_value_is_found_as_a_word_also_where_it_overlaps_itself(value: str, word: str, shown: str) -> None:
    assert without_substituted_values(ContainerSpec(env=(f"A={value}",), args=(word,)), "*").args == (shown,)


def test_commands_that_are_too_long_to_search_keep_only_their_empty_words(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(values, "SEARCH_STEPS_MAX", 0)
    assert without_substituted_values(ContainerSpec(env=("A=1",), args=("b", "")), "*").args == ("*", "")
