"""A Relay service whose streams are scripted by the test, for failures that a real node does not produce on demand."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from lib.fakes.control import FakeControl, FakeLogs, serving

from pyswarm.proto.v1 import control_pb2_grpc, logs_pb2_grpc, relay_pb2_grpc
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import ExecEnd, ExecInput, ExecOutput

Script = Callable[[pb.RelayRequest, AsyncIterator[ExecInput]], AsyncIterator[pb.RelayOutput]]


class FakeRelay(relay_pb2_grpc.RelayServicer):
    """`script` yields each stream's responses. It runs on the server's thread."""

    script: Script

    def __init__(self) -> None:
        self.requests: list[pb.RelayRequest] = []

    async def Open(self, requests: AsyncIterator[pb.RelayInput], context: Any) -> AsyncIterator[pb.RelayOutput]:
        requests = aiter(requests)
        request = (await anext(requests)).request
        self.requests.append(request)
        async for response in self.script(request, (message.input async for message in requests)):
            yield response


@contextmanager
def serving_relay(path: Path, control: FakeControl, relay: FakeRelay) -> Iterator[None]:
    with serving(
        path,
        lambda server: control_pb2_grpc.add_ControlServicer_to_server(control, server),
        lambda server: logs_pb2_grpc.add_LogsServicer_to_server(FakeLogs(control), server),
        lambda server: relay_pb2_grpc.add_RelayServicer_to_server(relay, server),
    ):
        yield


def opened(task_id: str = "t1", *, node: str = "w1") -> pb.RelayOutput:
    """Return the first response, for the task web.1."""
    task = pb.RelayedTask(task_id=task_id, name="web.1", service_id="s1", service_name="web", slot=1, node_name=node)
    task.forward_id = f"forward-{task_id}"
    return pb.RelayOutput(task=task)


def printed(**output: bytes) -> pb.RelayOutput:
    return pb.RelayOutput(output=ExecOutput(**output))


def exited(status: int) -> pb.RelayOutput:
    return pb.RelayOutput(output=ExecOutput(end=ExecEnd(exit_code=status)))
