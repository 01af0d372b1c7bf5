"""The decoders of the Engine's streams, and the translation of pull messages."""

import base64
import json
import random
from contextlib import suppress

import pytest

from pyswarm.common.docker_api.frames import FAILURE, STDERR, STDOUT, frame
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.values.logins import password_login
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied, ResourceExhausted, Unavailable
from pyswarm.proto.model.logins import Login
from pyswarm.worker.docker.engine.errors import EngineFailure
from pyswarm.worker.docker.engine.pull_messages import PullTranslator, auth_header, pull_error
from pyswarm.worker.docker.engine.streams import MESSAGE_BYTES_MAX, SPLIT_BYTES, JsonLines, LogDecoder

PREFIX = b"1970-01-01T00:00:05.250000000Z a=b+c "
LINES = [(b"one", False), (b"", False), (PREFIX + b"quoted", False), (b"x" * SPLIT_BYTES, True), (b"x", False)]
LINES += [("\ufffd".encode() * SPLIT_BYTES, True), (b"last", True)]
MESSAGES = [PREFIX + data + (b"" if unfinished else b"\n") for data, unfinished in LINES]


def cut(data: bytes, rng: random.Random) -> list[bytes]:
    chunks = []
    while data:
        size = rng.choice((1, 7, 40, 9000))
        chunks.append(data[:size])
        data = data[size:]
    return chunks


@pytest.mark.long
@pytest.mark.parametrize("has_tty", [False, True])
def test_a_log_is_the_same_however_it_is_cut_into_chunks(has_tty: bool) -> None:
    log = b"".join(message if has_tty else frame(STDERR, message) for message in MESSAGES)
    for seed in range(30):
        decoder = LogDecoder(has_tty=has_tty)
        records = [record for chunk in (*cut(log, random.Random(seed)), b"") if (record := decoder.feed(chunk)).pieces]
        pieces = [piece for record in records for piece in record.pieces]
        assert [(piece.data, piece.unfinished) for piece in pieces] == LINES
        assert {(piece.timestamp, piece.stream) for piece in pieces} == {(5.25, "stdout" if has_tty else "stderr")}
        assert {record.details for record in records} == {"a=b c"}


def test_the_engines_error_inside_a_log_is_raised() -> None:
    for has_tty, data in (
        (False, frame(FAILURE, b"Error grabbing logs: EOF\n")),
        (True, b"Error grabbing logs: EOF\n"),
    ):
        with pytest.raises(EngineFailure, match="Error grabbing logs: EOF"):
            LogDecoder(has_tty=has_tty).feed(data)


@pytest.mark.long
def test_endless_messages_are_refused() -> None:
    for feed in (JsonLines().feed, LogDecoder(has_tty=True).feed, LogDecoder(has_tty=False).feed):
        with pytest.raises(EngineFailure, match="larger than"):
            feed(b"\x01" * (MESSAGE_BYTES_MAX + 1))


def test_damaged_streams_raise_only_engine_failures() -> None:
    rng = random.Random(1)
    line = PREFIX + b"text\n"
    for _ in range(500):
        for feed, valid in (
            (JsonLines().feed, b'{"a":[1,{"b":null}]}\r\n'),
            (LogDecoder(has_tty=True).feed, line),
            (LogDecoder(has_tty=False).feed, frame(STDOUT, line)),
        ):
            data = bytearray(valid * 2)
            data[rng.randrange(len(data))] = rng.choice(b'\0\xff\n 9"[')
            with suppress(EngineFailure):
                feed(bytes(data))
                feed(b"")


def test_progress_counts_each_downloaded_byte_once() -> None:
    translator = PullTranslator()

    def totals(status: str, layer: str, current: int = 0, total: int = 0) -> tuple[str, int, int]:
        message = {"status": status, "id": layer, "progressDetail": {"current": current, "total": total}}
        progress = translator.progress(JsonObject(message))
        return progress.layer, progress.image_current_bytes, progress.image_total_bytes

    assert totals("Pulling from web", "latest") == ("", 0, 0)
    assert totals("Downloading", "a", 10, 100) == ("a", 10, 100)
    assert totals("Downloading", "b", 5, 50) == ("b", 15, 150)
    assert totals("Download complete", "a") == ("a", 105, 150)
    assert totals("Extracting", "a", 70, 100) == ("a", 105, 150)


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        ("no matching manifest for windows/amd64 10.0.20348 in the manifest list entries", NotFound),
        ('image operating system "linux" cannot be used on this platform', NotFound),
        ("unauthorized: authentication required", PermissionDenied),
        ("write /var/lib/docker/tmp/GetImageBlob1: no space left on device", ResourceExhausted),
        ("dial tcp: lookup registry.test: no such host", Unavailable),
        ("toomanyrequests: slow down", Unavailable),
    ],
)
def test_a_failed_pull_is_retried_unless_its_cause_is_permanent(message: str, kind: type) -> None:
    assert type(pull_error(message, "registry.test")) is kind


def test_a_login_is_sent_whole_and_never_quoted_in_an_error() -> None:
    sent = json.loads(base64.urlsafe_b64decode(auth_header(password_login("me", "a:b"), "registry.test")))
    assert (sent["username"], sent["password"], sent["serveraddress"]) == ("me", "a:b", "registry.test")
    with pytest.raises(InvalidArgument) as raised:
        auth_header(Login(password="hunter2"), "registry.test")
    assert "hunter2" not in str(raised.value)
