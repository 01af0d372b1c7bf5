"""Decoding a server's HTTP/2 frames: in any chunks, and with any damage."""

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.proto.codec.http2 import Reply, ReplyDecoder, Unsupported, encode_call

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY = 0, 1, 3, 4, 6, 7
seeded = settings(derandomize=True, deadline=None, max_examples=examples(150), database=None)


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def field(name: bytes, value: bytes) -> bytes:
    return b"\x40" + bytes((len(name),)) + name + bytes((len(value),)) + value


def trailers(block: bytes) -> bytes:
    return frame(HEADERS, 5, 1, block)


START = frame(SETTINGS, 0, 0) + frame(HEADERS, 4, 1, b"\x20\x88" + field(b"content-type", b"application/grpc"))
OK = field(b"grpc-status", b"0")
BODY = frame(DATA, 0, 1, b"\0\0\0\0\x05he") + frame(DATA, 0, 1, b"llo")
RESPONSE = START + frame(PING, 0, 0, b"12345678") + BODY + trailers(OK)


def decode(*chunks: bytes) -> tuple[Reply | None, bytes]:
    decoder = ReplyDecoder()
    acknowledgements = b"".join(decoder.feed(chunk) for chunk in chunks)
    return decoder.reply, acknowledgements


@pytest.mark.parametrize("size", [1, 2, 7, 10, 1000])
def test_a_response_is_decoded_from_chunks_of_any_size(size: int) -> None:
    reply, acknowledgements = decode(*(RESPONSE[at : at + size] for at in range(0, len(RESPONSE), size)))
    assert reply == Reply(0, "", {}, b"hello")
    assert acknowledgements == frame(SETTINGS, 1, 0) + frame(PING, 1, 0, b"12345678")


def test_a_truncated_response_is_no_reply() -> None:
    assert {decode(RESPONSE[:length])[0] for length in range(len(RESPONSE))} == {None}


def test_a_length_may_take_several_bytes() -> None:
    # 1337 = 127 + 58 + 9 * 128
    block = field(b"grpc-status", b"5") + b"\x00\x0cgrpc-message\x7f\xba\x09" + b"x" * 1337
    assert decode(trailers(block))[0] == Reply(5, "x" * 1337, {}, b"")


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(frame(RST_STREAM, 0, 1, bytes(4)), id="reset"),
        pytest.param(frame(GOAWAY, 0, 0, bytes(8)), id="goaway"),
        pytest.param(frame(DATA, 8, 1, b"\0"), id="padding"),
        pytest.param(frame(DATA, 0, 3, b"\0"), id="another stream"),
        pytest.param(frame(HEADERS, 1, 1, OK), id="continuation"),
        pytest.param(trailers(OK), id="no message"),
        pytest.param(BODY + BODY + trailers(OK), id="two messages"),
        pytest.param(frame(DATA, 0, 1, b"\1\0\0\0\1x") + trailers(OK), id="compression"),
        pytest.param(BODY + trailers(b""), id="no status"),
        pytest.param(BODY + trailers(OK + b"\xbe"), id="dynamic table"),
        pytest.param(BODY + trailers(OK + b"\x00\x01a\x81x"), id="huffman"),
        pytest.param(BODY + trailers(OK + b"\x00\x01a\x05x"), id="truncated string"),
        pytest.param(BODY + trailers(OK + field(b"a-bin", b"YQ")), id="base64"),
    ],
)
def test_anything_else_is_unsupported(data: bytes) -> None:
    with pytest.raises(Unsupported):
        decode(START + data)


@pytest.mark.parametrize(("size", "seconds"), [(16_380, 1.0), (0, 1e6)])
def test_a_call_that_needs_more_than_one_frame_or_a_longer_timeout_is_unsupported(size: int, seconds: float) -> None:
    with pytest.raises(Unsupported):
        encode_call("/a.B/C", bytes(size), timeout_seconds=seconds)


@seeded
@given(st.binary(max_size=40))
def test_no_header_block_raises_another_exception(block: bytes) -> None:
    with suppress(Unsupported):
        reply, _ = decode(START, BODY, trailers(block + OK))
        assert reply is not None


def test_damage_outside_the_message_never_changes_it() -> None:
    in_message = {RESPONSE.index(part) + offset for part in (b"he", b"llo") for offset in range(len(part))}
    for at in set(range(len(RESPONSE))) - in_message:
        for value in (0, 0x7F, 0xFF, *(RESPONSE[at] ^ 1 << bit for bit in range(8))):
            with suppress(Unsupported):
                reply, _ = decode(RESPONSE[:at], bytes((value,)), RESPONSE[at + 1 :])
                assert reply is None or reply.message == b"hello"
