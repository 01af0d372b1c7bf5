"""Show the progress of a release, as the leader reports it."""

import sys

from pyswarm.cli.progress.reporter import Reporter
from pyswarm.cli.view.services.releases import ReleaseProgress
from pyswarm.common.printable import escape_line
from pyswarm.proto.model.releases import Phase


class ReleaseReporter:
    """A wait and an undo are announced on standard error, even if the rest `is_quiet`."""

    def __init__(self, stack: str, *, is_quiet: bool) -> None:
        self._stack = stack
        self._is_quiet = is_quiet
        self._services = Reporter(sys.stdout, is_quiet=is_quiet)
        self._announced = ""

    def show(self, progress: ReleaseProgress) -> None:
        if (notice := self._notice(progress)) and notice != self._announced:
            self._announced = notice
            sys.stderr.write(f"{escape_line(notice)}\n")
            self._services = Reporter(sys.stdout, is_quiet=self._is_quiet)  # it must not redraw over the notice
        if progress.services:
            self._services.show(progress.services)

    def _notice(self, progress: ReleaseProgress) -> str:
        status = progress.status
        if status.phase == Phase.WAITING:
            return f"Release {status.number} is waiting {status.note}."
        if status.phase in (Phase.UNDOING, Phase.UNDONE) and status.failure is not None:
            cause = f"Service {status.failure.service} failed. " if status.failure.service else ""
            return f"{cause}Restoring the previous version of stack {self._stack}."
        return ""
