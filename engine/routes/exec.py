"""Exec routes: create, start, resize and inspect a process in a running container."""

import asyncio
import os
from typing import Final

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.failed_start import in_docker_wording
from pyswarm.common.docker_api.frames import STDERR, STDOUT
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.printable import escape_message
from pyswarm.common.values.detach_keys import DEFAULT_KEYS, parse_keys
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Hijacked, Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.http.wire import Wire
from pyswarm.engine.lookup import emit_event, find_container, require_running
from pyswarm.engine.node import Node
from pyswarm.engine.routes.attach import hijacked, requested_size, terminal_size
from pyswarm.engine.streams.call import ProcessCall
from pyswarm.engine.streams.client_stream import ClientStream
from pyswarm.engine.streams.execs import Exec
from pyswarm.engine.streams.relay import InputOptions, Relay
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

RESIZE_SECONDS: Final = 10.0

_CANNOT_EXECUTE: Final = 126
_UNKNOWN_EXIT_CODE: Final = 255
"""The exit code that is reported if the runtime daemon exits before the process does."""


@routes.on("POST", "/containers/{name}/exec")
async def create(request: Request) -> Response:
    body = await request.json(typed=True)
    if not (command := body.words("Cmd")):
        raise InvalidArgument("No exec command specified")
    container = await find_container(request.node, request.name)
    _require_running_unpaused(container)
    config = pb.ExecConfig(
        id=os.urandom(32).hex(), container=container.id, args=command, dir=body.text("WorkingDir"),
        # A name without a value is a variable that was unset in the client's environment.
        env=[entry for entry in body.texts("Env") if "=" in entry],
        user=body.text("User"), tty=body.flag("Tty"), stdin=body.flag("AttachStdin"),
        privileged=body.flag("Privileged"), size=_console_size(request, body),
    )  # fmt: skip
    streams = tuple(stream for stream, name in ((STDOUT, "AttachStdout"), (STDERR, "AttachStderr")) if body.flag(name))
    keys = parse_keys(body.text("DetachKeys") or DEFAULT_KEYS)
    request.node.execs.add(Exec(config=config, streams=streams, keys=keys))
    await emit_event(request.node, container, "exec_create", command=" ".join(command), execID=config.id)
    return json_response({"Id": config.id}, 201)


@routes.on("POST", "/exec/{name}/start")
async def start(request: Request) -> Response:
    body, node = await request.json(), request.node
    instance = node.execs.get(request.name)
    detach, framed, size = body.flag("Detach"), not body.flag("Tty"), _console_size(request, body)
    container = await node.runtime.GetContainer(pb.ContainerId(id=instance.config.container))
    _require_running_unpaused(container)
    try:
        failure = await _start_process(node, instance, size, detach=detach)
    except SwarmError as error:
        if detach:
            raise
        # Report the error in the stream, as dockerd does. A hijacking client would show only the status code, and
        # Compose starts an attached exec a second time and gives up unless that succeeds.
        failure = escape_message(error.message)
    if failure and detach:
        raise InvalidArgument(failure)

    async def handler(wire: Wire) -> None:
        client = ClientStream(wire, (STDOUT,) if failure else instance.streams, framed=framed)
        if failure or instance.call is None:
            await client.send(STDOUT, f"{failure}\r\n".encode())
        elif detach:
            # The connection's task keeps running, to record the exit code.
            wire.close()
            no_output = ClientStream(wire, (), framed=False)
            await _follow(node, instance, Relay(instance.call, no_output, InputOptions(forwards_stdin=False)))
        else:
            options = InputOptions(
                forwards_stdin=instance.config.stdin, keys=instance.keys if instance.config.tty else b""
            )
            await _follow(node, instance, Relay(instance.call, client, options))

    if detach:
        return Hijacked(handler, headers={"Content-Length": "0", "Connection": "close"})
    return hijacked(request, handler, tty=not framed)


@routes.on("POST", "/exec/{name}/resize")
async def resize(request: Request) -> Response:
    instance, size = request.node.execs.get(request.name), requested_size(request)
    if not instance.was_started:
        instance.config.size.CopyFrom(size)
    elif instance.call is None:
        raise FailedPrecondition(f"Exec command {instance.config.id} is not running")
    else:
        try:
            async with asyncio.timeout(RESIZE_SECONDS):
                await instance.call.send(pb.ExecInput(resize=size))
        except TimeoutError as error:
            raise Unavailable("the terminal cannot be resized while its process reads no input") from error
    return empty(200)


@routes.on("GET", "/exec/{name}/json")
async def inspect(request: Request) -> Response:
    instance = request.node.execs.get(request.name)
    config = instance.config
    if instance.is_running:
        await _check_for_exit(request.node, instance)
    process = {
        "tty": config.tty,
        "entrypoint": config.args[0],
        "arguments": config.args[1:],
        "privileged": config.privileged,
    }
    return json_response(
        {
            "ID": config.id,
            "Running": instance.is_running,
            "ExitCode": instance.exit_code,
            "ProcessConfig": process | ({"user": config.user} if config.user else {}),
            "OpenStdin": config.stdin,
            "OpenStderr": STDERR in instance.streams,
            "OpenStdout": STDOUT in instance.streams,
            "CanRemove": False,
            "ContainerID": shown_id(config.container),
            "DetachKeys": "" if instance.keys == parse_keys(DEFAULT_KEYS) else instance.keys,
            "Pid": instance.pid,
        }
    )


async def _check_for_exit(node: Node, instance: Exec) -> None:
    """Take the exit code from the exec_die event, which precedes the end of the output if the client reads slowly."""
    now = SYSTEM_CLOCK.now()
    async for event in node.runtime.WatchEvents(pb.WatchEventsRequest(since=instance.started_at, until=now)):
        if event.action == "exec_die" and event.attributes.get("execID") == instance.config.id:
            instance.exit_code = int(event.attributes["exitCode"])


def _require_running_unpaused(container: pb.Container) -> None:
    require_running(container)
    if container.state == pb.CONTAINER_PAUSED:
        raise FailedPrecondition(f"Container {shown_id(container.id)} is paused, unpause the container before exec")


def _console_size(request: Request, body: JsonObject) -> pb.TerminalSize | None:
    size = body.integers("ConsoleSize") if request.version >= (1, 42) else ()
    return terminal_size(*(*size, 0)[:2]) if size else None


async def _start_process(node: Node, instance: Exec, size: pb.TerminalSize | None, *, detach: bool) -> str:
    """Start the process. Return an error message if its program cannot be executed, or else "". Raises SwarmError."""
    if instance.was_started:
        state = "is already running" if instance.is_running else "has already run"
        raise FailedPrecondition(f"Error: Exec command {instance.config.id} {state}")
    if size is not None:
        instance.config.size.CopyFrom(size)
    instance.config.stdin &= not detach
    instance.was_started, instance.started_at = True, SYSTEM_CLOCK.now()
    instance.call = call = ProcessCall(node.runtime.ExecContainer, pb.ExecInput(start=instance.config))
    try:
        first = await call.first()
    except BaseException:
        node.execs.end(instance, _CANNOT_EXECUTE)
        raise
    instance.pid = first.pid
    if not first.HasField("end"):
        return ""
    call.close()
    node.execs.end(instance, first.end.exit_code)
    return f"OCI runtime exec failed: {escape_message(in_docker_wording(first.end.error))}"


async def _follow(node: Node, instance: Exec, relay: Relay) -> None:
    """Relay the process's streams, and record its exit code before sending EOF: the client asks for it next."""
    assert instance.call is not None
    try:
        await relay.run_until_exit()
    finally:
        instance.call.close()
        node.execs.end(instance, _UNKNOWN_EXIT_CODE if relay.outcome is None else relay.outcome.exit_code)
