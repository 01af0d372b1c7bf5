"""A failure log that raises, so that a bug in a loop fails the test instead of being isolated and retried."""

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures, Work


class StrictFailureLog(FailureLog):
    def __init__(self) -> None:
        super().__init__(SYSTEM_CLOCK)

    def report(self, feature: str, work: Work, error: BaseException) -> None:
        raise error


def strict_failures() -> LoopFailures:
    return LoopFailures("test", StrictFailureLog())
