"""The splunk log driver, against a mock HTTP Event Collector on loopback."""

import asyncio
import json
from pathlib import Path

import pytest
from lib.pki.certificates import CertificateMaker
from lib.runtime.splunk_collector import TOKEN, Collector, splunk_collector
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.container.logs import relay as log_relay
from pyswarm.agent_runtime.container.logs.drivers import target_for
from pyswarm.agent_runtime.container.logs.format import Line
from pyswarm.agent_runtime.container.logs.relay import Relay
from pyswarm.agent_runtime.container.logs.splunk import splunk_event
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.common.specs.log_settings import SplunkSettings
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


@pytest.fixture(autouse=True)
def _without_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_relay, "REOPEN_SECONDS", 0.001)


@pytest.mark.parametrize(
    ("format_", "data", "event"),
    [
        ("inline", b'{"a": 1}', {"line": '{"a": 1}', "source": "stderr", "tag": "t", "attrs": {"k": "v"}}),
        ("json", b'{"a": 1}', {"line": {"a": 1}, "source": "stderr", "tag": "t", "attrs": {"k": "v"}}),
        ("json", b'{"a": \xff', {"line": '{"a": \ufffd', "source": "stderr", "tag": "t", "attrs": {"k": "v"}}),
        ("raw", b"hello", "t k=v hello"),
        ("raw", b" \t", None),
    ],
)
def test_events_have_dockers_formats(format_: str, data: bytes, event: object) -> None:
    settings = SplunkSettings(uses_tls=False, host="h", port=1, token="t", index="web", format=format_)
    encoded = splunk_event(Line(1700000000.5, "stderr", data), settings, host="n1", tag="t", attributes={"k": "v"})
    expected = event and {"event": event, "time": "1700000000.500000", "host": "n1", "index": "web"}
    assert json.loads(encoded or b"null") == expected


def relay_to(collector: Collector, directory: Path, tasks: asyncio.TaskGroup, **options: str) -> Relay:
    given = {name.replace("_", "-"): value for name, value in options.items()}
    driver = types.LogDriver(name="splunk", options={"splunk-url": collector.url, "splunk-token": TOKEN, **given})
    config = pb.ContainerConfig(log_driver=driver, env=["APP_TIER=web", "PASSWORD=x"])
    relay = target_for(ContainerRecord("c1", config, Created(1.0, "sha256:0", (), {})), directory, tasks)
    assert isinstance(relay, Relay)
    return relay


async def test_lines_arrive_compressed_and_in_order_over_one_connection(tmp_path: Path) -> None:
    lines = [str(number) for number in range(2500)]
    async with splunk_collector() as collector, asyncio.TaskGroup() as tasks:
        relay = relay_to(collector, tmp_path, tasks, splunk_gzip="1", splunk_index_acknowledgment="1", env_regex="^APP")
        await relay.open()
        relay.begin()
        relay.append("\n".join(lines).encode(), "stdout", 1.0)
        relay.close()
    assert collector.lines == lines
    assert collector.events[0]["event"] == {"line": "0", "source": "stdout", "tag": "c1", "attrs": {"APP_TIER": "web"}}
    assert [method for method, _ in collector.requests] == ["OPTIONS", "POST", "POST", "POST"]
    assert "Authorization" not in collector.requests[0][1]
    assert collector.requests[1][1]["Content-Encoding"] == "gzip"
    assert "X-Splunk-Request-Channel" in collector.requests[1][1]
    assert len(collector.clients) == 1


async def test_an_outage_fills_a_bounded_buffer_and_blocks_nothing(tmp_path: Path) -> None:
    async with splunk_collector() as collector, asyncio.TaskGroup() as tasks:
        relay = relay_to(collector, tmp_path, tasks, splunk_verify_connection="false")
        collector.status = 503
        await relay.open()
        relay.begin()
        relay.append(b"first\n", "stdout", 1.0)
        await collector.until(lambda: len(collector.requests) >= 2)
        for _ in range(300):
            assert relay.wants_more(lambda: None)
            relay.append(b"x" * 10_000 + b"\n", "stdout", 1.0)
        collector.status = 200
        relay.close()
    assert collector.lines[0] == "first"
    assert 100 <= len(collector.lines) <= 106
    assert sum(file.stat().st_size for file in tmp_path.glob("*.stdout")) == 6 + 300 * 10_001


async def test_a_wrong_token_is_logged_without_the_token_and_the_relay_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_relay, "FLUSH_SECONDS", 0.2)
    warnings: list[object] = []
    monkeypatch.setattr(log_relay.log, "warning", lambda *words, **fields: warnings.append((words, fields)))
    async with asyncio.timeout(TIMEOUT_SECONDS), splunk_collector() as collector, asyncio.TaskGroup() as tasks:
        relay = relay_to(collector, tmp_path, tasks, splunk_token="hunter2")
        await relay.open()
        relay.begin()
        relay.append(b"lost\n", "stdout", 1.0)
        await collector.until(lambda: len(collector.requests) >= 4)
        relay.close()
    assert "403 - Invalid token: Splunk <token>" in str(warnings)
    assert "hunter2" not in str(warnings)


async def test_lines_that_the_collector_rejects_do_not_hold_up_later_ones(tmp_path: Path) -> None:
    async with splunk_collector() as collector, asyncio.TaskGroup() as tasks:
        relay = relay_to(collector, tmp_path, tasks)
        await relay.open()
        relay.begin()
        collector.status = 400
        relay.append(b"rejected\n", "stdout", 1.0)
        await collector.until(lambda: len(collector.requests) == 2)
        collector.status = 200
        relay.append(b"accepted\n", "stdout", 1.0)
        relay.close()
    assert collector.lines == ["accepted"]


async def test_an_unhealthy_or_absent_collector_fails_the_start(tmp_path: Path) -> None:
    async with splunk_collector() as collector:
        collector.status = 503
        relay = relay_to(collector, tmp_path, asyncio.TaskGroup())
        with pytest.raises(OSError, match=f"failed to verify connection to {collector.url} - 503"):
            await relay.open()
    with pytest.raises(OSError, match=f"cannot reach the Splunk collector at {collector.url}: Connection refused"):
        await relay.open()


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({}, "set splunk-capath and splunk-caname"),
        ({"splunk_capath": "root-ca.crt"}, "mismatch"),
        ({"splunk_capath": "absent.crt"}, "absent.crt is not a readable PEM file"),
        ({"splunk_capath": "root-ca.crt", "splunk_caname": "splunk"}, ""),
        ({"splunk_insecureskipverify": "true"}, ""),
    ],
)
async def test_the_collectors_certificate_is_verified(tmp_path: Path, options: dict[str, str], error: str) -> None:
    certificates = CertificateMaker().issue(tmp_path / "tls", "splunk")
    options = {name: str(certificates / text) if name == "splunk_capath" else text for name, text in options.items()}
    async with splunk_collector(certificates) as collector:
        relay = relay_to(collector, tmp_path, asyncio.TaskGroup(), **options)
        if error:
            with pytest.raises(OSError, match=error):
                await relay.open()
        else:
            await relay.open()
        relay.close()
    assert len(collector.requests) == (0 if error else 1)


async def test_a_backlog_is_sent_in_requests_of_less_than_a_megabyte(tmp_path: Path) -> None:
    async with splunk_collector() as collector, asyncio.TaskGroup() as tasks:
        relay = relay_to(collector, tmp_path, tasks, mode="non-blocking", max_buffer_size="4m")
        await relay.open()
        relay.begin()
        relay.append((b"x" * 10_000 + b"\n") * 200, "stdout", 1.0)
        relay.close()
    assert len(collector.lines) == 200
    assert max(int(headers["Content-Length"]) for _, headers in collector.requests) < 1_000_000
