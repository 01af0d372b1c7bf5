"""Exec routes: create, start, resize and inspect a process in a running container."""

import asyncio
import os
from typing import Final

from pyswarm.engine.http.answers import Answer, Hijacked, empty, json_answer
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Routes
from pyswarm.engine.http.wire import Wire
from pyswarm.engine.lookup import find_container, must_run, tell
from pyswarm.engine.node import Node
from pyswarm.engine.routes.attach import hijacked, size_in, terminal_size
from pyswarm.engine.streams.call import Call
from pyswarm.engine.streams.ends import End
from pyswarm.engine.streams.execs import Exec
from pyswarm.engine.streams.relay import Input, Relay
from pyswarm.proto.codec.detach_keys import DEFAULT_KEYS, parse_keys
from pyswarm.proto.codec.docker.failed_start import failed_start
from pyswarm.proto.codec.docker.frames import STDERR, STDOUT
from pyswarm.proto.codec.docker.members import Members
from pyswarm.proto.codec.docker.shown_ids import shown_id
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.proto.printable import escape_message
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

RESIZE_SECONDS: Final = 10.0

_CANNOT_EXECUTE: Final = 126
_LOST: Final = 255
"""The exit code of a process whose runtime has exited."""


@routes.on("POST", "/containers/{name}/exec")
async def create(request: Request) -> Answer:
    sent = await request.json(typed=True)
    if not (command := sent.words("Cmd")):
        raise InvalidArgument("No exec command specified")
    container = await find_container(request.node, request.name)
    _must_be_ready(container)
    config = pb.ExecConfig(
        id=os.urandom(32).hex(), container=container.id, args=command, dir=sent.text("WorkingDir"),
        # A name without a value is a variable that was unset in the client's environment.
        env=[each for each in sent.texts("Env") if "=" in each],
        user=sent.text("User"), tty=sent.flag("Tty"), stdin=sent.flag("AttachStdin"),
        privileged=sent.flag("Privileged"), size=_console_size(request, sent),
    )  # fmt: skip
    streams = tuple(stream for stream, name in ((STDOUT, "AttachStdout"), (STDERR, "AttachStderr")) if sent.flag(name))
    request.node.execs.add(
        Exec(config=config, streams=streams, keys=parse_keys(sent.text("DetachKeys") or DEFAULT_KEYS))
    )
    await tell(request.node, container, "exec_create", command=" ".join(command), execID=config.id)
    return json_answer({"Id": config.id}, 201)


@routes.on("POST", "/exec/{name}/start")
async def start(request: Request) -> Answer:
    sent, node = await request.json(), request.node
    made = node.execs.get(request.name)
    detach, framed, size = sent.flag("Detach"), not sent.flag("Tty"), _console_size(request, sent)
    container = await node.runtime.GetContainer(pb.ContainerId(id=made.config.container))
    _must_be_ready(container)
    if made.was_started:
        how = "is already running" if made.call is not None else "has already run"
        raise FailedPrecondition(f"Error: Exec command {made.config.id} {how}")
    if size is not None:
        made.config.size.CopyFrom(size)
    made.config.stdin &= not detach
    failure = await _begin(node, made)
    if failure and detach:
        raise InvalidArgument(failure)

    async def talk(wire: Wire) -> None:
        end = End(wire, (STDOUT,) if failure else made.streams, framed=framed)
        if made.call is None:
            await end.send(STDOUT, f"{failure}\r\n".encode())
        elif detach:
            # The connection's task keeps running, to record the exit code.
            wire.close()
            await _follow(made, Relay(made.call, End(wire, (), framed=False), Input(is_read=False)))
        else:
            given = Input(is_read=made.config.stdin, keys=made.keys if made.config.tty else b"")
            await _follow(made, Relay(made.call, end, given))

    if detach:
        return Hijacked(talk, headers={"Content-Length": "0", "Connection": "close"})
    return hijacked(request, talk, tty=not framed)


@routes.on("POST", "/exec/{name}/resize")
async def resize(request: Request) -> Answer:
    made, size = request.node.execs.get(request.name), size_in(request)
    if not made.was_started:
        made.config.size.CopyFrom(size)
    elif made.call is None:
        raise FailedPrecondition(f"Exec command {made.config.id} is not running")
    else:
        try:
            async with asyncio.timeout(RESIZE_SECONDS):
                await made.call.say(pb.ExecInput(resize=size))
        except TimeoutError as error:
            raise Unavailable("the terminal cannot be resized while its process reads no input") from error
    return empty(200)


@routes.on("GET", "/exec/{name}/json")
async def inspect(request: Request) -> Answer:
    made = request.node.execs.get(request.name)
    config = made.config
    process = {
        "tty": config.tty,
        "entrypoint": config.args[0],
        "arguments": config.args[1:],
        "privileged": config.privileged,
    }
    return json_answer(
        {
            "ID": config.id,
            "Running": made.call is not None,
            "ExitCode": made.exit_code,
            "ProcessConfig": process | ({"user": config.user} if config.user else {}),
            "OpenStdin": config.stdin,
            "OpenStderr": STDERR in made.streams,
            "OpenStdout": STDOUT in made.streams,
            "CanRemove": False,
            "ContainerID": shown_id(config.container),
            "DetachKeys": "" if made.keys == parse_keys(DEFAULT_KEYS) else made.keys,
            "Pid": made.pid,
        }
    )


def _must_be_ready(container: pb.Container) -> None:
    must_run(container)
    if container.state == pb.CONTAINER_PAUSED:
        raise FailedPrecondition(f"Container {shown_id(container.id)} is paused, unpause the container before exec")


def _console_size(request: Request, sent: Members) -> pb.TerminalSize | None:
    size = sent.wholes("ConsoleSize") if request.version >= (1, 42) else ()
    return terminal_size(*(*size, 0)[:2]) if size else None


async def _begin(node: Node, made: Exec) -> str:
    """Start the process. Return an error message if its program cannot be executed, or else ""."""
    made.was_started = True
    made.call = call = Call(node.runtime.ExecContainer, pb.ExecInput(start=made.config))
    try:
        first = await call.first()
    except BaseException as error:
        made.call, made.exit_code = None, _CANNOT_EXECUTE
        # For example a user that the image lacks. A hijacking client would show only the number of an error status.
        if isinstance(error, InvalidArgument):
            return escape_message(error.message)
        raise
    made.pid = first.pid
    if not first.HasField("end"):
        return ""
    call.close()
    made.call, made.exit_code = None, first.end.exit_code
    return f"OCI runtime exec failed: {escape_message(failed_start(first.end.error)[0])}"


async def _follow(made: Exec, relay: Relay) -> None:
    """Record the exit code before the client reads EOF, because that is when it asks for it."""
    assert made.call is not None
    try:
        await relay.until_the_process_ends()
    finally:
        made.call.close()
        made.call, made.exit_code = None, _LOST if relay.outcome is None else relay.outcome.exit_code
