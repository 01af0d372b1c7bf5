"""A translated container's process gets the variables and arguments that the kubelet would give it."""

import json
import random
import re
from typing import Any

import pytest
from lib.kubernetes.kubernetes_pods import Translated, config_map, pod_with, refusal, secret, translated

from pyswarm.common.specs.variable_expansion import expand_command, with_expanded_probes
from pyswarm.common.template.placeholders import PLACEHOLDERS, render_placeholders

VALUES = {name: f"<{name}>" for name in PLACEHOLDERS} | {".Task.Ordinal": "2", ".Task.Address": "10.0.0.7"}


def process_of(result: Translated) -> tuple[dict[str, str], tuple[str, ...]]:
    """Return the variables and the command line after the node has filled in placeholders, secrets and references."""
    main = result.main
    secrets = {each.variable: result.payloads[each.secret_name].decode() for each in main.secrets if each.variable}
    env, words = tuple(render_placeholders(line, VALUES) for line in main.env), (*main.command, *main.args)
    if main.expand_variables:
        env, words = expand_command(env, words, secrets)
    return secrets | dict(line.split("=", 1) for line in env), words


def field(name: str, path: str) -> str:
    return f'{{name: {name}, valueFrom: {{fieldRef: {{fieldPath: "{path}"}}}}}}'


def test_env_replaces_env_from_and_each_value_sees_only_the_variables_before_it() -> None:
    container = """envFrom: [{configMapRef: {name: a}}, {secretRef: {name: b}}, {configMapRef: {name: a}, prefix: P_}],
        env: [{name: EARLY, value: $(X)$(LATE)}, {name: X, value: $(X)+}, {name: LATE, value: late}, {name: EMPTY}]"""
    objects = config_map("a", "{X: one, Z: plain, RAW: $(X)$$}"), secret("b", "{Z: hidden}")
    env, _ = process_of(translated(pod_with(container), *objects))
    assert env == {
        "X": "one+",
        "Z": "hidden",
        "RAW": "$(X)$$",
        "EARLY": "one$(LATE)",
        "LATE": "late",
        "EMPTY": "",
        "P_X": "one",
        "P_Z": "plain",
        "P_RAW": "$(X)$$",
    }


def test_references_to_constants_need_nothing_of_the_node() -> None:
    main = translated(pod_with("env: [{name: P, value: '80'}], command: [run], args: ['-p$(P)', $$(P), $(date)]")).main
    assert (main.command, main.args, main.expand_variables) == (("run",), ("-p80", "$(P)", "$(date)"), False)


def test_a_secret_inside_a_value_stays_out_of_the_spec() -> None:
    container = """env: [{name: PW, valueFrom: {secretKeyRef: {name: db, key: pw}}},
        {name: URL, value: 'pg://u:$(PW)@db'}], args: [$(URL)]"""
    result = translated(pod_with(container), secret("db", "{pw: hunter2}"))
    assert process_of(result) == ({"PW": "hunter2", "URL": "pg://u:hunter2@db"}, ("pg://u:hunter2@db",))
    assert "hunter2" not in repr(result.task)


@pytest.mark.long
def test_random_environments_match_a_model_of_the_kubelet() -> None:
    randomness = random.Random(1)
    fragments = ["$(A)", "$(B)", "$(C)", "$(D)", "$", "$$", "$(", ")", "{", "{{", "}}", "{{.Task.ID}}", '"', "x", " "]

    def text() -> str:
        return "".join(randomness.choices(fragments, k=randomness.randint(0, 4)))

    def expand(value: str, variables: dict[str, str]) -> str:
        return re.sub(r"\$\$|\$\(([^)]*)\)", lambda m: "$" if m[0] == "$$" else variables.get(m[1], m[0]), value)

    for _ in range(150):
        plain, hidden = {"A": text()}, {"B": text(), "k": "s" + text()}
        expected, env = plain | hidden, []
        for name in randomness.choices("ABCD", k=randomness.randint(1, 6)):
            written = text()
            entry, value = randomness.choice(
                [
                    *[({"value": written}, expand(written, expected))] * 3,
                    ({"valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}, hidden["k"]),
                    ({"valueFrom": {"secretKeyRef": {"name": "s", "key": "no", "optional": True}}}, None),
                    ({"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}, "10.0.0.7"),
                ]
            )
            env.append({"name": name, **entry})
            expected |= {} if value is None else {name: value}
        args, probe = [text(), text()], ["probe", text()]
        container: dict[str, Any] = {
            "envFrom": [{"configMapRef": {"name": "c"}}, {"secretRef": {"name": "s"}}],
            "env": env,
            "args": args,
            "livenessProbe": {"exec": {"command": probe}},
        }
        objects = config_map("c", json.dumps(plain)), secret("s", json.dumps(hidden))
        result = translated(pod_with(json.dumps(container)[1:-1]), *objects)
        actual, words = process_of(result)
        assert {name: value for name, value in actual.items() if "PYSWARM" not in name} == expected, container
        assert words == tuple(expand(word, expected) for word in args), container
        as_written = {entry["name"]: entry.get("value", "") for entry in env}
        assert with_expanded_probes(result.main).healthcheck.test[2] == expand(probe[1], as_written), container


def test_missing_optional_objects_and_keys_set_nothing() -> None:
    container = """envFrom: [{secretRef: {name: none, optional: true}}, {configMapRef: {name: c}}], env: [
        {name: A, valueFrom: {configMapKeyRef: {name: c, key: none, optional: yes}}},
        {name: B, valueFrom: {secretKeyRef: {name: none, key: k, optional: true}}}]"""
    result = translated(pod_with(container), config_map("c", "{A: kept}", binary="{BINARY: YQ==}"))
    assert process_of(result)[0] == {"A": "kept"}


def test_the_downward_api_gives_constants_and_placeholders() -> None:
    paths = {
        "metadata.name": "web-2",
        "metadata.namespace": "default",
        "metadata.uid": "<.Task.ID>",
        "metadata.labels['app']": "web",
        "metadata.labels['apps.kubernetes.io/pod-index']": "2",
        "metadata.labels['statefulset.kubernetes.io/pod-name']": "web-2",
        "metadata.annotations['absent']": "",
        "spec.nodeName": "<.Node.Hostname>",
        "spec.serviceAccountName": "default",
        "status.podIP": "10.0.0.7",
        "status.hostIP": "<.Node.Address>",
    }
    env = ", ".join(field(f"V{number}", path) for number, path in enumerate(paths))
    variables, words = process_of(translated(pod_with(f"env: [{env}], args: [$(V0).peers]"), kind="StatefulSet"))
    assert (list(variables.values()), words) == (list(paths.values()), ("web-2.peers",))


def test_resource_fields_are_rounded_up_to_their_divisor() -> None:
    selectors = ("limits.cpu", "limits.cpu, divisor: 1m", "requests.cpu, divisor: '0'", "requests.memory, divisor: 1Mi")
    env = ", ".join(
        f"{{name: V{number}, valueFrom: {{resourceFieldRef: {{resource: {selector}}}}}}}"
        for number, selector in enumerate((*selectors, "limits.memory"))
    )
    result = translated(pod_with(f"env: [{env}], resources: {{limits: {{cpu: 1500m}}, requests: {{memory: 100M}}}}"))
    assert result.main.env == ("V0=2", "V1=1500", "V2=2", "V3=96")
    assert "env[4].valueFrom.resourceFieldRef is ignored: the container has no such limit" in result.warnings


def test_references_to_service_variables_are_resolved() -> None:
    service = (
        "{apiVersion: v1, kind: Service, metadata: {name: my-db}, spec: {selector: {app: web}, ports: [{port: 9}]}}"
    )
    container = "args: ['$(MY_DB_SERVICE_HOST):$(MY_DB_SERVICE_PORT)']"
    assert translated(pod_with(container), service).main.args == ("my-db:9",)
    assert "$(" in translated(pod_with(container, "enableServiceLinks: false"), service).main.args[0]


def test_variables_that_double_each_other_are_refused() -> None:
    env = ", ".join(["{name: A, value: x}", *["{name: A, value: $(A)$(A)}"] * 80])
    assert "env expands to more than" in refusal(pod_with(f"env: [{env}]"))


@pytest.mark.parametrize(
    ("variable", "expected"),
    [
        ("{name: A, valueFrom: {configMapKeyRef: {name: c, key: prot}}}", "Did you mean port?"),
        ("{name: A, valueFrom: {secretKeyRef: {name: absent, key: k}}}", "absent"),
        ("{name: A, valueFrom: {secretKeyRef: {name: s, key: binary}}}", "contains a NUL byte"),
        ("{name: A, value: x, valueFrom: {fieldRef: {fieldPath: metadata.name}}}", "cannot be combined with value"),
        ("{name: A=B}", "invalid variable name"),
        ("{value: x}", "env[0].name is missing"),
        (field("A", "status.podIp"), "Did you mean status.podIP?"),
        (field("A", "metadata.labels"), "is not available in a variable"),
    ],
)
def test_a_variable_that_kubernetes_could_not_set_is_refused(variable: str, expected: str) -> None:
    objects = config_map("c", "{port: '1'}"), secret("s", r'{binary: "a\0b"}')
    assert expected in refusal(pod_with(f"env: [{variable}]"), *objects)
