"""Send a request of `field_table.py` to the engine in front of fake daemons, and record everything that it causes."""

import asyncio
import json
import re
import stat
from collections.abc import Iterator
from itertools import count
from typing import Any, NamedTuple

from google.protobuf import text_format
from google.protobuf.message import Message
from lib.docker_api.client import EngineClient
from lib.docker_api.fake_daemons import FakeNode
from lib.docker_api.field_rows import Operation, Values, http_request
from lib.docker_api.field_table import IMAGE, REGISTRY, VERSION
from lib.specs.builders import a_cluster, a_network, a_node, a_revision, a_service, a_service_spec, a_task
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Config, Network, Secret
from pyswarm.proto.model.spec import ClusterSpec, ConfigSpec, SecretSpec
from pyswarm.proto.v1 import build_pb2, control_pb2, local_pb2, logs_pb2, networks_pb2, types_pb2, volumes_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

_TYPED = b"xay"
"""What the client of an attach or exec types."""
_TYPED_ON_WEBSOCKET = b"\x82\x83\0\0\0\0" + _TYPED
_WEB, _OLD = "a" * 64, "b" * 64


class Observation(NamedTuple):
    """`calls` are without the copy of the request that is kept for inspect. `shown` is what later GETs return."""

    status: int
    body: str
    calls: tuple[str, ...]
    later_output: tuple[str, ...]
    shown: tuple[str, ...]

    @property
    def effects(self) -> object:
        return self[:4]


async def observe(engine: EngineClient, node: FakeNode, operation: Operation, values: Values) -> Observation:
    node.set_member(operation.in_cluster)
    node.replies = _node_replies() | _image_replies() | _cluster_replies()
    node.execs = type(node.execs)()
    exec_id = "no exec"
    if operation.target == "{exec}":
        created = await engine.ask("POST", "/containers/web/exec", {"Cmd": ["true"], "AttachStdout": True})
        exec_id = created.json["Id"]
    node.calls.clear()
    method, target, body, headers = http_request(operation, {**operation.base, **values})
    status, text = await _exchange(engine, method, target.replace("{exec}", exec_id), body, headers)
    if status == 201 and operation.name.endswith("/exec"):
        exec_id = json.loads(text)["Id"]
    later: dict[str, list[str]] = {"GET": [], "POST": []}
    for method, target in map(str.split, operation.then if status < 400 else ()):
        later[method].append((await _exchange(engine, method, target.replace("{exec}", exec_id), None, {}))[1])
    calls = tuple(f"{name} {_text_of(request)}".replace(exec_id, "EXEC") for name, request in node.calls)
    return Observation(status, text.replace(exec_id, "EXEC"), calls, tuple(later["POST"]), tuple(later["GET"]))


async def _exchange(
    engine: EngineClient, method: str, target: str, body: Any, headers: dict[str, str]
) -> tuple[int, str]:
    """HTTP/1.0, so that every kind of response is unframed and ends with the connection."""
    data = b"" if body is None else json.dumps(body).encode()
    fields = {"Content-Length": str(len(data)), **({"Content-Type": "application/json"} if data else {}), **headers}
    head = f"{method} {target} HTTP/1.0\r\n" + "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    typed = _TYPED_ON_WEBSOCKET if "/ws" in target else _TYPED if re.search("/attach|/exec/.*/start", target) else b""
    reader, writer = await asyncio.open_unix_connection(str(engine.socket))
    try:
        writer.write(f"{head}\r\n".encode() + data + typed)
        response = await asyncio.wait_for(reader.read(), TIMEOUT_SECONDS)
    finally:
        writer.close()
    return int(response.split()[1]), response.partition(b"\r\n\r\n")[2].decode("latin-1")


def _text_of(request: Any) -> str:
    if not isinstance(request, Message):
        return repr(request)
    for message in (request, getattr(request, "spec", None)):
        if hasattr(message, "as_sent"):
            message.ClearField("as_sent")
    return text_format.MessageToString(request, as_one_line=True)


def _lines() -> Iterator[dict[str, Any]]:
    return ({"timestamp": 6.0, "stream": stream, "data": stream.encode()} for stream in ("stdout", "stderr"))


def _node_replies() -> dict[str, Any]:
    """A running container `web` with a terminal, a stopped one, a volume and a local network."""
    containers = {
        id: pb.Container(
            id=id, state=state, config=pb.ContainerConfig(restartable=True, name=name, tty=True, open_stdin=True)
        )
        for id, name, state in ((_WEB, "web", pb.CONTAINER_RUNNING), (_OLD, "old", pb.STOPPED))
    }
    records = {
        id: local_pb2.StandaloneContainer(id=id, spec=local_pb2.StandaloneSpec(name=each.config.name))
        for id, each in containers.items()
    }
    samples = count(1)
    output = [pb.ExecOutput(stdout=b"out"), pb.ExecOutput(stderr=b"err"), pb.ExecOutput(end=pb.ExecEnd())]
    local = to_message(Network("c" * 64, spec=NetworkSpec("net", driver="bridge")), types_pb2.Network)

    def create(request: local_pb2.CreateOwnContainerRequest) -> Message:
        records[_WEB].spec.CopyFrom(request.spec)
        records[_WEB].spec.name = "web"
        return local_pb2.CreateOwnContainerResponse(container=records[_WEB])

    def sample(_: object) -> Message | NotFound:
        stats = pb.ContainerStats(read_at=(number := next(samples)), details={})
        return pb.GetStatsResponse(stats=[stats]) if number < 3 else NotFound("no such container")

    return {
        "GetContainer": lambda request: containers.get(request.id) or NotFound("no such container"),
        "ListContainers": pb.ListContainersResponse(containers=containers.values()),
        "GetOwnContainer": lambda request: records[_OLD if request.container in ("old", _OLD) else _WEB],
        "ListOwnContainers": local_pb2.ListOwnContainersResponse(containers=records.values()),
        "CreateOwnContainer": create,
        "GetStats": sample,
        "ReadLogs": [pb.LogRecord(pieces=list(_lines()))],
        "AttachContainer": [pb.ExecOutput(attached=9.0), *output],
        "ExecContainer": [pb.ExecOutput(pid=9), *output],
        "StatFile": pb.FileStat(mode=stat.S_IFDIR),
        "WatchEvents": [pb.ContainerEvent(action="start", id=_WEB, at=6.0)],
        "ListVolumes": pb.ListVolumesResponse(volumes=[pb.Volume(name="data")]),
        "CreateClusterVolume": volumes_pb2.ManagedVolume(cluster={}),
        "ListManagedVolumes": volumes_pb2.ListManagedVolumesResponse(
            volumes=[volumes_pb2.ManagedVolume(name="web", version=VERSION, cluster={})], cluster_status=[{}]
        ),
        "RemoveVolume": lambda request: NotFound("no such volume") if request.name == "nosuch" else pb.Volume(),
        "ListLocalNetworks": lambda request: local_pb2.ListLocalNetworksResponse(
            networks=[] if request.networks else [local]
        ),
    }


def _image_replies() -> dict[str, Any]:
    platform = types_pb2.Platform(architecture="amd64", os="linux")
    image = pb.Image(id=f"sha256:{'d' * 64}", references=[IMAGE], platform=platform)
    return {
        "ListImages": pb.ListImagesResponse(images=[image]),
        "PullImage": [pb.PullProgress(image=image)],
        "GetImageConfig": lambda _: pb.ImageConfig(json=b'{"architecture": "amd64"}'),
        "BuildImage": [
            build_pb2.BuildOutput(question=build_pb2.SessionQuery(number=1, login=REGISTRY)),
            build_pb2.BuildOutput(result=build_pb2.BuildResult(image_id=image.id)),
        ],
    }


def _cluster_replies() -> dict[str, Any]:
    service = replace(a_service(spec=a_service_spec(image=IMAGE)), version=VERSION, previous_spec=a_service_spec())
    services = [to_message(service, types_pb2.Service)]
    nodes = [to_message(replace(a_node(), version=VERSION), types_pb2.Node)]
    network = to_message(a_network("wide"), types_pb2.Network)
    secret = Secret("id", VERSION, spec=SecretSpec("word"))
    config = Config("id", VERSION, spec=ConfigSpec("word", data=b"data"))

    def cluster(_: object) -> Message:
        return to_message(a_cluster(spec=ClusterSpec(autolock=True), version=VERSION), types_pb2.Cluster)

    return {
        "GetCluster": cluster,
        "ListNodes": control_pb2.ListNodesResponse(nodes=nodes),
        "ListServices": control_pb2.ListServicesResponse(services=services, statuses=[{}]),
        "ListTasks": control_pb2.ListTasksResponse(
            tasks=[to_message(a_task(), types_pb2.Task)],
            revisions=[to_message(a_revision(service), types_pb2.Revision)],
            services=services,
            nodes=nodes,
        ),
        "ListNetworks": networks_pb2.ListNetworksResponse(networks=[network], views=[{"services": [{"name": "web"}]}]),
        "ListRegistryLogins": control_pb2.ListRegistryLoginsResponse(can_store=True),
        "ListSecrets": control_pb2.ListSecretsResponse(secrets=[to_message(secret, types_pb2.Secret)]),
        "ListConfigs": control_pb2.ListConfigsResponse(configs=[to_message(config, types_pb2.Config)]),
        "SubscribeLogs": [logs_pb2.LogMessage(task_id="t1", pieces=list(_lines()))],
    }
