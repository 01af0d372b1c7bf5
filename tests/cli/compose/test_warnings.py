"""A stack file gets one warning for each kind of cause, however often it occurs."""

import pytest

from pyswarm.cli.compose import parse_stack


def warnings_of(text: str) -> tuple[str, ...]:
    return parse_stack([("f", text)], stack="s", environment={}).warnings


def test_many_unset_variables_give_one_line_that_names_the_first_few() -> None:
    names = "".join(f"      - V{number}\n" for number in range(400))
    assert warnings_of(f"services:\n  web:\n    image: a\n    environment:\n{names}") == (
        "f:5:9: variable V0 is not set: leaving it out (also V1, V2, V3, V4, V5, V6, V7, V8 and 391 more)",
    )


def test_a_variable_that_is_used_in_many_places_is_named_once() -> None:
    assert warnings_of("services: {a: {image: a, user: $U}, b: {image: b, user: $U}}") == (
        "f:1:32: variable U is not set: using an empty string",
    )


def test_each_kind_has_its_own_line() -> None:
    keys = "image: a, container_name: x, expose: [80]"
    names, ports = warnings_of(f"services: {{a: {{{keys}}}, b: {{{keys}}}}}")
    assert names.startswith("f:1:26: services.a.container_name is ignored: ")
    assert names.endswith(" (also services.b.container_name)")
    assert ports.startswith("f:1:45: services.a.expose is ignored: ")


@pytest.mark.long
@pytest.mark.parametrize(
    "keys",
    [
        "build: .",
        "depends_on: {job: {restart: true}}",
        "depends_on: [absent]",
        "links: [absent]",
        "network_mode: host, networks: [default]",
        "networks: {default: {ipv4_address: 10.0.0.5}}",
        "pre_start: [{command: x}]",
        "restart: always, deploy: {restart_policy: {delay: 1s}}",
        "security_opt: ['label:disable']",
        "shm_size: large",
        "volumes: ['/a:/b:z']",
        "volumes: [{type: bind, source: /a, target: /b, bind: {create_host_path: perhaps}}]",
    ],
)
def test_a_cause_that_many_services_share_gives_one_line(keys: str) -> None:
    services = "".join(f"  s{number}: {{image: a, {keys}}}\n" for number in range(12))
    (warning,) = warnings_of(f"services:\n  job: {{image: a}}\n{services}")
    assert warning.endswith(" and 3 more)")


@pytest.mark.parametrize(
    ("first", "second", "reason"),
    [
        ("member_group: ''", "", "it is empty"),
        ("member_group: mq, mode: global", "", "only replicated services"),
        ("member_group: mq, mode: replicated-job", "member_group: mq, replicas: 2", "only replicated services"),
        ("member_group: mq", "member_group: qm, replicas: 2", "no other replica of this file is in group mq"),
        ("member_group: mq", "member_group: mq", ""),
        ("member_group: mq, replicas: 3", "", ""),
        ("member_group: none", "member_group: none, mode: global", ""),
    ],
)
def test_a_member_group_without_effect_is_named(first: str, second: str, reason: str) -> None:
    warnings = warnings_of(f"services: {{a: {{image: a, deploy: {{{first}}}}}, b: {{image: b, deploy: {{{second}}}}}}}")
    expected = f"services.a.deploy.member_group is ignored: {reason}"
    assert [expected in warning for warning in warnings] == ([True] if reason else [])
