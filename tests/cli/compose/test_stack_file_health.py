"""Checks and hooks in a stack file."""

from typing import Any

import pytest

from pyswarm.cli.compose import parse_stack
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig


def web(*lines: str) -> ContainerSpec:
    text = "services:\n  web:\n    image: web:1\n" + "".join(f"    {line}\n" for line in lines)
    (spec,) = parse_stack([("shop.yaml", text)], stack="shop", environment={}).services
    return spec.task_template.container_spec


@pytest.mark.parametrize(
    ("written", "test"),
    [
        ("test: curl -f localhost || exit 1", ("CMD-SHELL", "curl -f localhost || exit 1")),
        ('test: ["CMD", "curl", "-f", "localhost"]', ("CMD", "curl", "-f", "localhost")),
        ('test: ["NONE"]', ("NONE",)),
        ("disable: true", ("NONE",)),
        ('test: ["HTTP", "8080/healthz"]', ("HTTP", "8080/healthz")),
        ('test: ["TCP", "5432"]', ("TCP", "5432")),
    ],
)
def test_a_test_is_read_in_every_spelling(written: str, test: Any):
    assert web("healthcheck:", f"  {written}").healthcheck.test == test


def test_a_check_is_read_with_all_its_keys():
    keys = ("  test: ok", "  interval: 1m30s", "  timeout: 10s", "  retries: 3", "  start_period: 40s")
    expected = HealthConfig(("CMD-SHELL", "ok"), 90.0, 10.0, 3, 40.0, 5.0)
    assert web("healthcheck:", *keys, "  start_interval: 5s").healthcheck == expected
    assert web("readiness:", *keys, "  start_interval: 5s").readiness == expected


@pytest.mark.parametrize(
    ("written", "command"),
    [
        ("nginx -s quit; sleep 1", ("/bin/sh", "-c", "nginx -s quit; sleep 1")),
        ('["flush", "--all"]', ("flush", "--all")),
    ],
)
def test_a_hook_and_a_delay_before_the_stop_are_read(written: str, command: tuple[str, ...]):
    container = web("pre_stop:", f"  - command: {written}", "drain_delay: 2s")
    assert (container.pre_stop, container.drain_delay_seconds) == (command, 2.0)


@pytest.mark.parametrize("command", ['""', '" "', "[]", "${HOOK:-}"])
def test_a_hook_with_an_empty_command_is_ignored_with_a_warning(command: str):
    text = f"services:\n  web:\n    image: web:1\n    pre_stop:\n      - command: {command}\n"
    stack = parse_stack([("shop.yaml", text)], stack="shop", environment={})
    assert stack.services[0].task_template.container_spec.pre_stop == ()
    assert list(stack.warnings) == ["shop.yaml:5:9: services.web.pre_stop is ignored: its command is empty"]


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        (
            ("healthcheck:", "  test: [curl, localhost]"),
            "must be a string, or a list that begins with",
        ),
        (("healthcheck:", "  tset: ok"), r"unknown key services\.web\.healthcheck\.tset"),
        (("pre_stop:", "  - command: a", "  - command: b"), "must be a list of one hook"),
        (("pre_stop:", "  - command: a", "    user: root"), r"pre_stop\.user is not supported"),
        (("pre_stop:", "  - {}"), r"pre_stop has no command"),
        (("healthcheck:", '  test: ["TCP", "http"]'), "invalid target 'http'"),
    ],
)
def test_invalid_settings_are_rejected(lines: tuple[str, ...], message: str):
    with pytest.raises((InvalidStackFile, InvalidArgument), match=message):
        web(*lines)


def test_a_later_file_replaces_a_test_as_a_whole():
    first = "services:\n  web:\n    image: web:1\n    healthcheck: {test: [CMD, a, b], retries: 5}\n"
    second = "services:\n  web:\n    healthcheck: {test: [CMD, c]}\n"
    (spec,) = parse_stack([("a.yaml", first), ("b.yaml", second)], stack="shop", environment={}).services
    assert spec.task_template.container_spec.healthcheck == HealthConfig(("CMD", "c"), retries=5)
