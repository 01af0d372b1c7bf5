"""From options to parameters, and what is refused before AWS is asked."""

from ipaddress import IPv4Address

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.aws.deployment import PACKAGE, PUBLIC_KEY, options_of
from lib.aws.template import TemplateEvaluator, load
from lib.harness.examples import examples

from pyswarm.deploy.aws import config
from pyswarm.deploy.aws.slots import with_stable_port_slots
from pyswarm.deploy.machines.cloud_options import Access
from pyswarm.deploy.machines.interface import Artefact, DeployError, DesiredCluster

ARTEFACT = Artefact(PACKAGE, "a" * 64, path="/p")


def test_the_generated_parameters_match_those_of_the_template() -> None:
    options = options_of(publish=["1-2/udp", "80"], publish_from="0.0.0.0/0", network="10.127.0.0/16", spot="true")
    wanted = config.parse_config(options, ARTEFACT)
    lasting = config.immutable_parameters_of(wanted, zones=["a", "b"], public_key=PUBLIC_KEY)
    parameters = config.parameters_of(wanted, DesiredCluster("shop", 3, 0, ARTEFACT), package_url="s3://b/k") | lasting
    assert TemplateEvaluator(load(), parameters, "stack/shop/1").parameters == parameters
    assert tuple(lasting) == config.IMMUTABLE_PARAMETERS
    assert [lasting[f"Zone{n}"] for n in (1, 2, 3)] == ["a", "b", "a"]


@pytest.mark.parametrize(
    ("name", "image", "size", "user"),
    [
        ("pyswarm_1_arm64.deb", "debian/release/12/latest/arm64", "t4g.medium", "admin"),
        ("renamed.deb", "debian/release/12/latest/amd64", "t3.medium", "admin"),
    ],
)
def test_the_package_chooses_the_image_and_the_size(name: str, image: str, size: str, user: str) -> None:
    wanted = config.parse_config(options_of(), Artefact(name, "a" * 64, path="/p"))
    assert image in wanted.image
    assert (wanted.sizes, config.user_of(wanted.image)) == ((size,), user)


def test_os_chooses_the_image_of_a_new_stack_and_cannot_change_it() -> None:
    assert "ubuntu/server/24.04" in config.parse_config(options_of(os="ubuntu"), ARTEFACT).image
    image = config.parse_config(options_of(os="ubuntu-26.04"), ARTEFACT).image
    assert config.parse_config(options_of(os="ubuntu"), ARTEFACT, stack_image=image).image == image
    for other in ("debian", "ubuntu-24.04"):
        with pytest.raises(DeployError, match="needs a new deployment"):
            config.parse_config(options_of(os=other), ARTEFACT, stack_image=image)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"stop_after": "4h", "spot": "true"}, "would delete the spot workers"),
        ({"stop_after": "4h", "auto_replace": "true"}, "--no-auto-replace"),
        ({"stop_after": "4h", "auto_replace": []}, "--no-auto-replace"),
        ({"os": "ubuntu", "system": "debian-13"}, "conflicts"),
        ({"instance_profile": "arn:aws:iam::1:instance-profile/a"}, "invalid --instance-profile"),
        ({"manager_size": "big"}, "invalid instance type"),
        ({"disk_size": "9"}, "invalid --disk-size"),
        ({"disk_size": "٣٠"}, "invalid --disk-size"),
        ({"network": "10.128.0.0/16"}, "Containers use"),
        ({"system": "amazon-linux-2023"}, "cannot install a .deb"),
        ({"system": "plan9"}, "Use one of debian-12"),
        ({"admin_from": [f"203.0.113.{n}" for n in range(5)]}, "allows at most 4"),
        ({"publish": "1000-3000", "publish_from": "0.0.0.0/0"}, "would open 2377"),
        ({"publish": "4789/udp", "publish_from": "0.0.0.0/0"}, "would open 4789"),
        ({"load_balancer": "true"}, "no port to forward"),
        ({"load_balancer": "true", "publish": "80-81", "publish_from": "0.0.0.0/0"}, "not the range 80-81/tcp"),
        ({"registry": "shops.azurecr.io"}, "no identity for the registry"),
    ],
)
def test_bad_options_are_refused_with_a_remedy(options: dict[str, str], words: str) -> None:
    with pytest.raises(DeployError, match=words) as caught:
        config.parse_config(options_of(**options), ARTEFACT)
    assert caught.value.remedy


def test_a_key_type_that_ec2_does_not_support_is_rejected() -> None:
    with pytest.raises(DeployError, match="not support keys of type ecdsa"):
        config.immutable_parameters_of(
            config.parse_config(options_of(), ARTEFACT), zones=["a"], public_key="ecdsa-sha2 AAAA"
        )


_SLOTS = [f"Publish{n}" for n in range(1, 7)]
_PORTS = st.permutations([*"abcdefgh", *[""] * 6]).map(lambda texts: dict(zip(_SLOTS, texts, strict=False)))


@settings(max_examples=examples(40))
@given(_PORTS, _PORTS)
def test_a_port_that_stays_never_moves_to_another_rule(wanted: dict[str, str], there: dict[str, str]) -> None:
    placed = with_stable_port_slots(wanted, there)
    assert sorted(placed.values()) == sorted(wanted.values())
    assert all(placed[slot] == port for slot, port in there.items() if port and port in wanted.values())


def test_on_a_failed_stack_a_new_port_takes_an_empty_parameter_or_is_refused() -> None:
    def slots(*ports: str) -> dict[str, str]:
        return dict(zip(_SLOTS, [*ports, *[""] * 6], strict=False))

    assert with_stable_port_slots(slots("b"), slots("a"), can_replace=False) == slots("", "b")
    with pytest.raises(DeployError, match="g cannot take the place of f"):
        with_stable_port_slots(slots(*"abcdeg"), slots(*"abcdef"), can_replace=False)


def test_a_listener_keeps_its_parameter_when_its_protocol_changes() -> None:
    wanted, there = {"Listener1": "53/TCP_UDP/53", "Listener2": ""}, {"Listener1": "", "Listener2": "53/UDP/22"}
    assert with_stable_port_slots(wanted, there) == {"Listener1": "", "Listener2": "53/TCP_UDP/53"}


@pytest.mark.parametrize(
    ("network", "own", "words"),
    [
        ("0.0.0.0/0", "203.0.113.7", "whole internet"),
        ("198.51.100.0/24", "203.0.113.7", "add --admin-from 203.0.113.7"),
        ("192.168.1.0/24", None, "no public address"),
        ("203.0.113.0/24", "203.0.113.7", None),
    ],
)
def test_admin_from_gives_a_warning_if_it_excludes_the_caller_or_allows_everyone(
    network: str, own: str | None, words: str | None
) -> None:
    warnings = config.access_warnings(Access((network,), (), ()), own_address=IPv4Address(own) if own else None)
    assert [words in each for each in warnings if words] == [True] * len(warnings) == [True] * bool(words)


@pytest.mark.parametrize("system", config.SYSTEMS)
def test_the_tarball_fits_every_system_and_a_stack_keeps_its_system(system: str) -> None:
    tarball = Artefact("pyswarm-1-linux-x86_64.tar.gz", "a" * 64, path="/p")
    created = config.parse_config(options_of(system=system), tarball)
    assert config.parse_config(options_of(), tarball, stack_image=created.image) == created
    assert config.user_of(created.image) == config.SYSTEMS[system].user
