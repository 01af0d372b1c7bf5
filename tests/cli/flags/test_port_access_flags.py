"""A port's address means the same in files and flags, and 0.0.0.0 becomes the label that all clients keep."""

import pytest
from lib.specs.builders import a_service_spec

from pyswarm.cli.compose import parse_stack
from pyswarm.cli.flags.service_spec import changed_spec
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import ServiceSpec

PUBLIC, PRIVATE = "com.pyswarm.ports.public", "com.pyswarm.ports.private"


def parse(*keys: str) -> ServiceSpec:
    files = [(f"{n}.yaml", f"services: {{db: {{image: db, {text}}}}}") for n, text in enumerate(keys)]
    return parse_stack(files, stack="shop", environment={}).services[0]


@pytest.mark.parametrize(
    ("files", "label"),
    [
        (["ports: ['5432:5432']"], None),
        (["ports: ['${UNSET:-}:5432:5432']"], None),
        (["ports: ['0.0.0.0:15432:5432']"], "5432/tcp"),
        (["ports: ['5432:5432', '[::]:5432:5432']"], "5432/tcp"),
        (["ports: [{target: 5432, host_ip: 0.0.0.0}]"], "5432/tcp"),
        (["ports: ['5432:5432']", "ports: ['0.0.0.0:5432:5432']"], "5432/tcp"),
        (["ports: ['0.0.0.0:5432:5432']", "ports: ['5432:5432']"], None),
    ],
)
def test_a_wildcard_address_becomes_the_label(files: list[str], label: str | None) -> None:
    spec = parse(*files)
    assert (spec.labels.get(PUBLIC), [port.host_ip for port in spec.endpoint_spec.ports]) == (label, [""])


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        (f"ports: ['80:80'], labels: {{{PRIVATE}: '80'}}", "put it under deploy.labels"),
        (f"ports: ['0.0.0.0:80:80'], deploy: {{labels: {{{PRIVATE}: '80'}}}}", "both public and private"),
        (f"network_mode: host, deploy: {{labels: {{{PRIVATE}: '80'}}}}", "on the host's network"),
        ("ports: ['localhost:80:80']", "is not a port"),
        ("ports: ['10000-20000/udp']", "publishes 10,001 ports"),
    ],
)
def test_a_restriction_that_would_not_hold_is_refused(keys: str, message: str) -> None:
    with pytest.raises(InvalidStackFile, match=message):
        parse(keys)


def test_the_labels_follow_publish_add_and_publish_rm() -> None:
    spec = a_service_spec("db", labels={PRIVATE: "80,81"})
    spec = changed_spec(spec, {"publish_add": ["80:80", "81:81", "0.0.0.0:5432:5432", "127.0.0.1:90:90"]}, {})
    assert spec.labels == {PRIVATE: "80,81", PUBLIC: "5432/tcp"}
    assert [port.host_ip for port in spec.endpoint_spec.ports] == ["", "", "", "127.0.0.1"]

    spec = changed_spec(spec, {"publish_add": ["0.0.0.0:80:80"], "publish_rm": ["5432"]}, {})
    assert spec.labels == {PRIVATE: "81/tcp", PUBLIC: "80/tcp"}


def test_a_port_that_is_removed_and_added_without_an_address_is_no_longer_declared_public() -> None:
    spec = changed_spec(a_service_spec("db"), {"publish_add": ["0.0.0.0:5432:5432"]}, {})
    assert changed_spec(spec, {"publish_add": ["5432:5432"], "publish_rm": ["5432"]}, {}).labels == {}
