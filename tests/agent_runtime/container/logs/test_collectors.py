"""The GELF and fluentd log drivers: what they send, and that a container need not wait for its collector."""

import asyncio
import gzip
import json
import socket
import zlib
from collections.abc import Callable

import msgspec
import pytest
from lib.runtime.log_receivers import datagrams_at, listening
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.agent_runtime.container.logs import relay as log_relay
from pyswarm.agent_runtime.container.logs.fluentd import FluentdSink, fluentd_event
from pyswarm.agent_runtime.container.logs.format import Line
from pyswarm.agent_runtime.container.logs.gelf import GelfSink, packets
from pyswarm.agent_runtime.container.logs.relay import Relay
from pyswarm.common.specs.log_settings import LogSettings, log_settings
from pyswarm.proto.model.spec import LogDriver
from pyswarm.proto.v1 import types_pb2 as types

TIMESTAMP = 1700000000.123456


def gelf(**options: str) -> LogSettings:
    given = {f"gelf-{name.replace('_', '-')}": value for name, value in options.items()}
    return log_settings(LogDriver("gelf", {"gelf-address": "udp://h:1", **given}))


@pytest.mark.parametrize(
    ("kind", "unpacked"), [("gzip", gzip.decompress), ("zlib", zlib.decompress), ("none", lambda data: data)]
)
def test_a_short_message_is_one_packet(kind: str, unpacked: Callable[[bytes], bytes]) -> None:
    (packet,) = packets(b"hello", gelf(compression_type=kind), b"12345678")
    assert unpacked(packet) == b"hello"


def test_a_long_message_is_sent_in_numbered_chunks() -> None:
    message = bytes(range(256)) * 400
    sent = list(packets(message, gelf(compression_type="none"), b"12345678"))
    assert {packet[:10] for packet in sent} == {b"\x1e\x0f12345678"}
    assert [(packet[10], packet[11]) for packet in sent] == [(number, len(sent)) for number in range(len(sent))]
    assert b"".join(packet[12:] for packet in sent) == message
    assert max(map(len, sent)) <= 1420
    longer = list(packets(message * 2, gelf(compression_type="none"), b"12345678"))
    assert b"".join(packet[12:] for packet in longer) == message * 2
    assert len(longer) <= 128, "more are not allowed"
    assert max(map(len, longer)) <= 8192
    assert list(packets(message * 11, gelf(compression_type="none"), b"12345678")) == []


async def test_gelf_over_tcp_ends_each_message_with_a_zero_byte() -> None:
    async with listening() as (port, received):
        sink = GelfSink(log_settings(LogDriver("gelf", {"gelf-address": f"tcp://127.0.0.1:{port}"})), {"_tag": "t"})
        await sink.open()
        await sink.send(
            [Line(TIMESTAMP, "stdout", b"one"), Line(TIMESTAMP, "stdout", b""), Line(TIMESTAMP, "stderr", b"tw\xff")]
        )
        sink.close()
        first, second, rest = (await received()).split(b"\0")
    gelf_message = json.loads(first)
    assert gelf_message.pop("host")
    assert gelf_message == {
        "version": "1.1",
        "short_message": "one",
        "timestamp": 1700000000.123,
        "level": 6,
        "_tag": "t",
    }
    assert (json.loads(second)["short_message"], json.loads(second)["level"], rest) == ("tw\ufffd", 3, b"")


def test_an_event_for_fluentd_has_its_time_in_seconds_or_exactly() -> None:
    def event(*, has_sub_seconds: bool) -> list[object]:
        line = Line(TIMESTAMP, "stderr", b"hi")
        data = fluentd_event(line, {"container_id": "c"}, tag="t", has_sub_seconds=has_sub_seconds)
        decoded: list[object] = msgspec.msgpack.decode(data)
        return decoded

    assert event(has_sub_seconds=False) == ["t", 1700000000, {"container_id": "c", "source": "stderr", "log": "hi"}]
    exact = event(has_sub_seconds=True)[1]
    assert isinstance(exact, msgspec.msgpack.Ext)
    assert (exact.code, exact.data) == (0, (1700000000).to_bytes(4, "big") + (123456000).to_bytes(4, "big"))


async def test_lines_wait_for_a_fluentd_that_is_not_there_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_relay, "REOPEN_SECONDS", 0.01)
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    settings = log_settings(LogDriver("fluentd", {"fluentd-address": f"127.0.0.1:{port}", "fluentd-async": "true"}))
    async with asyncio.TaskGroup() as tasks:
        relay = Relay("c", FluentdSink(settings, "t", {}), settings, tasks)
        await relay.open()
        relay.begin()
        relay.append(b"early\n", "stdout", TIMESTAMP)
        async with listening(port) as (_, received):
            relay.append(b"late\n", "stdout", TIMESTAMP)
            relay.close()
            data = await received()
    assert 0 < data.find(b"early") < data.find(b"late")


async def test_an_unreachable_required_fluentd_is_named_in_the_error() -> None:
    settings = log_settings(LogDriver("fluentd", {"fluentd-address": "127.0.0.1:1"}))
    async with asyncio.TaskGroup() as tasks:
        relay = Relay("c", FluentdSink(settings, "t", {}), settings, tasks)
        with pytest.raises(OSError, match="cannot reach the fluentd at"):
            await relay.open()


@pytest.mark.long
@pytest.mark.kernel
async def test_a_containers_lines_reach_graylog_with_its_metadata(host: RuntimeHost) -> None:
    async with datagrams_at(("127.0.0.1", 0)) as receiver:
        port = receiver.socket.getsockname()[1]
        options = {"gelf-address": f"udp://127.0.0.1:{port}", "labels": "tier"}
        wanted = types.LogDriver(name="gelf", options=options)
        await host.start("prints", "sh", "-c", "echo one", log_driver=wanted, labels={"tier": "front"})
        received = json.loads(gzip.decompress(await receiver.next()))
    assert (received["short_message"], received["_command"], received["_tier"]) == ("one", "sh -c echo one", "front")
    assert (received["_container_id"], received["_image_name"], received["_created"][-1]) == ("prints", "rootfs", "Z")
