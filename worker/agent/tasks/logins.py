"""The registry logins that the managers have sent for this node's tasks. They are kept in memory only."""

import asyncio
from collections.abc import Iterable, Mapping

from pyswarm.common.log import get_logger
from pyswarm.proto.model.logins import ANONYMOUS, Login

log = get_logger(__name__)


class AssignedLogins:
    """Keyed by image reference, as the tasks' specs spell it."""

    def __init__(self) -> None:
        self._logins: dict[str, tuple[Login, ...]] = {}
        self.is_complete = asyncio.Event()
        """Clear while the agent resumes tasks from its journal, which holds no logins, and no manager has answered."""
        self.is_complete.set()

    def to_try(self, reference: str) -> tuple[Login, ...]:
        """Return the logins to try for an image, in order. The last one is empty, which selects the node's own."""
        return (*self._logins.get(reference, ()), ANONYMOUS)

    def take(self, logins: Mapping[str, tuple[Login, ...]]) -> None:
        for reference in sorted(logins.keys() - self._logins.keys()):
            log.info("received registry logins", image=reference)
        self._logins.update(logins)

    def keep_only(self, logins: Mapping[str, tuple[Login, ...]]) -> None:
        self.forget(sorted(self._logins.keys() - logins.keys()))
        self.take(logins)
        self.is_complete.set()

    def forget(self, ids: Iterable[str]) -> None:
        for reference in ids:
            if self._logins.pop(reference, None) is not None:
                log.info("dropped registry logins", image=reference)
