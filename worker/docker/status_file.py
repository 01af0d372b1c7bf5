"""Store the list of managers and the agent's state in files, on nodes where no pyswarmd runs."""

from dataclasses import dataclass, replace

import msgspec

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.node.node_record import ManagerAddress, NodeRecord
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file

log = get_logger(__name__)

_NAME = "agent-status.json"


@dataclass(frozen=True)
class AgentStatus:
    """`has_session`: the agent has opened a session since it started. `problem`: why the node is not working."""

    has_session: bool = False
    problem: str = ""
    remedy: str = ""


def read_agent_status(paths: NodePaths) -> AgentStatus:
    """Return what the agent last wrote, even if it is not running any more."""
    try:
        return msgspec.json.decode((paths.run / _NAME).read_bytes(), type=AgentStatus)
    except (FileNotFoundError, msgspec.DecodeError):  # a power failure may leave it empty
        return AgentStatus()


def remove_agent_status(paths: NodePaths) -> None:
    (paths.run / _NAME).unlink(missing_ok=True)


class FileListener:
    """A `MemberListener`. Failed writes are only logged: the tasks do not depend on them."""

    def __init__(self, paths: NodePaths, node: NodeRecord) -> None:
        self._paths, self._node = paths, node
        self._write(AgentStatus())

    async def managers_listed(self, managers: tuple[ManagerAddress, ...]) -> None:
        if (updated := replace(self._node, managers=managers)) != self._node:
            try:
                node_file.write(self._paths.node_file, updated)
                self._node = updated
            except OSError as error:
                log.warning("failed to store the list of managers", file=self._paths.node_file, reason=error)

    async def first_session_opened(self) -> None:
        self._write(replace(self._status, has_session=True))

    async def problem_changed(self, problem: SwarmError | None) -> None:
        message, remedy = (problem.message, problem.remedy or "") if problem is not None else ("", "")
        self._write(replace(self._status, problem=message, remedy=remedy))

    def _write(self, status: AgentStatus) -> None:
        self._status = status
        try:
            self._paths.run.mkdir(parents=True, exist_ok=True)
            atomic_write(self._paths.run / _NAME, msgspec.json.encode(status), sync=Sync.NONE)
        except OSError as error:
            log.warning("failed to write the agent's status", file=self._paths.run / _NAME, reason=error)
