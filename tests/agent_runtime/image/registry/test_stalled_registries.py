"""A pull ends wherever its registry stalls, and reports the bytes of the whole image until then."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image
from lib.images.stalling_server import Respond, give_no_token, never_respond, raw_server, trickle
from lib.util.timeouts import eventually

from pyswarm.agent_runtime.image.manifest import Descriptor
from pyswarm.agent_runtime.image.registry import transport
from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency import retry
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

BASE = layer_tar(entry("base", os.urandom(200_000)))
IMAGE = make_image(BASE, layer_tar(entry("top", os.urandom(50_000))))


@pytest.fixture(autouse=True)
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "RETRY", Backoff(first_seconds=0.001, cap_seconds=0.01))


NO_DIGEST = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n"


async def trickle_manifest(request: bytes, writer: asyncio.StreamWriter) -> None:
    if request.startswith(b"HEAD"):
        writer.write(NO_DIGEST)
        return
    await trickle(writer)


async def trickle_blobs(request: bytes, writer: asyncio.StreamWriter) -> None:
    if b"/blobs/" in request:
        await trickle(writer)
    head = f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(IMAGE.manifest)}\r\n\r\n"
    writer.write(NO_DIGEST if request.startswith(b"HEAD") else head.encode() + IMAGE.manifest)


@pytest.mark.long
@pytest.mark.parametrize(
    ("respond", "timeout", "reason"),
    [
        (never_respond, "METADATA_SECONDS", "no response within 0.1 s"),
        (give_no_token, "METADATA_SECONDS", "no response within 0.1 s"),
        (trickle_manifest, "METADATA_SECONDS", "stalled|no response"),
        (trickle_blobs, "STALL_SECONDS", "stalled"),
    ],
)
async def test_a_pull_ends_wherever_the_registry_stalls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, respond: Respond, timeout: str, reason: str
) -> None:
    monkeypatch.setattr(transport, timeout, 0.1)
    async with raw_server(respond) as host:
        with pytest.raises(Unavailable, match=reason):
            await ImageStore(tmp_path).pull(f"{host}/web:1", lambda _: None)


@pytest.mark.long
async def test_a_pull_ends_when_the_tls_handshake_stalls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "CONNECT_SECONDS", 0.05)
    monkeypatch.setattr(transport, "uses_plain_http", lambda *_: False)
    async with raw_server(never_respond) as host:
        with pytest.raises(Unavailable, match="Connection timeout"):
            await ImageStore(tmp_path).pull(f"{host}/web:1", lambda _: None)


@pytest.mark.kernel
async def test_progress_has_the_totals_of_the_image_from_the_first_layer_on(tmp_path: Path) -> None:
    steps: list[pb.PullProgress] = []
    async with faulty_registry(IMAGE) as registry:
        await ImageStore(tmp_path).pull(registry.reference, steps.append)
    total = sum(map(len, IMAGE.layers))
    counts = [step.image_current_bytes for step in steps if step.layer]
    assert {step.image_total_bytes for step in steps if step.layer} == {total}
    assert (counts[0], counts[-1]) == (0, total)
    assert counts == sorted(counts)


@pytest.mark.parametrize("tag", ["1", "2"], ids=["same image", "same layers"])
async def test_a_pull_that_is_queued_behind_another_sees_its_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tag: str
) -> None:
    async def stalled_layers(_: Registry, descriptor: Descriptor) -> AsyncIterator[bytes]:
        is_config = descriptor.digest == IMAGE.id
        yield IMAGE.blobs[descriptor.digest][: None if is_config else 50]
        if not is_config:
            await asyncio.Event().wait()

    monkeypatch.setattr(Registry, "blob", stalled_layers)
    store = ImageStore(tmp_path)
    first: list[pb.PullProgress] = []
    second: list[pb.PullProgress] = []
    async with faulty_registry(IMAGE) as registry, asyncio.TaskGroup() as group:
        pulls = [group.create_task(store.pull(registry.reference, first.append))]
        await eventually(lambda: any(step.image_current_bytes for step in first))
        pulls.append(group.create_task(store.pull(f"{registry.host}/web:{tag}", second.append)))
        await eventually(lambda: any(step.image_current_bytes for step in second))
        for pull in pulls:
            pull.cancel()
