"""`service update --…-rm`: every spelling of what is there removes it, and what is not there is refused by name."""

from typing import Any

import pytest
from lib.specs.builders import a_service_spec
from msgspec.structs import replace

from pyswarm.cli.commands.services.update import update
from pyswarm.cli.flags.service_spec import changed_spec
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.spec import (
    ConfigReference,
    ContainerSpec,
    EndpointSpec,
    Mount,
    Placement,
    PortConfig,
    SecretReference,
    ServiceSpec,
)


def a_full_spec() -> ServiceSpec:
    container = ContainerSpec(
        image="a", env=("A=1",), labels={"tier": "x"}, mounts=(Mount(target="/data/"),), extra_hosts=("db:10.0.0.1",),
        secrets=(SecretReference("s1", "key.2"),), configs=(ConfigReference("c1", "site"),), dns_servers=("10.0.0.2",),
        sysctls={"net.core.somaxconn": "1"},
    )  # fmt: skip
    spec = a_service_spec(container=container)
    placement = Placement(
        constraints=("node.role == worker",), preferences=("node.labels.zone",), affinities=("service != db",)
    )
    return replace(
        spec,
        labels={"team": "y"},
        task_template=replace(spec.task_template, placement=placement),
        endpoint_spec=EndpointSpec(ports=(PortConfig(target_port=443, published_port=8443),)),
    )


@pytest.mark.parametrize(
    ("flag", "texts"),
    [
        ("env_rm", ("A", "A=1")),
        ("label_rm", ("team", "team=y")),
        ("container_label_rm", ("tier",)),
        ("mount_rm", ("/data/", "/data", "/data/.")),
        ("secret_rm", ("key.2", "key", "s1")),
        ("config_rm", ("site", "c1")),
        ("constraint_rm", ("node.role == worker", "node.role==worker", "NODE.ROLE ==worker")),
        ("affinity_rm", ("service != db", "service!=db")),
        ("placement_pref_rm", ("spread=node.labels.zone",)),
        ("publish_rm", ("443", "443/tcp", "8443:443", "published=8443,target=443")),
        ("host_rm", ("db", "db:10.0.0.1", "db=10.0.0.1")),
        ("dns_rm", ("10.0.0.2",)),
        ("sysctl_rm", ("net.core.somaxconn", "net.core.somaxconn=1")),
    ],
)
def test_a_value_is_removed_in_any_syntax(flag: str, texts: tuple[str, ...]) -> None:
    spec = a_full_spec()
    changed = {changed_spec(spec, {flag: (text,)}, {}) != spec for text in texts}
    assert changed == {True}
    assert len({repr(changed_spec(spec, {flag: (text,)}, {})) for text in texts}) == 1


def test_removing_a_missing_value_lists_the_existing_ones() -> None:
    flags: dict[str, Any] = {"mount_rm": ("/date", "/data"), "env_rm": ("B",), "secret_rm": ("kee",)}
    with pytest.raises(NotFound) as raised:
        changed_spec(a_full_spec(), flags, {})
    assert raised.value.message.splitlines() == [
        "--env-rm B: not found in the service",
        "--mount-rm /date: not found in the service",
        "--secret-rm kee: not found in the service",
    ]
    assert raised.value.remedy.splitlines() == [
        "--env-rm: existing values: A.",
        "--mount-rm: existing values: /data/.",
        "--secret-rm: existing values: key.2.",
    ]


@pytest.mark.parametrize("flag", [each.name for each in update.params if each.name and each.name.endswith("_rm")])
def test_no_rm_flag_silently_removes_nothing(flag: str) -> None:
    with pytest.raises(NotFound, match=f"--{flag.replace('_', '-')} 81: not found in the service"):
        changed_spec(a_full_spec(), {flag: ("81",)}, {})
