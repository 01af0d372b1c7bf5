"""Client for pyswarmd's socket: newline-delimited JSON in both directions (docs/reference/seams.md)."""

import asyncio
import contextlib
import json
from collections.abc import Callable, Mapping
from typing import Any

from pyswarm.cli.client.local_only import must_be_here
from pyswarm.cli.client.local_socket import for_root_only
from pyswarm.cli.settings import Settings
from pyswarm.proto import errors
from pyswarm.proto.codec.legacy_reasons import legacy_reason
from pyswarm.proto.errors import Internal, SwarmError, Unavailable

REPLY_BYTES_MAX = 1 << 20

_ERRORS: Mapping[str, type[SwarmError]] = {
    cls.code: cls for cls in vars(errors).values() if isinstance(cls, type) and issubclass(cls, SwarmError)
}


def not_running(settings: Settings) -> Unavailable:
    return Unavailable(
        f"pyswarmd does not answer at {settings.paths.supervisor_socket}",
        remedy="Start it: `systemctl start pyswarmd`, or `pyswarm init` or `pyswarm join`, which start it themselves.",
    )


async def ask(
    settings: Settings,
    op: str,
    *,
    timeout_seconds: float,
    say: Callable[[str], None] = lambda _: None,
    **arguments: Any,
) -> dict[str, Any]:
    """Send one request and return pyswarmd's reply. Progress messages are passed to `say`.

    `timeout_seconds` is an idle timeout that each progress message resets: pyswarmd decides how long an operation may
    take. pyswarmd finishes the operation even if the client disconnects; on an interrupt, `say` gets a note about that.

    Raises the SwarmError that pyswarmd replies with, Unavailable if it does not reply, and FailedPrecondition with
    `--host`.
    """
    must_be_here(settings)

    def on_progress(text: str) -> None:
        limit.reschedule(asyncio.get_running_loop().time() + timeout_seconds)
        say(text)

    try:
        async with asyncio.timeout(timeout_seconds) as limit:
            reader, writer = await asyncio.open_unix_connection(
                str(settings.paths.supervisor_socket), limit=REPLY_BYTES_MAX
            )
            try:
                writer.write(json.dumps({"op": op, **arguments}).encode() + b"\n")
                await writer.drain()
                return await _read_reply(reader, on_progress)
            finally:
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
    except asyncio.CancelledError:
        say("Operation continuing in background.\nUse `pyswarm info` to check progress.")
        raise
    except TimeoutError as error:
        raise Unavailable(
            f"pyswarmd has not finished `{op}` within {timeout_seconds:g} seconds",
            remedy=f"See {settings.paths.logs}/ for what it is waiting for.",
        ) from error
    except PermissionError as error:
        raise for_root_only(settings.paths.supervisor_socket) from error
    except OSError as error:
        raise not_running(settings) from error


async def _read_reply(reader: asyncio.StreamReader, on_progress: Callable[[str], None]) -> dict[str, Any]:
    while line := await reader.readline():
        try:
            message = json.loads(line)
        except ValueError as error:
            raise Internal(f"pyswarmd answered {line[:80]!r}, which is not JSON") from error
        if "progress" in message:
            on_progress(str(message["progress"]))
        elif message.get("ok"):
            reply: dict[str, Any] = message
            return reply
        else:
            cls = _ERRORS.get(message.get("code", ""), Internal)
            refusal = cls(str(message.get("message", "pyswarmd refused")), remedy=message.get("remedy"))
            refusal.reason = message.get("reason") or legacy_reason(cls.code, refusal.message)
            raise refusal
    raise Unavailable("pyswarmd closed the connection without an answer", remedy="See its log, then try again.")
