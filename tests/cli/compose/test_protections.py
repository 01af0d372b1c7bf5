"""A setting that restricts a service is applied or refused. Only settings that protect nothing may be ignored."""

import pytest

from pyswarm.cli.compose import StackFile, known_keys, parse_stack
from pyswarm.proto.errors import InvalidStackFile

BRIDGE = "com.docker.network.bridge."
HARMLESS_IF_IGNORED = {
    *("app_protocol", "attach", "build", "cgroupns_mode", "consistency", "container_name", "develop", "expose"),
    *(
        "external_links",
        "ipv4_address",
        "ipv6_address",
        "mac_address",
        "name",
        "pull_refresh_after",
        "restart",
        "selinux",
    ),
}


def parsed(keys: str, option: str = "") -> StackFile:
    network = f"{{driver_opts: {{{BRIDGE}{option}}}}}" if option else "{}"
    text = f"services:\n  vpn: {{image: a}}\n  web: {{image: a, {keys}}}\nnetworks: {{default: {network}}}\n"
    return parse_stack([("f", text)], stack="s", environment={}, read_text=read_text)


def read_text(file: str) -> str:
    if file != "broken.json":
        raise FileNotFoundError(2, "No such file or directory", file)
    return "{not JSON"


def test_every_ignored_key_is_known_to_protect_nothing() -> None:
    sections = [each for each in vars(known_keys).values() if isinstance(each, known_keys.KnownKeys)]
    assert {key for section in sections for key in section.ignored} == HARMLESS_IF_IGNORED


@pytest.mark.parametrize(
    ("keys", "message", "remedy"),
    [
        ("network_mode: 'service:vpn'", "would run outside the network of vpn", "sidecars"),
        ("network_mode: 'container:vpn'", "would run outside the network of vpn", "sidecars"),
        ("network_mode: 'service:vpn', networks: [default]", "would run outside the network of vpn", "sidecars"),
        ("network_mode: tunnel", "would run outside the network tunnel", "networks: [tunnel]"),
        ("network_mode: none, ports: ['80:80']", "none cannot be combined with ports", "Remove ports"),
        ("network_mode: none, networks: [default]", "none cannot be combined with networks", "Remove networks"),
        ("userns_mode: auto, privileged: true", "cannot be combined with privileged", "userns_mode: host"),
        ("userns_mode: auto, network_mode: host", "cannot be combined with the host's network", "userns_mode: host"),
        ("userns_mode: keep-id", "must be one of auto, host", "auto"),
        ("storage_opt: {inodes: 9}", "storage_opt: unknown storage option 'inodes'", "size=1G"),
        ("storage_opt: {size: much}", "is not a size", "512m"),
        ("storage_opt: {size: 20}", "20 bytes is out of range", "16 MiB"),
        ("security_opt: [seccomp=gone.json]", "gone.json: No such file", "default profile"),
        ("security_opt: [seccomp=broken.json]", "seccomp", "default profile"),
        ("security_opt: ['apparmor=a b']", "a b", "default profile"),
        ("security_opt: ['apparmor=']", "apparmor=", "default profile"),
        ("security_opt: [{seccomp: strict.json}]", "must be a string", "default profile"),
        ("sidecars: {a: {image: a, security_opt: [seccomp=gone.json]}}", "gone.json", "default profile"),
    ],
)
def test_a_restriction_that_cannot_be_applied_is_refused(keys: str, message: str, remedy: str) -> None:
    with pytest.raises(InvalidStackFile) as raised:
        parsed(keys)
    assert raised.value.message.startswith("f:3:")
    assert message in raised.value.message
    assert remedy in raised.value.remedy


@pytest.mark.parametrize(
    "option",
    [
        "enable_icc: 'false'",
        "enable_ip_masquerade: 0",
        "host_binding_ipv4: 127.0.0.1",
        "gateway_mode_ipv4: isolated",
        "gateway_mode_ipv6: routed",
        "inhibit_ipv4: 'true'",
    ],
)
def test_a_bridge_option_that_restricts_traffic_is_refused(option: str) -> None:
    with pytest.raises(InvalidStackFile, match=f"f:4:.*{BRIDGE}{option.partition(':')[0]} is not supported"):
        parsed("", option)


@pytest.mark.parametrize(
    "option", ["name: br0", "enable_icc: 'true'", "host_binding_ipv4: 0.0.0.0", "gateway_mode_ipv4: nat"]
)
def test_other_bridge_options_are_ignored(option: str) -> None:
    (warning,) = parsed("", option).warnings
    assert "is ignored: an overlay network has no bridge" in warning


@pytest.mark.parametrize("keys", ["storage_opt: {}", "storage_opt: {size: ''}", "userns_mode: ''", "network_mode: ''"])
def test_a_value_that_restricts_nothing_changes_nothing(keys: str) -> None:
    assert (parsed(keys).services, parsed(keys).warnings) == (parsed("").services, ())


def test_an_address_does_not_count_if_a_later_file_replaces_its_port() -> None:
    base = "services: {web: {image: a, ports: ['127.0.0.1:8080:80']}}"
    files = [("base", base), ("production", "services: {web: {ports: ['8080:80']}}")]
    stack = parse_stack(files, stack="s", environment={})
    assert stack.warnings == ()
    (web,) = stack.services
    assert [(port.published_port, port.host_ip) for port in web.endpoint_spec.ports] == [(8080, "")]
