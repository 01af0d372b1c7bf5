"""Autoscaling settings in flags and stack files: parsing, formatting and validation."""

import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from lib.specs.builders import a_service_spec
from msgspec.structs import replace

from pyswarm.cli.compose import parse_stack
from pyswarm.common.specs.autoscale import KEYS, format_autoscale, parse_autoscale
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import Autoscale, ReplicatedJob

ALL = Autoscale(2, 20, cpu_percent=70, memory_bytes=512 << 20, cpu_pressure_percent=20, scale_down_after_seconds=90)


def from_stack_file(deploy: str) -> Autoscale | None:
    text = f"services:\n  web:\n    image: r/web:1\n    deploy: {{{deploy}}}\n"
    return parse_stack([("s.yaml", text)], stack="s", environment={}, read_text=str).services[0].autoscale


def test_a_flag_and_a_stack_file_mean_the_same() -> None:
    assert parse_autoscale("min=2,max=20,cpu=70%,memory=512M,cpu-pressure=20%,scale_down_after=90s") == ALL
    assert parse_autoscale(format_autoscale(ALL)) == ALL
    keys = "min: 2, max: 20, cpu: 70%, memory: 512M, cpu_pressure: 20%, scale_down_after: 1m30s, x-note: a"
    assert from_stack_file(f"autoscale: {{{keys}}}, resources: {{limits: {{cpus: 1}}}}") == ALL


def test_a_setting_replaces_only_itself_and_zero_removes_a_target() -> None:
    changed = parse_autoscale("cpu=0.5,memory=0,cpu_pressure=0", ALL)
    assert changed == Autoscale(2, 20, nano_cpus=500_000_000, scale_down_after_seconds=90)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "is not KEY=VALUE"),
        ("max=2,max=3", "max is given twice"),
        ("maxi=2", "autoscale maxi: there is no such setting"),
        ("min=-1", "is not a number of replicas"),
        ("cpu=nan%", "is not a percentage"),
        ("cpu_pressure=0.2", "is not a percentage"),
        ("memory=lots", "is not a size"),
        ("scale_down_after=5", "is not a duration"),
        ("cpu=0.5", "has no max"),
        ("max=4", "has no target"),
        ("min=0,max=4,cpu=0.5", "min is 0"),
        ("min=5,max=4,cpu=0.5", "max 4 is less than min 5"),
        ("max=1000001,cpu=0.5", "too large"),
        ("max=4,memory=80%", "80%, but the service has neither a memory reservation nor a limit"),
        ("max=4,memory=80", "memory target is too small"),
        ("max=4,cpu=70", "7000% of the limit"),
        ("max=4,cpu=95%", "95% of the limit, so usage can never exceed it"),
        ("max=4,cpu_pressure=100%", "cpu_pressure is 100%"),
        ("max=4,cpu=90%,scale_down_after=25h", "scale_down_after is 90000 seconds"),
    ],
)
def test_bad_settings_get_a_cause_and_a_remedy(text: str, cause: str) -> None:
    spec = a_service_spec(limits=Resources(nano_cpus=10**9))
    with pytest.raises(InvalidArgument, match=cause) as caught:
        validate_service_spec(replace(spec, autoscale=parse_autoscale(text)))
    assert caught.value.remedy


@pytest.mark.parametrize("value", [float("nan"), float("inf"), -1.0])
@pytest.mark.parametrize("field", ["cpu_percent", "memory_percent", "cpu_pressure_percent", "scale_down_after_seconds"])
def test_numbers_that_only_the_api_can_send_are_refused(field: str, value: float) -> None:
    spec = a_service_spec(reserve_cpus=1, reserve_memory_bytes=1 << 30)
    with pytest.raises(InvalidArgument, match="autoscale"):
        validate_service_spec(replace(spec, autoscale=replace(Autoscale(1, 4, cpu_percent=50), **{field: value})))


def test_only_replicated_services_are_autoscaled() -> None:
    for spec in (a_service_spec(is_global=True), a_service_spec(job=ReplicatedJob())):
        with pytest.raises(InvalidArgument, match="service cannot be autoscaled"):
            validate_service_spec(replace(spec, autoscale=parse_autoscale("max=4,cpu=1")))


@pytest.mark.parametrize(
    ("deploy", "cause"),
    [
        ("autoscale: {max: 4, cpu: many}", r"s.yaml:4:\d+: services.web.deploy.autoscale.cpu: .* not a number of CPUs"),
        ("autoscale: {max: 4, cpus: 1}", "unknown key services.web.deploy.autoscale.cpus"),
        ("autoscale: true", "autoscale must be a mapping"),
        ("autoscale: {max: 4, cpu: 70%}", "s.yaml:.*70%, but the service has neither"),
    ],
)
def test_errors_in_a_stack_file_have_a_position(deploy: str, cause: str) -> None:
    with pytest.raises(InvalidStackFile, match=cause):
        from_stack_file(deploy)


@pytest.mark.long
@settings(max_examples=examples(150), derandomize=True)
@given(st.dictionaries(st.sampled_from(KEYS), st.text("0123456789.%e-msG ²", max_size=6), min_size=1, max_size=2))
def test_any_text_is_accepted_or_refused_cleanly(values: dict[str, str]) -> None:
    with contextlib.suppress(InvalidArgument):
        autoscale = parse_autoscale(",".join(f"{key}={value}" for key, value in values.items()), ALL)
        validate_service_spec(replace(a_service_spec(reserve_cpus=1), autoscale=autoscale))
        assert parse_autoscale(format_autoscale(autoscale)).max_replicas == autoscale.max_replicas
