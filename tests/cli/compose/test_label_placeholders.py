"""Placeholders for a service's own labels."""

import pytest

from pyswarm.cli.compose import parse_stack
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import ContainerSpec, VolumeSpec

STACK = '{{ index .Service.Labels "com.docker.stack.namespace"}}'


def container(body: str, *, tier: str = "gold", top: str = "") -> tuple[ContainerSpec, tuple[str, ...]]:
    deploy = f"deploy: {{labels: {{tier: '{tier}'}}}}"
    text = f"services:\n  web:\n    image: web:1\n    labels: [tier=other]\n    {deploy}\n    {body}\n{top}"
    parsed = parse_stack([("a.yaml", text)], stack="shop", environment={})
    return parsed.services[0].task_template.container_spec, parsed.warnings


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        (STACK + "_db", "shop_db"),
        ("{{index .Service.Labels `tier`}}", "gold"),
        ("{{.Service.Labels.tier}}-{{.Task.Slot}}", "gold-{{.Task.Slot}}"),
        ('{{index .Service.Labels "com.docker.stack.image"}}', "web:1"),
    ],
)
def test_a_label_of_the_service_is_filled_in_and_the_rest_left_to_the_node(written: str, meant: str) -> None:
    found, warnings = container(f"environment: {{A: '{written}'}}")
    assert (found.env, warnings) == ((f"A={meant}",), ())


def test_labels_are_filled_into_hostname_and_mounts_but_not_into_the_command() -> None:
    tier = "{{.Service.Labels.tier}}"
    volume = f"name: '{STACK}_data', driver: nas, driver_opts: {{share: '{tier}'}}, labels: {{of: '{tier}'}}"
    body = f"hostname: '{tier}'\n    command: ['{tier}']\n    volumes: ['data:/{tier}']"
    found, _ = container(body, top=f"volumes: {{data: {{{volume}}}}}")
    (mount,) = found.mounts
    assert (found.hostname, found.args, mount.source, mount.target) == ("gold", (tier,), "shop_data", "/gold")
    assert mount.volume == VolumeSpec("nas", {"share": "gold"}, {"of": "gold"})


def test_a_missing_label_is_empty_and_causes_one_warning() -> None:
    found, (warning,) = container("environment: {A: '{{.Service.Labels.zone}}', B: '{{.Service.Labels.zone}}'}")
    assert found.env == ("A=", "B=")
    assert "no label zone" in warning


@pytest.mark.parametrize(
    ("tier", "times", "message"),
    [
        pytest.param("{{.Node.ID}}", 1, "would be read as a placeholder", id="braces"),
        pytest.param("x" * 1000, 100, "more than 65536 characters", id="many times a long one"),
    ],
)
def test_a_label_that_cannot_be_filled_in_is_refused_with_the_line(tier: str, times: int, message: str) -> None:
    with pytest.raises(InvalidStackFile, match=f"a.yaml:3:.*{message}"):
        container(f"environment: {{A: '{'{{.Service.Labels.tier}}' * times}'}}", tier=tier)
