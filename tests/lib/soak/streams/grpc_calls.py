"""A recipe for each streaming method of the protocol. A name may end with a variant, as in "Relay.Open exec"."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from typing import Any

import grpc.aio
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from lib.managers.streaming_methods import streaming_methods
from lib.soak.streams.fixtures import IMAGE, LARGE_FILE, NAME, PUSHED_IMAGE, SLOW_REGISTRY
from lib.soak.streams.recipe import DIRECT_BYTES, RELAYED_BYTES, Need, Recipe
from lib.soak.streams.slow_registry import digest_of, missing_image
from lib.soak.streams.world import OPERATION, VISITOR, Fields, StreamsWorld, half_an_archive, settle

EXCEPTIONS = {
    "LogBroker.PublishLogs": "only the agent of a task can make it; abandoned with each Logs.SubscribeLogs",
    "LogBroker.HandOverLogs": "made once, by a node that goes",
    "NodeLogs.ExportLogs": "made once, by a node that goes",
    "NodeLogs.ImportLogs": "made once for each node that goes",
    "RelayAgent.ReceiveInput": "only the agent of a task can make it; abandoned with each Relay.Open",
    "RelayAgent.SendOutput": "only the agent of a task can make it; abandoned with each Relay.Open",
    "VolumePeer.ReadVolume": "served only during a move; it passes on VolumeData.ExportVolume, which is abandoned",
}
"""The methods without a recipe, and why."""

RECIPES: dict[str, Recipe] = {}

MARKER = b"midway"
PRINT_MARKER = "echo mid''way"

Until = Callable[[Any], object]


class GrpcCall:
    """Requests are given as dictionaries of their fields. `cleanup` is closed with the call."""

    def __init__(self, world: StreamsWorld, channel: str, name: str) -> None:
        self._method = streaming_methods()[name.partition(" ")[0]]
        self._channel = world.channels[channel]
        self._call: Any = None
        self.cleanup = ExitStack()

    async def start(self, *requests: Fields) -> "GrpcCall":
        method, request_type = self._method, GetMessageClass(self._method.input_type)
        kind = "_".join("stream" if each else "unary" for each in (method.client_streaming, method.server_streaming))
        start_call = getattr(self._channel, kind)(
            f"/{method.containing_service.full_name}/{method.name}",
            lambda fields: request_type(**fields).SerializeToString(),
            GetMessageClass(method.output_type).FromString,
        )
        self._call = start_call() if method.client_streaming else start_call(*requests)
        self.cleanup.callback(self._call.cancel)
        for request in requests if method.client_streaming else ():
            await self.write(request)
        return self

    async def write(self, request: Fields) -> None:
        await self._call.write(request)

    async def until(self, is_midway: Until) -> Message:
        while (response := await self._call.read()) is not grpc.aio.EOF:
            if is_midway(response):
                return response
        raise AssertionError("the call ended at once")

    async def headers(self) -> None:
        """Wait until the server sends its first message, without reading that."""
        await self._call.initial_metadata()

    def ending(self) -> str:
        return repr(self._call) if self._call.done() else ""

    async def read(self) -> int | None:
        if not self._method.server_streaming:
            await self._call
            return None
        response = await self._call.read()
        return None if response is grpc.aio.EOF else response.ByteSize()

    def close(self) -> None:
        self.cleanup.close()


def dockerfile(name: str) -> bytes:
    """The name makes the step unique: a build waits for another one that runs the same step."""
    return f"FROM {IMAGE}\nRUN : {name}; {PRINT_MARKER}; sleep inf\n".encode()


def _any(_response: Message) -> bool:
    return True


def _has_marker(response: Message) -> bool:
    return MARKER in response.SerializeToString()


def add(
    name: str,
    channel: str,
    requests: Callable[[StreamsWorld], Fields | Sequence[Fields]] = lambda _: {},
    *,
    until: Until | None = _any,
    remaining_bytes: int = DIRECT_BYTES,
    **options: Any,
) -> None:
    """Add a call that is midway after its requests and the response `until`. None: no response is read."""

    async def start(world: StreamsWorld) -> GrpcCall:
        fields = requests(world)
        call = await GrpcCall(world, channel, name).start(*([fields] if isinstance(fields, dict) else fields))
        await (settle() if until is None else call.until(until))
        return call

    RECIPES[name] = Recipe(start, remaining_bytes, **options)


def recipe(name: str, *, remaining_bytes: int = DIRECT_BYTES, **options: Any) -> Callable[[Any], None]:
    def register(start: Callable[[StreamsWorld], Awaitable[GrpcCall]]) -> None:
        RECIPES[name] = Recipe(start, remaining_bytes, **options)

    return register


def _upload() -> list[Fields]:
    archive = half_an_archive()
    return [{"data": archive[start : start + (1 << 18)]} for start in range(0, len(archive), 1 << 18)]


def _shell(script: str, **config: Any) -> Fields:
    return {"args": ["sh", "-c", script], **config}


_EXECS = {
    "output": _shell(f"{PRINT_MARKER}; cat {LARGE_FILE}"),
    "input": _shell(f"{PRINT_MARKER}; cat", stdin=True),
    "tty": _shell(f"{PRINT_MARKER}; exec sh", stdin=True, tty=True),
}
_BUILD = {"dockerfile_text": dockerfile("grpc"), "network": "none", "no_cache": True}
_FOLLOW = {"follow": True, "tail": -1, "in_pieces": True}


def _has_data(response: Any) -> bool:
    return bool(response.data)


# -- the runtime: containers

add("Runtime.WatchContainers", "runtime")
add("Runtime.WatchEvents", "runtime", lambda _: {"since": 1.0})
add("Runtime.ReadLogs", "runtime", lambda w: {"id": w.task_id, "joined": True, **_FOLLOW})
add("NodeLogs.SearchLogs", "runtime", lambda w: {"selection": {"task_ids": [w.task_id]}, "options": {"tail": -1}})
add("Runtime.ReadFiles", "runtime", lambda w: {"id": w.task_id, "path": LARGE_FILE})
add("Runtime.WriteFiles", "runtime", lambda w: [{"id": w.task_id, "path": "/"}, *_upload()], until=None)
add("Runtime.ReadKeptFiles", "runtime", lambda w: w.kept_files)
add("Runtime.AttachContainer", "runtime", lambda w: {"attach": {"container": w.task_id}})
add("Builder.ExportContainer", "runtime", lambda w: {"id": w.task_id})
for _variant, _config in _EXECS.items():
    add(
        f"Runtime.ExecContainer {_variant}",
        "runtime",
        lambda w, config=_config: {"start": {"container": w.task_id, **config}},
        until=_has_marker,
    )

# -- the runtime: images

add("Runtime.PullImage", "runtime", lambda _: {"reference": f"{SLOW_REGISTRY}/grpc:1"}, until=lambda step: step.layer)
add("Runtime.PushImage", "runtime", lambda _: {"reference": PUSHED_IMAGE}, until=lambda step: step.layer)
add("Runtime.SaveImages", "runtime", lambda _: {"references": [IMAGE]})
add("Runtime.LoadImage", "runtime", lambda _: _upload(), until=None)
add("Builder.ImportImage", "runtime", lambda _: [{"name": "imported"}, *_upload()], until=None)
add("LayerExchange.LoadUnnamedImages", "runtime", lambda _: _upload(), until=None)
add("LayerExchange.ReadLayer", "runtime", lambda w: {"digest": w.image_digest, "diff_id": w.diff_id})


@recipe("Builder.BuildImage")
async def _build(world: StreamsWorld) -> GrpcCall:
    call = await GrpcCall(world, "runtime", "Builder.BuildImage").start({"request": _BUILD})
    while not _has_marker(output := await call.until(_any)):
        if output.HasField("question"):
            await call.write({"answer": {"number": output.question.number, "missing": True}})
    return call


async def _begin_image(world: StreamsWorld) -> tuple[GrpcCall, str]:
    manifest, config = missing_image()
    digest = digest_of(manifest)
    request = {"reference": f"{SLOW_REGISTRY}/peer@{digest}", "documents": {"manifest": manifest, "config": config}}
    call = await GrpcCall(world, "runtime", "LayerExchange.BeginImage").start(request)
    await call.until(lambda response: response.missing)
    return call, digest


@recipe("LayerExchange.BeginImage")
async def _begin(world: StreamsWorld) -> GrpcCall:
    return (await _begin_image(world))[0]


@recipe("LayerExchange.ReceiveLayer")
async def _send_layer(world: StreamsWorld) -> GrpcCall:
    image, digest = await _begin_image(world)
    call = GrpcCall(world, "runtime", "LayerExchange.ReceiveLayer")
    call.cleanup.callback(image.close)
    return await call.start({"digest": digest}, *_upload())


# -- the runtime: volumes

add("VolumeData.ExportVolume", "runtime", lambda _: {"operation_id": OPERATION, "name": NAME}, until=_has_data)
add(
    "VolumeData.ImportVolume",
    "runtime",
    lambda _: [{"header": {"name": NAME, "copy_id": os.urandom(8).hex()}}, *_upload()],
    until=None,
)


def _snapshot(world: StreamsWorld) -> Fields:
    return world.snapshot


add("VolumeData.DigestSnapshot", "runtime", _snapshot, remaining_bytes=0, need=Need.POOL)

for _name in ("VolumeData.SendSnapshot", "VolumeData.ReceiveSnapshot"):

    @recipe(_name, need=Need.POOL)
    async def _transfer_snapshot(world: StreamsWorld, name: str = _name) -> GrpcCall:
        """Nobody reads or writes the FIFO, so btrfs waits."""
        call, fifo = GrpcCall(world, "runtime", name), world.paths.run / f"{os.urandom(8).hex()}.fifo"
        os.mkfifo(fifo)
        call.cleanup.callback(os.close, os.open(fifo, os.O_RDWR))
        try:
            await call.start({**_snapshot(world), "fifo": str(fifo)})
            await call.until(_any)
        finally:
            fifo.unlink()
        return call


# -- the worker

add("Local.WaitOwnContainer", "worker", lambda _: {"container": NAME, "condition": "next-exit"})
add("LocalNetworks.LendNetwork", "worker")
add(
    "Layers.ReadLayer",
    "peer",
    lambda w: {"digest": w.image_digest, "diff_id": w.diff_id, "ticket": w.ticket},
    remaining_bytes=RELAYED_BYTES,
    need=Need.CLUSTER,
)
add("VolumePeer.ReadSnapshot", "peer as the standby", _snapshot, remaining_bytes=RELAYED_BYTES, need=Need.POOL)
add("VolumePeer.ReadDigest", "peer as the standby", _snapshot, remaining_bytes=0, need=Need.POOL)

# -- managers

add("Control.Watch", "manager")
add("Control.Events", "manager")
add("Control.Backup", "api", remaining_bytes=DIRECT_BYTES // 2)
add("Control.Write", "api", lambda _: {"writes": [{"remove_config": {"id": "missing"}}]})
add("Users.WatchCaller", "manager")
add("Audit.ListRecords", "manager", lambda _: {"follow": True})
add("ClusterImages.WatchClusterImage", "manager", lambda w: {"reference": w.cluster_image})
add("Logs.SubscribeLogs", "api", lambda w: {"task_ids": [w.task_id], "options": _FOLLOW | {"tail": 300}})
add("Routes.SubscribeRouteLogs", "api", lambda _: {"options": {"follow": True}}, until=None, need=Need.CLUSTER)
add("LogBroker.ListenSubscriptions", "api as an agent", until=None)


async def _unread(world: StreamsWorld, channel: str, name: str, request: Fields) -> GrpcCall:
    """For a response of one large message, which the server cannot finish sending."""
    call = await GrpcCall(world, channel, name).start(request)
    await call.headers()
    return call


def _backup_path(world: StreamsWorld, path: str) -> Fields:
    return {"backup": {"target": world.backup_target, "volume": NAME}, "path": path}


@recipe("Audit.ReadLog", remaining_bytes=0)
async def _read_audit_log(world: StreamsWorld) -> GrpcCall:
    return await _unread(world, "api", "Audit.ReadLog", {"log": "audit"})


@recipe("TargetBackups.ListBackupFiles", need=Need.CLUSTER, is_costly=True)
async def _list_backup_files(world: StreamsWorld) -> GrpcCall:
    return await _unread(world, "manager", "TargetBackups.ListBackupFiles", _backup_path(world, "/"))


add(
    "TargetBackups.ReadBackupFile",
    "manager",
    lambda w: _backup_path(w, "/large"),
    until=_has_data,
    need=Need.CLUSTER,
    is_costly=True,
)


@recipe("Dispatcher.Session")
async def _session(world: StreamsWorld) -> GrpcCall:
    call = GrpcCall(world, "api as an agent", "Dispatcher.Session")
    await call.start({"open": {"description": {"hostname": VISITOR}}})
    await call.until(lambda response: response.session.session_id)

    async def send_heartbeats() -> None:
        while True:
            await asyncio.sleep(0.5)
            await call.write({"heartbeat": {}})

    call.cleanup.callback(asyncio.create_task(send_heartbeats()).cancel)
    return call


# -- the relay


def _relay(variant: str, operation: Fields, inputs: Callable[[], list[Fields]] = list, **options: Any) -> None:
    def requests(world: StreamsWorld) -> list[Fields]:
        return [{"request": {"target": world.task_id, **operation}}, *({"input": each} for each in inputs())]

    add(f"Relay.Open {variant}", "api", requests, remaining_bytes=RELAYED_BYTES, **options)


for _variant, _config in _EXECS.items():
    _relay(f"exec {_variant}", {"exec": _config}, until=_has_marker)
_relay("exec upload", {"exec": _shell(f"{PRINT_MARKER}; cat >/dev/null", stdin=True)}, _upload, until=_has_marker)
_relay("attach", {"attach": {}}, until=lambda response: response.HasField("output"))
_relay("read_files", {"read_files": {"path": LARGE_FILE}}, until=_has_data)
_relay("write_files", {"write_files": {"path": "/"}}, _upload)
_relay("forward", {"forward": {"ports": [80]}})
_relay("load", {"target": "", "load": {}}, _upload)
