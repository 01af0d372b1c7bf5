"""State shared by all browser tabs: the connection to the managers, the cluster's state and the credentials."""

import asyncio
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from msgspec import Struct

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient, connect
from pyswarm.cli.contexts.labs import STATUS_SOCKET, lab_of
from pyswarm.cli.dashboard.change_signal import ChangeSignal
from pyswarm.cli.dashboard.credentials import Credentials
from pyswarm.cli.dashboard.fetchers import follow
from pyswarm.cli.dashboard.mirror import Mirror
from pyswarm.cli.dashboard.records import ClusterView, PortAccess, Viewer
from pyswarm.cli.dashboard.subscriptions import Subscriptions
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.users import UserSpec
from pyswarm.proto.v1 import users_pb2


class Options(Struct, frozen=True, kw_only=True):
    """`name`, `command` (the command prefix) and `lab_directory` override what is derived from the settings."""

    port: int = 0
    is_read_only: bool = False
    opens_browser: bool = True
    name: str = ""
    command: str = ""
    lab_directory: Path | None = None


class Backend:
    """`changed` is notified whenever a page may look different."""

    def __init__(self, settings: Settings, client: ControlClient, options: Options, group: asyncio.TaskGroup) -> None:
        self.settings = settings
        self.client = client
        self.name = options.name
        self.command = options.command or _command_prefix(settings)
        self.credentials = Credentials(SYSTEM_CLOCK)
        self.has_terminal = False
        self.changed = ChangeSignal()
        self.mirror = Mirror(client, self._identify, self._mirror_changed)
        self.subscriptions = Subscriptions(
            group, partial(follow, client=client, mirror=self.mirror), self.changed.notify
        )
        self._queried_as = self.mirror.viewer
        self._is_read_only = options.is_read_only
        self._port_access = port_access(settings, options.lab_directory)

    @property
    def viewer(self) -> Viewer:
        return self.mirror.viewer

    def view(self) -> ClusterView:
        """Return the current view. Its results are valid until the next `await`."""
        mirror, state = self.mirror, self.mirror.state
        return ClusterView(
            name=self.name,
            viewer=mirror.viewer,
            now=SYSTEM_CLOCK.now(),
            nodes=state.nodes,
            services=state.services,
            node_tasks=state.node_tasks,
            service_tasks=state.service_tasks,
            warnings=mirror.warnings,
            outage=mirror.outage,
            outage_since=mirror.read_at if mirror.outage else 0.0,
            command=self.command,
            has_terminal=self.has_terminal,
            port_access=self._port_access,
            results=self.subscriptions.results,
        )

    def retry(self) -> None:
        """Repeat what the managers have denied, since the user has loaded a page."""
        self.mirror.retry()
        self.subscriptions.retry()

    def _mirror_changed(self) -> None:
        if self.viewer != self._queried_as:
            self._queried_as = self.viewer
            self.subscriptions.restart()
        self.changed.notify()

    async def _identify(self) -> Viewer:
        if self.settings.context is None:
            return Viewer(is_read_only=self._is_read_only)
        stub = service_stub(self.client.channel, users_pb2, "Users")
        response = await stub.WhoAmI(users_pb2.WhoAmIRequest(), timeout=CALL_TIMEOUT_SECONDS)
        user = from_message(response.user.spec, UserSpec)
        return Viewer(user.name, user.role, user.stacks, self._is_read_only)


@asynccontextmanager
async def open_backend(settings: Settings, options: Options) -> AsyncIterator[Backend]:
    """Read the cluster, and yield a backend that follows it. Raises SwarmError if the first read fails."""
    async with connect(settings) as client, asyncio.TaskGroup() as group:
        backend = Backend(settings, client, options, group)
        await backend.mirror.refresh()
        backend.name = backend.name or await _cluster_name(settings, client)
        mirroring = group.create_task(backend.mirror.run())
        try:
            yield backend
        finally:
            mirroring.cancel()


def port_access(settings: Settings, lab_directory: Path | None) -> PortAccess:
    if lab_directory is not None:
        return "lab" if (lab_directory / STATUS_SOCKET).exists() else "sealed lab"
    return "lab" if lab_of(settings) else "nodes"  # a lab's context connects through its uplink


async def _cluster_name(settings: Settings, client: ControlClient) -> str:
    if settings.context is not None and settings.context.credentials is None:
        return settings.context.name
    return f"cluster {(await client.info()).cluster_id[:12]}"


def _command_prefix(settings: Settings) -> str:
    """Return a command prefix that selects the same cluster, even if the current context changes."""
    root = str(settings.paths.root)
    if settings.context is not None:
        flags = ["--context", settings.context.name] if settings.context.credentials is None else []
    else:
        flags = [*(["--root", root] if root != "/" else []), *(["--host", settings.host] if settings.host else [])]
    return " ".join(map(shlex.quote, ["pyswarm", *flags]))
