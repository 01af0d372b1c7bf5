"""A node's reported data path is passed to other nodes, so only well-formed values are stored."""

from base64 import b64encode

import pytest
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.networks.data_paths import (
    ROUTED_MAX,
    TEXT_MAX,
    sanitize_data_path,
    sanitize_problems,
)
from pyswarm.proto.model.networks import DataPath, NetworkTrouble

SOUND = DataPath("192.168.0.2", 1500, ("10.1.0.0/16",), b64encode(bytes(32)).decode(), has_overlay=True, has_mesh=True)


@pytest.mark.parametrize("address", ["192.168.0.2", "127.0.0.1", "fd00::2"])
def test_a_valid_data_path_is_unchanged(address: str):
    assert sanitize_data_path(replace(SOUND, address=address)) == replace(SOUND, address=address)


@pytest.mark.parametrize(("reported", "stored"), [("10.0.1.10", "10.0.1.10"), ("eth0", ""), ("240.0.0.1", "")])
def test_only_a_valid_local_address_is_stored(reported: str, stored: str):
    assert sanitize_data_path(replace(SOUND, local_address=reported)) == replace(SOUND, local_address=stored)


@pytest.mark.parametrize(
    "address", ["", "w1", "10.0.0.1 }", "0.0.0.0", "224.0.0.1", "240.0.0.2", "fd00::2%}", "fe80::1", "::ffff:10.0.0.1"]
)
def test_a_node_without_a_usable_address_gets_no_networks_and_the_reason_is_stored(address: str):
    path = sanitize_data_path(replace(SOUND, address=address))
    assert (path.address, path.has_overlay, path.has_mesh) == ("", False, False)
    assert repr(address) in path.lacks


@pytest.mark.parametrize(("reported", "kept"), [(-1, 576), (100, 576), (9_000, 9_000), (1 << 40, 65_535)])
def test_the_mtu_is_clamped_to_the_kernels_range(reported: int, kept: int):
    path = sanitize_data_path(replace(SOUND, mtu=reported))
    assert (path.mtu, path.has_overlay) == (kept, reported >= 576)


@pytest.mark.parametrize("key", ["no key", "é", b64encode(bytes(31)).decode(), SOUND.public_key + "\n"])
def test_a_node_with_an_invalid_key_cannot_encrypt(key: str):
    assert sanitize_data_path(replace(SOUND, public_key=key)) == replace(SOUND, public_key="")


def test_routes_are_bounded_and_invalid_or_default_ones_are_dropped():
    reported = ("0.0.0.0/1", "fd00::/64", "x", "10.1.2.3/16", "10.1.0.0/16")
    assert sanitize_data_path(replace(SOUND, routed=reported)).routed == ("10.1.0.0/16",)
    assert (
        len(sanitize_data_path(replace(SOUND, routed=tuple(f"10.{n}.0.0/16" for n in range(200)))).routed) == ROUTED_MAX
    )


def test_network_problems_are_truncated_and_free_of_control_characters():
    assert sanitize_problems([NetworkTrouble("a\x1b[2J\nb", "x" * 9_999)]) == (
        NetworkTrouble("a [2J b", "x" * TEXT_MAX),
    )
