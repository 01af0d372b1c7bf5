"""Fuzz tests: whatever a client sends is either parsed or rejected, never an internal error."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from lib.docker_api import engine_routes
from lib.harness.examples import examples

from pyswarm.engine.http import websocket
from pyswarm.engine.http.connection import dispatch_as_root, serve_connection
from pyswarm.engine.http.target import read_target
from pyswarm.engine.node import Node
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.paths import NodePaths

FEW = settings(max_examples=examples(40), deadline=None)


def made_of(*chunks: bytes) -> st.SearchStrategy[bytes]:
    return st.lists(st.sampled_from(chunks) | st.binary(max_size=3), max_size=14).map(b"".join)


class ScriptedWire:
    def __init__(self, chunks: list[bytes]) -> None:
        self.chunks, self.written = [chunk for chunk in chunks if chunk], b""

    async def read(self) -> bytes:
        return self.chunks.pop(0) if self.chunks else b""

    def unread(self, data: bytes) -> None:
        self.chunks[:0] = [data] if data else []

    async def write(self, data: bytes) -> None:
        self.written += data

    def end_writing(self) -> None: ...

    def close(self) -> None: ...


@FEW
@given(
    st.sampled_from([b"POST /t/typed", b"POST /t/echo", b"POST /t/cat", b"GET /t/", b"GET /v1.", b"GET "]),
    made_of(b"/", b"..", b"%", b"%00", b"?all=", b"41") | st.just(b""),
    made_of(
        b"Content-Length: ",
        b"2",
        b"-1",
        b"\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"Expect: 100-continue\r\n",
        b"Content-Type: application/json\r\n",
    ),
    made_of(b"2\r\n", b"{}", b"\r\n", b"0\r\n\r\n", b"ffffffffffffffffff"),
    st.integers(1, 200),
)
def test_no_request_causes_an_internal_error(begin: bytes, path: bytes, headers: bytes, body: bytes, size: int) -> None:
    sent = begin + path + b" HTTP/1.1\r\nHost: d\r\n" + headers + b"\r\n" + body
    wire = ScriptedWire([sent[at : at + size] for at in range(0, len(sent), size)])
    asyncio.run(serve_connection(wire, engine_routes.router(), Node(NodePaths(Path("/nowhere"))), dispatch_as_root))
    assert wire.written.startswith(b"HTTP/1.1 ")
    assert b"HTTP/1.1 500" not in wire.written


@FEW
@given(
    st.lists(st.sampled_from(["/", ".", "v1.", "41", "a", "%", "%2f", "%2e", "%ff", "?", "&", "=", "http://"])).map(
        "".join
    )
)
@example("*")
def test_a_client_is_redirected_at_most_once(target: str) -> None:
    with suppress(InvalidArgument):
        redirect_to = read_target(target, (1, 44)).redirect_to
        assert not redirect_to or (
            not redirect_to.startswith("//") and not read_target(redirect_to, (1, 44)).redirect_to
        )


def masked(opcode: int, data: bytes, mask: bytes = b"\x01\x02\x03\x04") -> bytes:
    plain = websocket.message(opcode, data)
    head = bytearray(plain[: len(plain) - len(data)])
    head[1] |= 0x80
    return bytes(head) + mask + bytes(byte ^ mask[at % 4] for at, byte in enumerate(data))


@FEW
@given(st.lists(st.binary(max_size=200), max_size=4), st.integers(1, 50))
@example([b"x" * 70_000], 9999)
def test_websocket_parsing_does_not_depend_on_chunk_boundaries(messages: list[bytes], size: int) -> None:
    sent = b"".join(masked(2, each) + masked(9, b"hi") for each in messages) + masked(8, b"") + masked(2, b"late")
    reader = websocket.Reader()
    taken = [reader.feed(sent[at : at + size]) for at in range(0, len(sent), size)]
    assert b"".join(payload for payload, _ in taken) == b"".join(messages)
    assert b"".join(pongs for _, pongs in taken) == b"\x8a\x02hi" * len(messages)
    assert reader.close_code == websocket.NORMAL


@FEW
@given(st.lists(made_of(b"\x82", b"\x89", b"\xff", b"\xfe", b"\x80")))
def test_the_websocket_buffer_stays_small(chunks: list[bytes]) -> None:
    reader = websocket.Reader()
    for chunk in chunks:
        reader.feed(chunk)
        assert len(reader._partial_frame) < 140


@pytest.mark.parametrize(
    "sent", [b"\x82\x01a", b"\x89\xfe", b"\xc2\x81"], ids=["unmasked", "a long ping", "compressed"]
)
def test_an_invalid_frame_closes_the_websocket(sent: bytes) -> None:
    reader = websocket.Reader()
    assert (reader.feed(sent), reader.close_code) == ((b"", b""), websocket.PROTOCOL_ERROR)


def test_the_accept_key_matches_rfc_6455() -> None:
    assert websocket.accept_key("dGhlIHNhbXBsZSBub25jZQ==") == "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
