"""One member of the measured group, in a process of its own: the real engine, journal, sealing and mutual TLS.

Started by consensus_group.py, which sends it one JSON object a line and reads one back for each. `kv` replicates a
map of bytes, as etcd does; `store` replicates the manager's own store and serves the control API on a TLS port.
Writes are proposed in the leader's process, as the manager's own loops do. Ends with its standard input.

    python consensus_member.py '{"name": ..., "machine": "kv", ...}'
"""

import asyncio
import json
import sys
import threading
import time
from array import array
from collections.abc import Coroutine, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[1]))

import pyswarm.manager  # noqa: F401 - configures gRPC as in a daemon

# isort: split
import grpc.aio
from lib.managers.features import FEATURES
from msgspec.structs import replace

from pyswarm.common import log as logging
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.server import AuthInterceptor, ListenerKind, add_secure_port, build_server
from pyswarm.common.rpc.tls import channel_credentials, server_credentials
from pyswarm.manager.api.audit.auditor import Auditor
from pyswarm.manager.api.audit.interceptor import AuditInterceptor
from pyswarm.manager.api.audit.log import AuditLogs
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.main import run
from pyswarm.manager.raft.disk.throttle import Throttle
from pyswarm.manager.raft.engine import RaftEngine
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.manager.raft.tls import raft_ssl_contexts
from pyswarm.manager.sealing.keys import open_sealer
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import NotLeader, SwarmError, Unavailable
from pyswarm.proto.model.objects import Config
from pyswarm.proto.model.spec import ConfigSpec
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import control_pb2_grpc

KEYS = 10_000
KEY_BYTES = 16
VALUE_AT = 1 + KEY_BYTES
CHUNK_BYTES = 64 * 1024
NAMES = [b"%016d" % (number % KEYS) for number in range(2 * KEYS)]
"""The keys, repeated twice so that any run of them is one slice."""

BEAT_SECONDS = 0.005

SAMPLE_MAX = 50_000
"""The number of writes, spread evenly over a run, sampled for percentiles. Sorting them takes about 10 ms."""


class Map:
    """A state machine like etcd's: each payload puts up to 255 values of equal size under keys of 16 bytes.

    A payload holds the count, then each key with its value. A put must be almost free, or it would skew the result.
    """

    def __init__(self) -> None:
        self.held: dict[bytes, bytes] = {}

    def apply(self, index: int, payload: bytes) -> bytes:
        if payload[0] == 1:
            self.held[payload[1:VALUE_AT]] = payload[VALUE_AT:]
            return b""
        size = (len(payload) - 1) // payload[0]
        for start in range(1, len(payload), size):
            self.held[payload[start : start + KEY_BYTES]] = payload[start + KEY_BYTES : start + size]
        return b""

    def snapshot(self) -> Iterable[bytes]:
        return self._chunks(tuple(self.held.items()))

    @staticmethod
    def _chunks(held: tuple[tuple[bytes, bytes], ...]) -> Iterator[bytes]:
        chunk: list[bytes] = []
        size = 0
        for key, value in held:
            chunk += (len(value).to_bytes(4, "big"), key, value)
            size += len(value) + KEY_BYTES + 4
            if size >= CHUNK_BYTES:
                yield b"".join(chunk)
                chunk, size = [], 0
        yield b"".join(chunk)

    def restore(self, index: int, chunks: Iterable[bytes]) -> None:
        self.held = {}
        for chunk in chunks:
            at = 0
            while at < len(chunk):
                value = at + 4 + KEY_BYTES
                end = value + int.from_bytes(chunk[at : at + 4], "big")
                self.held[chunk[at + 4 : value]] = chunk[value:end]
                at = end


def put(number: int, value: bytes, *, changes: int = 1) -> bytes:
    """Return a payload that puts `value` under `changes` keys, which `number` selects."""
    if changes == 1:
        return b"\1" + NAMES[number % KEYS] + value
    first = number * changes % KEYS
    return bytes((changes,)) + value.join(NAMES[first : first + changes]) + value


class WriteTarget:
    """The target of one kind of write: `once` commits a write and returns when it is durable and applied."""

    def __init__(self, engine: RaftEngine, store: Store | None, *, objects: int = KEYS) -> None:
        """`objects`, a multiple of `KEYS`, is how many there are in the store for writes to update."""
        self._engine = engine
        self._objects = objects
        self._writer = store and Writer(engine, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
        self._store = store

    async def prepare(self, *, value_bytes: int, changes: int) -> None:
        """Create the objects that writes to the store will update."""
        if self._store is not None and self._writer is not None and not self._store.view.count("config"):
            for first in range(0, self._objects, KEYS):
                configs = [self._config(number, bytes(value_bytes)) for number in range(first, first + KEYS)]
                await self._writer.write_batch([Create(config) for config in configs])

    @staticmethod
    def _config(number: int, data: bytes) -> Config:
        return Config(id=f"config{number:010}", spec=ConfigSpec(name=f"name{number:010}", data=data))

    def once(self, number: int, value: bytes, *, changes: int) -> Coroutine[Any, Any, object]:
        if self._store is None or self._writer is None:
            return self._engine.propose(put(number, value, changes=changes))
        return self._update(self._store, self._writer, number, value, changes)

    async def _update(self, store: Store, writer: Writer, number: int, value: bytes, changes: int) -> None:
        seen = store.view
        updates = []
        for key in range(number * changes, (number + 1) * changes):
            config = seen.config(f"config{key % self._objects:010}")
            assert config is not None
            updates.append(Update(replace(config, spec=replace(config.spec, data=value))))
        await writer.write(updates)


async def load(
    target: WriteTarget, *, outstanding: int, value_bytes: int, changes: int, seconds: float
) -> dict[str, Any]:
    """Write with `outstanding` writers for a while; return how many were committed and how long each took."""
    await target.prepare(value_bytes=value_bytes, changes=changes)
    # Not a list: freeing the millions of objects of a long run would block the event loop too.
    took = array("d")
    began = time.perf_counter()
    end = began + seconds
    value = bytes(value_bytes)

    async def write(number: int) -> None:
        at = time.perf_counter()
        while at < end:
            await target.once(number, value, changes=changes)
            now = time.perf_counter()
            took.append(now - at)
            at = now
            number += outstanding

    async with asyncio.TaskGroup() as group:
        for number in range(outstanding):
            group.create_task(write(number))
    elapsed = time.perf_counter() - began
    # Sorting them all would block the event loop, and the leader's heartbeats, beyond the election timeout.
    sample = sorted(took[:: len(took) // SAMPLE_MAX + 1])
    return {
        "rate": len(took) / elapsed,
        "p50_ms": sample[len(sample) // 2] * 1000,
        "p99_ms": sample[len(sample) * 99 // 100] * 1000,
    }


async def fill(engine: RaftEngine, *, entries: int, value_bytes: int, outstanding: int) -> dict[str, Any]:
    """Put `entries` values under as many keys."""

    value = bytes(value_bytes)

    async def write(first: int) -> None:
        for number in range(first, entries, outstanding):
            await engine.propose(b"\1%016d" % number + value)

    async with asyncio.TaskGroup() as group:
        for first in range(outstanding):
            group.create_task(write(first))
    return {"index": engine.applied_index}


async def take_over(engine: RaftEngine, *, writers: int) -> None:
    """Write whenever this member leads, forever; report when the first write of each term was acknowledged."""

    async def write(number: int) -> None:
        reported_term = 0
        async for leadership in engine.watch_leadership():
            while leadership.is_leader:
                try:
                    await engine.propose(put(number, bytes(256)))
                except (NotLeader, Unavailable):
                    break
                if number == 0 and reported_term != leadership.term:
                    reported_term = leadership.term
                    respond({"acknowledged_at": time.monotonic(), "term": leadership.term})
                number += writers

    async with asyncio.TaskGroup() as group:
        for number in range(writers):
            group.create_task(write(number))


def respond(answer: dict[str, Any]) -> None:
    print(json.dumps(answer), flush=True)


class StallMonitor:
    """Records the longest stall of this process's event loop, and the longest Raft step of its member."""

    def __init__(self, engine: RaftEngine) -> None:
        self._pause = self._step = 0.0
        self._inner = engine._step.run_once
        engine._step.run_once = self._take  # type: ignore[method-assign]
        self._loop = asyncio.get_running_loop()
        self._at = time.perf_counter()
        self._beat()

    def take(self) -> dict[str, float]:
        """Return the maxima since the previous call."""
        found = {"pause_ms": self._pause * 1000, "step_ms": self._step * 1000}
        self._pause = self._step = 0.0
        return found

    def _beat(self) -> None:
        now = time.perf_counter()
        self._pause = max(self._pause, now - self._at - BEAT_SECONDS)
        self._at = now
        self._loop.call_later(BEAT_SECONDS, self._beat)

    def _take(self) -> None:
        began = time.perf_counter()
        self._inner()
        self._step = max(self._step, time.perf_counter() - began)


class PausablePace(Throttle):
    """Lets the benchmark pause a snapshot in progress."""

    going = threading.Event()

    def pause_if_due(self) -> None:
        self.going.wait()
        super().pause_if_due()


class MemberProcess:
    def __init__(self, options: dict[str, Any]) -> None:
        self._options = options
        self._audit_logs = AuditLogs(NodePaths(Path(options["directory"])))
        self._store = Store(audit=self._audit_logs.replicated) if options["machine"] == "store" else None
        # An unreferenced server is stopped.
        self._servers: list[grpc.aio.Server] = []
        self._member = _member(options)
        self._engine: RaftEngine
        self._watch: StallMonitor | None = None

    async def run(self) -> None:
        options, directory = self._options, Path(self._options["directory"])
        certificates = Path(options["certificates"])
        settings = RaftSettings(**options["settings"])
        self._engine = await RaftEngine.open(
            member=self._member,
            members=(self._member,) if options["is_first"] else (),
            state_machine=self._store or Map(),
            directory=directory / "raft",
            sealer=open_sealer(directory / "sealing"),
            tls=partial(raft_ssl_contexts, certificates),
            listen=("127.0.0.1", int(self._member.raft_addr.rpartition(":")[2])),
            cluster_id=options["cluster_id"],
            settings=settings,
        )
        lines = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._engine.run())
            work: set[asyncio.Task[None]] = set()
            if self._store is not None:
                work.add(group.create_task(self._audit_logs.run()))
                await self._serve(self._member.api_addr, is_audited=True)
            respond({"ready": True})
            while line := await lines.readline():
                task = group.create_task(self._answer(json.loads(line)))
                work.add(task)
                task.add_done_callback(work.discard)
            for task in work:
                task.cancel()
            await self._engine.close()

    async def _serve(self, address: str, *, is_audited: bool) -> int:
        """Serve the control API, with the audit log as in a manager or without it. Return the port."""
        store, certificates = self._store, Path(self._options["certificates"])
        assert store is not None
        auditor = Auditor(store=store, logs=self._audit_logs, clock=SYSTEM_CLOCK, node_id=self._member.node_id)
        writer = Writer(
            self._engine, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY, auditor=auditor if is_audited else None
        )
        parts: dict[str, Any] = {"store": store, "writer": writer, "consensus": self._engine, "clock": SYSTEM_CLOCK}
        control = ControlServicer(entropy=SYSTEM_ENTROPY, **parts, features=FEATURES)
        recorder = Recorder(
            auditor=auditor,
            store=store,
            writer=writer,
            consensus=self._engine,
            open_channel=lambda peer, _node_id: open_channel(peer, channel_credentials(certificates)),
        )
        gate = AuthInterceptor(ListenerKind.MUTUAL, cluster_id=self._options["cluster_id"])
        server = build_server(
            gate,
            [partial(control_pb2_grpc.add_ControlServicer_to_server, control)],
            interceptors=[AuditInterceptor(recorder)] if is_audited else [],
        )
        port = add_secure_port(server, address, server_credentials(certificates))
        await server.start()
        self._servers.append(server)
        return port

    async def _answer(self, request: dict[str, Any]) -> None:
        engine = self._engine
        try:
            match request.pop("do"):
                case "status":
                    leadership = engine.leadership
                    respond({"leads": leadership.is_ready, "term": leadership.term, "index": engine.applied_index})
                case "admit":
                    await engine.add_member(_member(request["member"]))
                    respond({})
                case "serve without audit":
                    respond({"address": f"127.0.0.1:{await self._serve('127.0.0.1:0', is_audited=False)}"})
                case "audit records":
                    assert self._store is not None
                    respond({"records": self._store.audit_count})
                case "load":
                    target = WriteTarget(engine, self._store, objects=request.pop("objects", KEYS))
                    respond(await load(target, **request))
                case "fill":
                    respond(await fill(engine, **request))
                case "reach":
                    while engine.applied_index < request["index"]:  # noqa: ASYNC110 - no event announces it
                        await asyncio.sleep(0.002)
                    respond({"index": engine.applied_index})
                case "snapshot":
                    # Starts a snapshot; "watch" reports when it is written.
                    engine._snapshots.job._new_throttle = PausablePace
                    engine._snapshots.request()
                    engine._step.wake()
                    respond({})
                case "go on":
                    PausablePace.going.set()
                    respond({})
                case "stand still":
                    PausablePace.going.clear()
                    respond({})
                case "watch":
                    self._watch = self._watch or StallMonitor(engine)
                    header = engine._state.header
                    respond({"snapshot": header.index if header else 0, **self._watch.take()})
                case "take over":
                    await take_over(engine, **request)
        except SwarmError as error:
            respond({"error": error.message})


def _member(options: dict[str, Any]) -> Member:
    return Member(options["raft_id"], options["node_id"], options["raft_addr"], options["api_addr"])


if __name__ == "__main__":
    logging.configure(component="member", level="error")
    run(MemberProcess(json.loads(sys.argv[1])).run())
