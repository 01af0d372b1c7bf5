"""How a long operation reports its progress. The commands' subclass draws it; other interfaces may ignore it."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Final

from pyswarm.cli import notices
from pyswarm.cli.view.services.routes import RouteOverview, certificate_problems, deployed_route_line
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.rules.convergence.model import ServiceProgress

if TYPE_CHECKING:
    from pyswarm.cli.view.services.releases import ReleaseProgress

ShowServices = Callable[[Sequence[ServiceProgress]], None]


class Progress:
    """Ignores all progress, and passes problems on as notices."""

    def step(self, text: str) -> None:
        """A step has begun, such as "Uploading files"."""

    def services(self) -> ShowServices:
        """A wait for services begins. Return what receives their states."""
        return lambda _: None

    def release(self, stack: str) -> "Callable[[ReleaseProgress], None]":  # noqa: ARG002
        """A wait for a release begins. Return what receives its states."""
        return lambda _: None

    def routes(self, overview: RouteOverview) -> None:
        """The wait for these routes has ended."""
        now = SYSTEM_CLOCK.now()
        for report in certificate_problems(overview.routes, now):
            notices.warn(deployed_route_line(report, now))

    def waiting(self) -> AbstractContextManager[None]:
        """Return a block in which the operation only waits, so that the work goes on if it is cancelled."""
        return nullcontext()


NO_PROGRESS: Final = Progress()
