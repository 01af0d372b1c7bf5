"""`networks:` of stack files, and what else in them is about networks: `network_mode`, `links`."""

import pytest
import yaml

from pyswarm.cli.compose import StackFile, merged_text, parse_stack
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import STACK_LABEL

OURS = {STACK_LABEL: "s"}
DEFAULT = NetworkSpec("s_default", OURS, "overlay")


def parse(*texts: str, **environment: str) -> StackFile:
    return parse_stack([(f"{n}.yaml", text) for n, text in enumerate(texts)], stack="s", environment=environment)


def file(web: str = "", networks: str = "", *, db: str | None = None) -> str:
    """Line 2 is the service web, line 3 db, line 4 has the networks."""
    second = "" if db is None else f"  db: {{image: db, {db}}}"
    return f"services:\n  web: {{image: web, {web}}}\n{second}\nnetworks: {networks}\n"


def names(stack_file: StackFile) -> list[dict[str, list[str]]]:
    return [{use.network_name: list(use.aliases) for use in s.task_template.networks} for s in stack_file.services]


@pytest.mark.parametrize(
    ("web", "top"), [("", ""), ("networks: []", "[]"), ("networks: {}", "{}"), ("networks: ", "~")]
)
def test_a_file_without_networks_implies_the_default_one(web: str, top: str) -> None:
    stack_file = parse(file(web, top))
    assert (names(stack_file), stack_file.networks, stack_file.warnings) == ([{"s_default": ["web"]}], (DEFAULT,), ())
    assert stack_file.implies_networks


def test_only_networks_in_use_are_created_and_validated() -> None:
    stack_file = parse(file("networks: [front, back]", "{back: , front: {name: edge}, lan: {driver: macvlan}}"))
    assert [spec.name for spec in stack_file.networks] == ["s_back", "edge"]
    assert list(names(stack_file)[0].items()) == [("edge", ["web"]), ("s_back", ["web"])]
    assert not stack_file.implies_networks


def test_default_needs_no_declaration_beside_other_networks() -> None:
    stack_file = parse(file("networks: [default, a]", "{a: }", db=""))
    assert names(stack_file) == [{"s_a": ["web"], "s_default": ["web"]}, {"s_default": ["db"]}]


@pytest.mark.parametrize(
    ("entry", "name"),
    [("{external: true}", "default"), ("{external: {name: edge}}", "edge"), ("{external: yes, name: edge}", "edge")],
)
def test_an_external_network_is_not_made_and_has_no_prefix(entry: str, name: str) -> None:
    stack_file = parse(file("", f"{{default: {entry}}}"))
    assert (names(stack_file), stack_file.networks) == ([{name: ["web"]}], ())
    assert {name: place.line for name, place in stack_file.external_networks.items()} == {name: 4}


EVERYTHING = """{default: {
  name: "${NAME}", driver: overlay, internal: "${IS}", attachable: "true", labels: [a=b], enable_ipv4: true,
  enable_ipv6: true, driver_opts: {encrypted: , com.docker.network.driver.mtu: 1400}, x-note: 1,
  ipam: {driver: default, options: {k: v}, config: [
    {subnet: "fd00:1::/64"},
    {subnet: 10.5.0.0/16, ip_range: 10.5.1.0/24, gateway: 10.5.0.254, aux_addresses: {nas: 10.5.1.9}}]}}}"""


def test_every_network_option_is_applied() -> None:
    stack_file = parse(
        file("networks: {default: {aliases: [www, web], driver_opts: {k: 1}}}", EVERYTHING), NAME="n", IS="on"
    )
    subnets = (Subnet("10.5.0.0/16", "10.5.1.0/24", "10.5.0.254", {"nas": "10.5.1.9"}), Subnet("fd00:1::/64"))
    options = {"encrypted": "", "com.docker.network.driver.mtu": "1400"}
    assert stack_file.networks == (
        NetworkSpec("n", {"a": "b", **OURS}, "overlay", options, True, True, True, subnets, {"k": "v"}),
    )
    (use,) = stack_file.services[0].task_template.networks
    assert (use.aliases, use.options, stack_file.warnings) == (("www", "web"), {"k": "1"}, ())


@pytest.mark.parametrize("name", ["host", "none"])
def test_a_built_in_network_is_named_as_external_or_as_the_mode(name: str) -> None:
    for text in (file("networks: [own]", f"{{own: {{external: true, name: {name}}}}}"), file(f"network_mode: {name}")):
        stack_file = parse(text)
        assert (names(stack_file), stack_file.networks, stack_file.external_networks, stack_file.warnings) == (
            [{name: []}],
            (),
            {},
            (),
        )


def test_bridge_mode_adds_no_network_so_that_older_tasks_are_kept() -> None:
    stack_file = parse(file("network_mode: bridge"))
    assert (names(stack_file), stack_file.networks, stack_file.warnings) == ([{}], (), ())
    assert names(parse(file("networks: [bridge]", "{bridge: {external: true}}"))) == [{"bridge": []}]


@pytest.mark.parametrize(
    ("web", "top", "message"),
    [
        ("", "{default: {driver: bridge}}", "bridge is treated as overlay"),
        ("", "{default: {driver_opts: {com.docker.network.bridge.name: br0}}}", "an overlay network has no bridge"),
        ("networks: {default: {ipv4_address: 10.0.0.5}}", "", "ipv4_address is ignored"),
        ("network_mode: default", "", "network_mode is ignored"),
        ("network_mode: host, networks: [default]", "", "the service also has networks"),
        ("network_mode: host, ports: ['8080:80']", "", "cannot map a port to another number"),
        ("network_mode: host, sysctls: [net.core.somaxconn=9]", "", "would change the node itself"),
        ("links: [elsewhere]", "", "elsewhere is not a service in this file"),
        ("links: ['web:a b']", "", "is not a valid DNS name"),
        ("links: db", "", "expected a list"),
    ],
)
def test_unusable_settings_warn_and_fall_back_to_the_default_network(web: str, top: str, message: str) -> None:
    stack_file = parse(file(web, top))
    assert (names(stack_file), stack_file.networks) == ([{"s_default": ["web"]}], (DEFAULT,))
    (warning,) = stack_file.warnings
    assert message in warning
    assert warning.startswith("0.yaml:2:" if web else "0.yaml:4:")


@pytest.mark.parametrize(
    ("web", "top", "message"),
    [
        ("", "{default: {external: true, attachable: true}}", "the network is external"),
        ("", "{default: {driver_opts: {encrypted: 'false'}}}", "any value enables encryption"),
        ("networks: {host: {aliases: [a]}}", "{host: {external: true}}", "host has no DNS"),
        ("networks: [host], ports: ['81:80']", "{host: {external: true}}", "the container's ports are the node's"),
    ],
)
def test_misleading_settings_cause_a_warning(web: str, top: str, message: str) -> None:
    (warning,) = parse(file(web, top)).warnings
    assert message in warning


@pytest.mark.parametrize(
    ("web", "top", "line", "message"),
    [
        ("networks: [frnt]", "{front: }", 2, "Did you mean front?"),
        ("networks: [host]", "", 2, "network_mode: host"),
        ("networks: front", "{front: }", 2, "must be a list"),
        ("networks: [a, host]", "{a: , host: {external: true}}", 2, "cannot be combined with other networks"),
        (
            "networks: [a, bridge]",
            "{a: {internal: true}, bridge: {external: true}}",
            2,
            "cannot be combined with other networks",
        ),
        (
            "networks: [host, bridge]",
            "{host: {external: true}, bridge: {external: true}}",
            2,
            "cannot be combined with other networks",
        ),
        ("networks: {default: {priority: 9}}", "", 2, "networks.default.priority is not supported"),
        ("networks: {default: {aliases: ['a b']}}", "", 2, "not a valid DNS name"),
        ("networks: [a, b]", "{a: {name: n}, b: {name: N}}", 4, "duplicate network name N"),
        ("", "[a]", 4, "networks must be a mapping"),
        ("", "{unused: {atachable: true}}", 4, "Did you mean attachable?"),
        ("", "{default: {driver: macvlan}}", 4, "unknown network driver 'macvlan'"),
        ("", "{default: {driver: host}}", 4, "`name: host`"),
        ("", "{default: {name: a, external: {name: b}}}", 4, "contradicts"),
        ("", "{default: {enable_ipv4: false}}", 4, "without IPv4 is not supported"),
        ("", "{default: {ipam: {driver: dhcp}}}", 4, "ipam.driver is not supported"),
        ("", "{default: {ipam: {config: [10.0.0.0/24]}}}", 4, "a list of mappings"),
        ("", "{default: {ipam: {config: [{gateway: 10.0.0.1}]}}}", 4, "has no subnet"),
        ("", "{default: {ipam: {config: [{subnet: 10.0.0.0/33}]}}}", 4, "invalid subnet"),
    ],
)
def test_invalid_settings_are_rejected_with_their_line(web: str, top: str, line: int, message: str) -> None:
    with pytest.raises(InvalidStackFile) as raised:
        parse(file(web, top))
    assert raised.value.message.startswith(f"0.yaml:{line}:")
    assert message in str(raised.value)


def test_bridge_beside_a_network_with_egress_is_dropped_with_a_warning() -> None:
    stack_file = parse(file("networks: [out, a, b]", "{out: {external: {name: bridge}}, a: {internal: true}, b: }"))
    assert (names(stack_file), stack_file.external_networks) == ([{"s_a": ["web"], "s_b": ["web"]}], {})
    (warning,) = stack_file.warnings
    assert "out in services.web.networks is ignored" in warning


def test_the_name_in_a_link_becomes_an_alias_on_the_networks_that_both_are_on() -> None:
    stack_file = parse(file("links: [db, 'db:mysql']", "{a: }", db="networks: [default, a]"))
    assert (names(stack_file)[1], stack_file.warnings) == ({"s_a": ["db"], "s_default": ["db", "mysql"]}, ())


def test_a_link_does_not_make_one_name_mean_two_services() -> None:
    stack_file = parse(file("links: ['db:peer']", db="links: ['web:peer', 'db:web']"))
    assert names(stack_file) == [{"s_default": ["web"]}, {"s_default": ["db"]}]
    assert [warning.count(".links") for warning in stack_file.warnings] == [2, 1]


def test_a_later_file_adds_networks_in_either_spelling_and_replaces_subnets() -> None:
    first = file("networks: [a, test]", "{a: {internal: true, ipam: {config: [{subnet: 10.1.0.0/24}]}}, test: }")
    second = file("networks: {a: {aliases: [www]}, b: }", "{a: {ipam: {config: [{subnet: 10.2.0.0/24}]}}, b: }")
    stack_file = parse(first, second)
    assert names(stack_file) == [{"s_a": ["www", "web"], "s_b": ["web"], "s_test": ["web"]}]
    assert (stack_file.networks[0].internal, stack_file.networks[0].subnets) == (True, (Subnet("10.2.0.0/24"),))


def test_the_merged_file_has_only_dockers_keys_and_is_equivalent() -> None:
    text = file("networks: {default: }", EVERYTHING.replace("overlay", "bridge"))
    printed = merged_text([("a", text)], environment={"NAME": "n", "IS": "on"})
    tree = yaml.safe_load(printed)
    assert tree["services"]["web"]["networks"] == {"default": None}
    assert {key: value for key, value in tree["networks"]["default"].items() if not key.startswith("x-")} == {
        "name": "n", "driver": "overlay", "internal": True, "attachable": True, "labels": ["a=b"],
        "driver_opts": {"encrypted": "", "com.docker.network.driver.mtu": 1400},
        "ipam": {"driver": "default", "config": [{"subnet": "fd00:1::/64"}, {"subnet": "10.5.0.0/16"}]},
    }  # fmt: skip
    assert parse(printed).networks == parse(text, NAME="n", IS="on").networks


@pytest.mark.parametrize(("persistent", "reserved"), [("true", {"service:s_web": "10.9.0.5"}), ("false", {})])
def test_only_a_persistent_service_gets_its_fixed_address(persistent: str, reserved: dict[str, str]):
    web = f"networks: {{default: {{ipv4_address: 10.9.0.5}}}}, deploy: {{persistent: {persistent}}}"
    stack_file = parse(file(web, "{default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}"))
    assert stack_file.networks[0].subnets[0].aux_addresses == reserved
    assert ["ipv4_address is ignored" in line for line in stack_file.warnings] == ([] if reserved else [True])


def fixed(address: str) -> str:
    return f"networks: {{default: {{ipv4_address: {address}}}}}, deploy: {{persistent: true}}"


WITH_GATEWAY = "{default: {ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.254}]}}}"


def test_a_fixed_address_survives_stack_config() -> None:
    text = file(fixed("10.9.0.5"), WITH_GATEWAY)
    printed = merged_text([("0.yaml", text)], environment={})
    assert parse(printed).networks[0].subnets[0].aux_addresses == {"service:s_web": "10.9.0.5"}


@pytest.mark.parametrize(
    ("address", "message"),
    [
        ("10.9.0.5", "the ipv4_address of s_web and the ipv4_address of s_db are both 10.9.0.5"),
        ("10.9.0.254", "the gateway and the ipv4_address of s_db are both 10.9.0.254"),
    ],
)
def test_a_fixed_address_that_is_taken_is_refused_with_both_users(address: str, message: str) -> None:
    with pytest.raises(InvalidStackFile, match=message) as raised:
        parse(file(fixed("10.9.0.5"), WITH_GATEWAY, db=fixed(address)))
    assert raised.value.remedy == "Give each a different address."
