"""Follow a root rotation to its end, across changes of leader and of the client's own certificate."""

import asyncio
import shutil
from typing import Final, TextIO

from msgspec import Struct

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.security.root_rotation import RootRotationClient
from pyswarm.cli.progress.reporter import LiveLines
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.root_rotation import progress_lines, remedy_lines
from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.concurrency.retry import RECONNECT, Retries
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import NotLeader, Reason, SwarmError, Unavailable
from pyswarm.proto.v1 import root_rotation_pb2 as pb

POLL_SECONDS: Final = 0.25

REMEDY_AFTER_SECONDS: Final = 5.0
"""Show remedies only after this long: a short wait is normal in every phase."""

_LOGGED_NODES_MAX: Final = 10
_OTHER_LINES: Final = 7
"""Terminal rows reserved for the phase, the count of omitted nodes, the remedies and the cursor."""


class Outcome(Struct, frozen=True):
    certificate_pem: str
    """The cluster's final root: the old one if the rotation was aborted."""
    skipped_nodes: tuple[str, ...]


class RotationReporter:
    """Redraws the progress on a terminal. Otherwise prints only the lines that are new since the last status."""

    def __init__(self, out: TextIO, *, is_quiet: bool, clock: Clock = SYSTEM_CLOCK) -> None:
        self._out = out
        self._is_quiet = is_quiet
        self._clock = clock
        self._live_lines = LiveLines(out)
        self._phase, self._phase_since = 0, 0.0
        self._printed: frozenset[str] = frozenset()

    def show(self, status: pb.RootRotationStatus) -> None:
        if self._is_quiet:
            return
        now = self._clock.monotonic()
        if status.phase != self._phase:
            self._phase, self._phase_since, self._printed = status.phase, now, frozenset()
        is_terminal = self._out.isatty()
        nodes_max = max(1, shutil.get_terminal_size().lines - _OTHER_LINES) if is_terminal else _LOGGED_NODES_MAX
        lines = progress_lines(status, nodes_max=nodes_max) if status.phase else []
        if now - self._phase_since >= REMEDY_AFTER_SECONDS:
            lines += remedy_lines(status)
        if is_terminal:
            self._live_lines.redraw(lines)
        else:
            self._out.writelines(f"{escape_line(line)}\n" for line in lines if line not in self._printed)
            self._printed = frozenset(lines)
        self._out.flush()


async def follow_rotation(settings: Settings, status: pb.RootRotationStatus, reporter: RotationReporter) -> Outcome:
    """Return when no rotation is in progress. Raises Unavailable if no leader answers for a minute."""
    retry = Retries(RECONNECT)
    skipped_nodes = tuple(status.skipped_nodes)
    reporter.show(status)
    while status.phase:
        try:
            # A new connection also has a new certificate, which `--host` needs once the old root is retired.
            async with connect(settings) as control:
                client = RootRotationClient(control)
                while status.phase:
                    skipped_nodes = tuple(status.skipped_nodes)
                    await asyncio.sleep(POLL_SECONDS)
                    status = await client.status()
                    retry.reset()
                    reporter.show(status)
        except SwarmError as error:
            if not isinstance(error, Unavailable | NotLeader) and error.reason != Reason.ROOT_RETIRED:
                raise
            await retry.wait_or_raise(
                Unavailable(
                    f"failed to follow the root rotation: {error.message}",
                    remedy="It continues once the managers have a leader. Follow it with `pyswarm ca --watch`.",
                )
            )
    return Outcome(status.certificate_pem, skipped_nodes)
