"""pyswarmd's unix socket server: one JSON object per line in each direction.

See docs/contributing/internal-interfaces.md.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable

from pyswarm.common.daemon.socket_access import copy_group_access
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Internal, InvalidArgument, PermissionDenied, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor import requests
from pyswarm.worker.supervisor.listeners import unix_listener
from pyswarm.worker.supervisor.membership import Membership, Response
from pyswarm.worker.supervisor.node_daemons import ReportProgress
from pyswarm.worker.supervisor.startup_wait import Progress

log = get_logger(__name__)

REQUEST_SECONDS = 30.0
"""How long a client may take to send its one line."""


class SupervisorServer:
    def __init__(self, paths: NodePaths, membership: Membership) -> None:
        self._paths = paths
        self._path = paths.supervisor_socket
        self._membership = membership
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        """Listen; the socket is for root and the group of the Docker API's socket."""
        self._path.parent.mkdir(parents=True, exist_ok=True)
        listener = unix_listener(self._path)
        copy_group_access(self._path, source=self._paths.docker_socket)
        self._server = await asyncio.start_unix_server(self._handle_connection, sock=listener)

    async def restore_socket(self) -> None:
        """Listen again if the socket file was deleted; connections continue. Raises OSError or Unavailable."""
        if self._server is not None and not self._path.is_socket():
            log.warning("pyswarmd's socket file was deleted; listening again", socket=self._path)
            self._server.close()
            await self.start()

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
            self._path.unlink(missing_ok=True)

    async def _handle_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def send(message: Response) -> None:
            writer.write(json.dumps(message).encode() + b"\n")
            await writer.drain()

        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                line = await reader.readline()
            if line:
                await send(await self._respond(line, send))
        except (ConnectionError, TimeoutError):
            log.debug("a client disconnected")
        finally:
            writer.close()

    async def _respond(self, line: bytes, send: Callable[[Response], Awaitable[None]]) -> Response:
        async def send_progress(text: str) -> None:
            # The operation continues even if its client has disconnected.
            try:
                await send({"progress": text})
            except ConnectionError:
                log.debug("failed to send progress: the client has disconnected")

        progress = Progress(send_progress, lambda: self._membership.daemons.problem[0])
        async with asyncio.TaskGroup() as group:
            reminders = group.create_task(progress.remind(), name="progress")
            response = await self._execute(line, progress.report)
            reminders.cancel()
        return response

    async def _execute(self, line: bytes, report: ReportProgress) -> Response:
        op = None
        try:
            raw = json.loads(line)
            if not isinstance(raw, dict):
                raise ValueError("not an object")
            op = raw.get("op")
            return {"ok": True, **await self._dispatch(requests.read(raw), report)}
        except SwarmError as error:
            return _error_response(error)
        except ValueError as error:
            return _error_response(InvalidArgument(f"invalid request: {error}"))
        except Exception as error:
            # Log only the operation's name: its arguments include keys and tokens.
            log.exception("a request failed", op=op)
            return _error_response(Internal(f"{type(error).__name__}: {error}"))

    async def _dispatch(self, request: requests.Request, report: ReportProgress) -> Response:
        membership = self._membership
        match request:
            case requests.Status():
                return await membership.status()
            case requests.ReadFile():
                return {"content": _read_file(self._paths, request.path)}
            case requests.Init():
                return await membership.init(request, report)
            case requests.Restore():
                return await membership.restore(request, report)
            case requests.Join():
                return await membership.join(request, report)
            case requests.ForceNewCluster():
                return await membership.force_new_cluster(request, report)
            case requests.Readdress():
                return await membership.readdress(request, report)
            case requests.Moved():
                return await membership.moved(request)
            case requests.NatConfirmed():
                return await membership.nat_confirmed(request)
            case requests.Leave():
                return await membership.leave(request, report)
            case requests.Unlock():
                return await membership.unlock(request, report)
            case requests.EndTasks():
                return await membership.end_tasks(request)
            case requests.Joined():
                return await membership.joined()
            case requests.Session():
                return await membership.session()
            case requests.Left():
                return await membership.left()
            case requests.Names():
                return await membership.names()
            case requests.Floating():
                return await membership.floating()
            case requests.Problem():
                return await membership.set_problem(request)
            case requests.UnlockKeys():
                return await membership.unlock_keys(request)
            case requests.Managers():
                return await membership.managers(request)
            case requests.SetRole():
                return await membership.role(request)


def _read_file(paths: NodePaths, relative_path: str) -> str | None:
    """Return a file that the CLI needs, or None if it is missing. Files with keys or logins must not be listed here."""
    readable = (
        paths.node_file,
        paths.config_file,
        paths.settings_in_force,
        paths.kept_images_file,
        paths.kept_volumes_file,
        paths.former_volumes_file,
        paths.required_volumes_file,
        paths.certificates / "root-ca.crt",
    )
    if (file := paths.root / relative_path) not in readable:
        raise PermissionDenied(f"pyswarmd does not serve {file}", remedy="Read it as root.")
    try:
        return file.read_bytes().decode(errors="surrogateescape")
    except FileNotFoundError:
        return None


def _error_response(error: SwarmError) -> Response:
    reason = {"reason": error.reason} if error.reason else {}
    return {"ok": False, "code": error.code, "message": error.message, "remedy": error.remedy, **reason}
