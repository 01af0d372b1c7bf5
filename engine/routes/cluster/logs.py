"""`/services/ID/logs` and `/tasks/ID/logs`: task logs from all nodes. Only on managers."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from io import BytesIO
from typing import Any

from pyswarm.common.docker_api.frames import STDERR, STDOUT, line_frames
from pyswarm.common.docker_api.times import rfc3339
from pyswarm.common.rpc.log_following import follow_logs
from pyswarm.common.rpc.log_order import in_timestamp_order
from pyswarm.common.rules.tasks.log_deduplication import chunks_of
from pyswarm.common.values.units import whole_number
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Chunks, Response, log_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.routes.cluster.managers import list_services
from pyswarm.engine.routes.cluster.tasks import one_task
from pyswarm.engine.routes.logs import chosen_streams, is_from_docker_cli
from pyswarm.proto.errors import InvalidArgument, Unavailable
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions, SubscribeLogsRequest
from pyswarm.proto.v1.logs_pb2_grpc import LogsStub

routes = Routes()


@dataclass(frozen=True)
class _Source:
    """All tasks of a service, or one of them."""

    service_id: str
    tty: bool
    task_id: str = ""


@routes.on("GET", "/services/{name}/logs")
async def of_service(request: Request) -> Response:
    request.node.require_manager()
    service = (await list_services(request.node, request.name)).services[0]
    return _response(request, _Source(service.id, service.spec.task_template.container_spec.tty))


@routes.on("GET", "/tasks/{name}/logs")
async def of_task(request: Request) -> Response:
    request.node.require_manager()
    response = await one_task(request.node, request.name)
    tty = any(revision.task_template.container_spec.tty for revision in response.revisions)
    return _response(request, _Source(response.tasks[0].service_id, tty, response.tasks[0].id))


def _response(request: Request, source: _Source) -> Response:
    if not chosen_streams(request):
        raise InvalidArgument("Bad parameters: you must choose at least one stream")
    tail = whole_number(request.text("tail"), maximum=2**62)
    options = LogOptions(
        follow=request.flag("follow"),
        tail=-1 if tail is None else tail,
        since=request.timestamp("since"),
        in_pieces=True,
    )
    return log_response(_chunks(request, source, options), request.version, tty=source.tty, follow=options.follow)


async def _chunks(request: Request, source: _Source, options: LogOptions) -> Chunks:
    logs = LogsStub(request.node.channel(request.node.paths.manager_socket))
    selector: dict[str, Any] = (
        {"task_ids": [source.task_id]} if source.task_id else {"service_ids": [source.service_id]}
    )
    calls: list[Any] = []

    def open_stream(log_options: LogOptions) -> AsyncIterator[LogMessage]:
        calls[:] = [logs.SubscribeLogs(SubscribeLogsRequest(options=log_options, **selector))]
        return aiter(calls[0])

    yield b""
    failure_notes: dict[str, None] = {}
    try:
        messages: AsyncIterator[LogMessage]
        if options.follow:
            messages = follow_logs(open_stream, options)
        else:
            messages = open_stream(options) if source.task_id else in_timestamp_order(open_stream(options))
        async for message in messages:
            if message.note:
                failure_notes[message.note] = None
            elif lines := _lines(request, source, message):
                yield b"".join(lines) if is_from_docker_cli(request) else lines
    finally:
        for call in calls:
            call.cancel()
    if failure_notes and not options.follow:
        warning = "warning: incomplete log stream. some logs could not be retrieved for the following reasons"
        raise Unavailable(f"{warning}: {', '.join(failure_notes)}")


def _lines(request: Request, source: _Source, message: LogMessage) -> list[bytes]:
    """Return one frame per line: Docker's CLI parses the details from the start of each frame."""
    details = ""
    if request.flag("details"):
        ids = {"node": message.node_id, "service": source.service_id, "task": message.task_id}
        pairs = [*(f"com.docker.swarm.{kind}.id={id}" for kind, id in ids.items()), *message.details.split(",")]
        pairs += [f"pyswarm.task.container={message.container}"] * bool(message.container)
        details = ",".join(sorted(filter(None, pairs))) + " "

    streams, has_timestamps = chosen_streams(request), request.flag("timestamps")
    lines: list[bytes] = []
    for chunk in chunks_of(message):
        stream = STDERR if chunk.stream == "stderr" else STDOUT
        if stream in streams:
            prefix = (f"{rfc3339(chunk.timestamp)} {details}" if has_timestamps else details).encode()
            data = prefix + chunk.data.replace(b"\n", b"\n" + prefix) + b"\n"
            lines += BytesIO(data) if source.tty else line_frames(stream, data)
    return lines
