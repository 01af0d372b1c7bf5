"""Every RPC, called by every role with undeclared fields, changes nothing and passes none of those fields on.

The managers are real, and the requests are generated from the descriptors, so a new method needs no entry here.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from google.protobuf.descriptor import Descriptor, FieldDescriptor, MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from lib.managers.access_table import OTHER_DAEMONS, every_method, path_of
from lib.managers.recording_node import RecordingNode
from lib.managers.relay_client import shell
from lib.managers.user_cluster import Manager, UserCluster, user_cluster
from lib.specs.builders import a_service_spec
from lib.util.timeouts import TIMEOUT_SECONDS, eventually
from msgspec.structs import replace

from pyswarm.common.rpc.access import rule_of
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.identity import FORWARDED_KEY
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.manager.api.relay import authorizer
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument, Reason, SwarmError
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import control_pb2, types_pb2
from pyswarm.proto.v1.control_pb2_grpc import ControlStub
from pyswarm.proto.v1.logs_pb2 import LogSubscription
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageQuery
from pyswarm.proto.v1.relay_pb2 import RelayInput
from pyswarm.proto.v1.relay_pb2_grpc import RelayStub
from pyswarm.proto.v1.runtime_pb2 import ResolveImageRequest

pytestmark = [pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

METHODS = [method for method in every_method() if method.containing_service.name not in OTHER_DAEMONS]
CANARY = b"canary!"
SERVICE = "shop_web"
USERS = ("viewer", "scoped-viewer", "operator", "scoped-operator", "admin")
ROLES = (*USERS, "root", "manager", "worker", "anonymous")

READ_ONLY_OPERATIONS = {"top", "path_check", "storage_query"}
READ_ONLY_STORAGE_FIELDS = {"image", "measure_prefixes"}

DEPTH = 3
QUIET_SECONDS = 0.5
"""How long the streams that never end get to do harm."""


class ForwardedRequests(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """The outermost interceptor. It records what a leader of any release would get from the follower."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, bytes]] = []

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = await continuation(details)
        if FORWARDED_KEY not in dict(details.invocation_metadata):
            return handler

        def record(data: bytes) -> Any:
            self.requests.append((details.method, data))
            return (handler.request_deserializer or bytes)(data)

        return handler._replace(request_deserializer=record)


@dataclass
class Scene:
    """`texts` are values for string fields, by name, with which requests find the node and the service."""

    cluster: UserCluster
    node: RecordingNode
    forwarded: list[tuple[str, bytes]]
    channels: Mapping[str, Callable[[Manager], grpc.aio.Channel]]
    texts: Mapping[str, str]

    def stored(self) -> dict[tuple[str, str], Any]:
        snapshot = self.cluster.snapshot
        return {(kind.name, each.id): each for record, kind in KIND_OF.items() for each in snapshot.all(record)}

    def received(self, message_class: type[Message]) -> list[Any]:
        return [message for message in self.node.received if isinstance(message, message_class)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_scene() -> AsyncIterator[Scene]:
    create_server, forwarded = grpc.aio.server, ForwardedRequests()

    def recording_server(*, interceptors: Sequence[Any], **options: Any) -> grpc.aio.Server:
        return create_server(interceptors=[forwarded, *interceptors], **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(grpc.aio, "server", recording_server)
        patch.setattr(authorizer, "LISTENING_SECONDS_MAX", 0)  # the other nodes have no agent to wait for
        with user_cluster(managers=2) as cluster:
            node = RecordingNode(cluster)
            async with node.running():
                service_id = await run_service(cluster)
                texts = {
                    **dict.fromkeys(("id", "ids", "service_id", "service_ids"), service_id),
                    **dict.fromkeys(("target", "service", "services"), SERVICE),
                    **dict.fromkeys(("node", "nodes", "node_id", "node_ids"), node.id),
                    **dict.fromkeys(("name", "stack"), "shop"),
                    "reference": "registry.test/web:1",
                    "args": "true",
                }
                yield Scene(cluster, node, forwarded.requests, user_channels(cluster), texts)


@pytest.fixture
def scene(shared_scene: Scene) -> Scene:
    shared_scene.node.received.clear()
    shared_scene.forwarded.clear()
    return shared_scene


async def run_service(cluster: UserCluster) -> str:
    spec = to_message(a_service_spec(SERVICE, replicas=1, labels={STACK_LABEL: "shop"}), types_pb2.ServiceSpec)
    cluster.as_root(lambda channel: ControlStub(channel).CreateService(control_pb2.CreateServiceRequest(spec=spec)))
    await eventually(lambda: any(task.node_id for task in cluster.snapshot.tasks()))

    (task,) = cluster.snapshot.tasks()
    cluster.write(Update(replace(task, status=replace(task.status, state=TaskState.RUNNING))))
    return task.service_id


def user_channels(cluster: UserCluster) -> dict[str, Callable[[Manager], grpc.aio.Channel]]:
    channels = {"root": Manager.root_channel, "anonymous": Manager.bootstrap_channel}
    for name in USERS:
        scoped, _, role = name.rpartition("-")
        channels[name] = cluster.add_user(name, UserRole[role.upper()], stacks=("shop",) if scoped else ()).channel
    cluster.until_replicated()
    return channels


def connect(scene: Scene, role: str, manager: Manager) -> tuple[grpc.aio.Channel, str]:
    """Return a channel, and the caller's node id if it is a node."""
    if role == "worker":
        node_id, certificates = scene.cluster.add_node(scene.cluster.root_ca.join_tokens.worker)
    elif role == "manager":
        node_id, certificates = scene.cluster.follower.node_id, scene.cluster.follower.certificates
    else:
        return scene.channels[role](manager), ""
    return open_channel(manager.address, channel_credentials(lambda: certificates)), node_id


@cache
def undeclared_fields(descriptor: Descriptor) -> bytes:
    """Encode CANARY under each free field number that a reader's message is likely to use."""
    encoded = b""
    for number in sorted(set(range(1, 65)) - set(descriptor.fields_by_number)):
        key = number << 3 | 2
        varint = [key] if key < 128 else [key & 127 | 128, key >> 7]
        encoded += bytes([*varint, len(CANARY)]) + CANARY
    return encoded


def requests_of(descriptor: Descriptor, texts: Mapping[str, str], *, undeclared: bool) -> Iterator[bytes]:
    """Yield a request without flags, and one for each flag and each member of a oneof."""
    choices = [field for field in descriptor.fields if field.containing_oneof or field.type == field.TYPE_BOOL]

    def fill(message: Message, depth: int, choice: FieldDescriptor | None = None) -> None:
        message.SetInParent()
        if undeclared:
            message.MergeFromString(undeclared_fields(message.DESCRIPTOR))
        for field in message.DESCRIPTOR.fields:
            oneof = field.containing_oneof
            if oneof is None or field == choice or message.WhichOneof(oneof.name) is None:
                fill_field(message, field, depth, is_chosen=field == choice)

    def fill_field(message: Message, field: FieldDescriptor, depth: int, *, is_chosen: bool) -> None:
        value = getattr(message, field.name)
        if isinstance(value, bool):
            setattr(message, field.name, is_chosen)
        elif field.type == field.TYPE_STRING and (text := texts.get(field.name)):
            message.MergeFrom(type(message)(**{field.name: text if isinstance(value, str) else [text]}))
        elif field.message_type is not None and depth > 0:
            if not isinstance(value, Mapping):
                fill(value if isinstance(value, Message) else value.add(), depth - 1)
            elif field.message_type.fields_by_name["value"].message_type is not None:
                fill(value[field.message_type.fields_by_name["key"].default_value], depth - 1)

    for choice in (None, *choices):
        request = GetMessageClass(descriptor)()
        fill(request, DEPTH, choice)
        yield request.SerializeToString()


async def call(channel: grpc.aio.Channel, method: MethodDescriptor, *requests: bytes) -> SwarmError | None:
    kind = "_".join("stream" if streams else "unary" for streams in (method.client_streaming, method.server_streaming))
    start = getattr(channel, kind)(path_of(method))
    pending = start(iter(requests) if method.client_streaming else requests[0], timeout=TIMEOUT_SECONDS)
    try:
        if not method.server_streaming:
            await pending
        while method.server_streaming and await pending.read() is not grpc.aio.EOF:
            pass
    except SwarmError as error:
        return error
    finally:
        pending.cancel()
    return None


async def call_all(scene: Scene, channel: grpc.aio.Channel, methods: Sequence[Any], *, undeclared: bool) -> None:
    """Make the calls, most of which are refused. Streams stay open while the others run."""
    streams = []
    async with channel, asyncio.TaskGroup() as group:
        for method in sorted(methods, key=lambda method: not method.server_streaming):
            for request in requests_of(method.input_type, scene.texts, undeclared=undeclared):
                if method.server_streaming:
                    streams.append(group.create_task(call(channel, method, request)))
                else:
                    await call(channel, method, request)

        await asyncio.wait(streams, timeout=QUIET_SECONDS)
        for stream in streams:
            stream.cancel()


def assert_agent_was_only_read(scene: Scene) -> None:
    for message in scene.received(RelayInput):
        assert message.request.WhichOneof("operation") in READ_ONLY_OPERATIONS
        query = NodeStorageQuery.FromString(message.request.storage_query)
        assert {field.name for field, _ in query.ListFields()} <= READ_ONLY_STORAGE_FIELDS


def assert_nothing_was_passed_on(scene: Scene) -> None:
    received = [(message.DESCRIPTOR.name, message.SerializeToString()) for message in scene.node.received]
    assert {name for name, data in (*received, *scene.forwarded) if CANARY in data} == set()
    assert CANARY.decode() not in repr(scene.stored())


def changes(before: Mapping[Any, Any], after: Mapping[Any, Any]) -> dict[Any, Any]:
    """The leader's loops mark nodes without an agent as down, so only the spec and role of a node count."""

    def content(stored: Mapping[Any, Any], key: tuple[str, str]) -> Any:
        record = stored.get(key)
        return (record.spec, record.role) if record is not None and key[0] == "node" else record

    pairs = {key: (content(before, key), content(after, key)) for key in {*before, *after}}
    return {key: (old, new) for key, (old, new) in pairs.items() if old != new}


@pytest.mark.parametrize("target", ["leader", "follower"])
@pytest.mark.parametrize("role", ROLES)
async def test_undeclared_fields_have_no_effect(scene: Scene, role: str, target: str) -> None:
    channel, own_node_id = connect(scene, role, getattr(scene.cluster, target))
    before = scene.stored()

    await call_all(scene, channel, METHODS, undeclared=True)

    assert_nothing_was_passed_on(scene)
    assert_agent_was_only_read(scene)
    changed = changes(before, scene.stored())
    changed.pop(("node", own_node_id), None)
    assert changed == {}

    # The requests were valid enough to reach each reader.
    assert scene.forwarded or target == "leader"
    if role not in ("worker", "anonymous"):
        assert any(message.request.storage_query for message in scene.received(RelayInput))
        assert any(message.task_ids for message in scene.received(LogSubscription))
        assert scene.received(ResolveImageRequest) or "viewer" in role


@pytest.mark.parametrize("role", ["viewer", "admin"])
async def test_the_declared_fields_of_a_read_cannot_write(scene: Scene, role: str) -> None:
    """Whatever a viewer calls counts as a read."""
    reads = [method for method in METHODS if role == "viewer" or rule_of(path_of(method)).only_looks]
    before = scene.stored()

    await call_all(scene, scene.channels[role](scene.cluster.leader), reads, undeclared=False)

    assert_agent_was_only_read(scene)
    assert changes(before, scene.stored()) == {}


@pytest.mark.parametrize("target", ["leader", "follower"])
async def test_undeclared_fields_in_a_later_message_end_a_relayed_stream(scene: Scene, target: str) -> None:
    (method,) = (method for method in METHODS if method.full_name == "pyswarm.v1.Relay.Open")
    first = RelayInput(request={"target": SERVICE, "exec": shell("cat")}).SerializeToString()

    async with scene.channels["operator"](getattr(scene.cluster, target)) as channel:
        for later in requests_of(method.input_type, scene.texts, undeclared=True):
            error = await call(channel, method, first, later)
            assert_nothing_was_passed_on(scene)
            assert error is not None
            assert error.reason == Reason.UNKNOWN_FIELD


@pytest.mark.parametrize(
    "later",
    [
        RelayInput(request={"storage_query": b"x"}),
        RelayInput(connection_id="x"),
        RelayInput(input={"start": {"privileged": True}}),
        RelayInput(input={"attach": {"container": "x"}}),
    ],
)
async def test_a_relayed_stream_carries_no_second_request(scene: Scene, later: RelayInput) -> None:
    first, data = RelayInput(request={"target": SERVICE, "exec": shell("cat")}), RelayInput(input={"data": b"x"})

    async with scene.channels["operator"](scene.cluster.leader) as channel:
        with pytest.raises(InvalidArgument, match="only in its first message"):
            _ = [output async for output in RelayStub(channel).Open(iter([first, data, later]))]

    await eventually(lambda: data in scene.received(RelayInput))
    assert later not in scene.received(RelayInput)


@pytest.mark.parametrize("target", ["leader", "follower"])
async def test_a_batch_fails_only_in_the_write_with_undeclared_fields(scene: Scene, target: str) -> None:
    writes = [{"create_config": {"spec": {"name": f"{target}{number}", "data": b"1"}}} for number in range(3)]
    request = control_pb2.WriteRequest(writes=writes)
    request.writes[1].create_config.spec.MergeFromString(undeclared_fields(types_pb2.ConfigSpec.DESCRIPTOR))

    async with scene.channels["operator"](getattr(scene.cluster, target)) as channel:
        (response,) = [response async for response in ControlStub(channel).Write(iter([request]))]

    assert [result.HasField("error") for result in response.results] == [False, True, False]
