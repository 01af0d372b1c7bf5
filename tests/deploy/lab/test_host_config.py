"""A host's config.toml gets the lab's settings at each boot, and keeps the user's."""

import tomllib

import pytest

from pyswarm.deploy.lab.host_config import merge_config

BASE = 'insecure-registries = ["registry:5000"]\ncgroup-parent = "pyswarm-lab/lab/m1"\n'
PROXY = "builds.use-proxy = true\n"


@pytest.mark.parametrize(
    "edited",
    [
        pytest.param(f"{BASE}# mine\n[network]\npublish-ipv6 = false\n", id="a new section"),
        pytest.param(BASE.replace('"registry:5000"', '"registry:5000", "other:80"'), id="a changed value"),
        pytest.param(BASE.replace("\n", "\r\n"), id="other line ends"),
        pytest.param("labels = [", id="a mistake, which the node reports"),
    ],
)
def test_an_edited_file_stays_as_it_is(edited: str) -> None:
    assert merge_config(edited, previous=BASE, wanted=BASE) == edited


def test_a_replaced_file_gets_the_hosts_own_cgroup_back() -> None:
    merged = merge_config("[network]\npublish-ipv6 = false", previous=BASE, wanted=BASE)
    assert tomllib.loads(merged) == tomllib.loads(BASE) | {"network": {"publish-ipv6": False}}


def test_the_uplinks_settings_come_and_go_beside_an_edit() -> None:
    edited = f"{BASE}[network]\npublish-ipv6 = false\n"
    connected = merge_config(edited, previous=BASE, wanted=BASE + PROXY)
    assert tomllib.loads(connected) == tomllib.loads(edited) | {"builds": {"use-proxy": True}}
    assert merge_config(connected, previous=BASE + PROXY, wanted=BASE) == edited
