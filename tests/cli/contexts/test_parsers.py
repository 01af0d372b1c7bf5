"""Credentials, managers' addresses and ssh destinations, as users paste them."""

import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from pyswarm.cli.contexts.addresses import parse_address, parse_ssh_destination
from pyswarm.cli.contexts.credentials import Credentials, format_credentials, parse_credentials
from pyswarm.cli.input_files import decode_token
from pyswarm.proto.errors import InvalidArgument


def test_credentials_survive_editors_and_shells(credentials: Credentials) -> None:
    line = format_credentials(credentials)
    wrapped = "\r\n".join(line[start : start + 76] for start in range(0, len(line), 76))
    for text in (
        line,
        f" {line}\r\n",
        f'"{line}"',
        wrapped,
        *(decode_token(line.encode(each)) for each in ("utf-8-sig", "utf-16")),
    ):
        assert parse_credentials(text, source="it") == credentials
    assert "PRIVATE" not in repr(credentials)


def test_damaged_credentials_are_refused_without_quoting_them(credentials: Credentials) -> None:
    line, draw = format_credentials(credentials), random.Random(1)
    damaged = [line[:end] for end in range(10, len(line), 7)] + [line + "AAAA", line + line]
    damaged += [format_credentials(replace(credentials, **{field: "x"})) for field in ("key_pem", "roots_pem")]
    damaged += [format_credentials(replace(credentials, addresses=()))]
    for _ in range(200):
        at = draw.randrange(9, len(line) - 1)
        damaged.append(line[:at] + draw.choice("é\0%") + line[at + 1 :])
    for text in damaged:
        with pytest.raises(InvalidArgument, match=r"^it is damaged") as refusal:
            parse_credentials(text, source="it")
        assert refusal.value.__cause__ is None


@pytest.mark.parametrize(
    ("text", "cause"),
    [("", "is empty"), ("SWMINV-1-a-b", "an invitation"), ("SWMCRD-2-a", "unsupported version"), ("x", "not begin")],
)
def test_other_text_is_not_taken_for_credentials(text: str, cause: str) -> None:
    with pytest.raises(InvalidArgument, match=cause):
        parse_credentials(text, source="it")


@pytest.mark.parametrize(
    ("text", "expected"), [("m1", "m1:2377"), ("10.0.0.1:99", "10.0.0.1:99"), ("fd00::1", "[fd00::1]:2377")]
)
def test_addresses_get_the_default_port(text: str, expected: str) -> None:
    assert str(parse_address(text)) == expected


@pytest.mark.parametrize(
    "text", ["", "-oX=y", "unix", "unix:/run/a", "tcp://m1", "a b", "m1:65535", "m1\n", "SWMINV-1"]
)
def test_only_host_names_and_ip_addresses_are_managers(text: str) -> None:
    with pytest.raises(InvalidArgument):
        parse_address(text)


@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("ssh://Bastion", "-- Bastion"),
        ("ssh://me@corp.example@b:2222", "-l me@corp.example -p 2222 -- b"),
        ("ssh://[fd00::1]:22", "-p 22 -- fd00::1"),
    ],
)
def test_an_ssh_host_is_always_an_argument(text: str, arguments: str) -> None:
    destination = parse_ssh_destination(text)
    assert (" ".join(destination.arguments), str(destination)) == (arguments, text)


@pytest.mark.parametrize(
    "text", ["b", "ssh://", "ssh://-oX=y", "ssh://-l@b", "ssh://me:secret@b", "ssh://b/a", "ssh://b:0", "ssh://$(a)"]
)
def test_invalid_ssh_destinations_are_refused_without_quoting_them(text: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^invalid ssh destination\n"):
        parse_ssh_destination(text)


def test_random_text_never_becomes_an_option() -> None:
    draw, accepted = random.Random(2), 0
    for _ in range(3000):
        text = "".join(draw.choices("aa11-@:[]./ %\n٣", k=draw.randrange(7)))
        with suppress(InvalidArgument):
            assert not str(parse_address(text)).startswith("-")
        with suppress(InvalidArgument):
            destination = parse_ssh_destination(f"ssh://{text}")
            assert not destination.host.startswith("-")
            assert not destination.user.startswith("-")
            accepted += 1
    assert accepted > 100
