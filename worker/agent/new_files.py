"""Give a container that runs the newest versions of its secrets and configs, where its service wants them in place."""

from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.log import get_logger
from pyswarm.worker.agent.container_config import values_of, with_values
from pyswarm.worker.agent.journal import Accepted
from pyswarm.worker.agent.workplace import Workplace

log = get_logger(__name__)


class NewFiles:
    """Of one task. `may_have_come`: its files may be of another version than what the managers have told."""

    def __init__(self, at: Workplace) -> None:
        self._at = at
        self.may_have_come = False
        self._signals_due: set[str] = set()
        """What its container is still to hear of files that were replaced."""

    async def put_in_place(self, task: Accepted) -> None:
        """Replace files that are of another version, and tell the container. Raises Unavailable: try again."""
        if self.may_have_come:
            self.may_have_come = False
            values = values_of(task, self._at.node_id, self._at.node)
            secrets, spec = self._at.secrets, with_values(task, values)
            signals = await secrets.off_loop_for_templates(spec, lambda: secrets.replace(task.task.id, spec, values))
            self._signals_due |= set(signals)
        for signal in sorted(self._signals_due):
            log.info("files were replaced", task=task.task.id, signal=signal)
            try:
                await self._at.runtime.kill(task.task.id, signal)
            except Unavailable:
                raise
            except SwarmError as error:
                # It has just ended: its end is told by the watch.
                log.warning("a container was not told of its new files", task=task.task.id, reason=error.message)
            self._signals_due.discard(signal)
