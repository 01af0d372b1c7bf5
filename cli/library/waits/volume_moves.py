"""Follow the moves of cluster volumes that the managers start for a drain or a rebalance."""

from collections.abc import Callable

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.backup_overview import read_backup_overview
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.cli.view.volumes.operations import phase_line
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.model.volumes import OperationKind, VolumeOperation


class VolumeMoves:
    """`volumes` are the cluster volumes at the last check. `unmoved` names those whose last move has failed."""

    def __init__(
        self, client: ControlClient, is_followed: Callable[[VolumeOperation], bool], show: Callable[[str], None]
    ) -> None:
        self.volumes: list[VolumeReport] = []
        self.unmoved: set[str] = set()
        self._client = client
        self._is_followed = is_followed
        self._show = show
        self._moves: dict[str, VolumeOperation] = {}
        """The moves in progress, by volume name."""
        self._node_names: dict[str, str] = {}
        self._has_checked = False

    def has_volumes(self) -> bool:
        return bool(self.volumes)

    async def check(self) -> bool:
        """Show the phases and the results, and return whether a move is in progress."""
        if self._has_checked and not self.volumes:
            return False
        overview = await read_backup_overview(self._client, with_targets=False)
        self.volumes, self._has_checked = [report for report in overview.volumes if report.volume.cluster], True
        moves = {}
        for report in self.volumes:
            name, operation = report.volume.name, report.operation
            if operation and operation.kind is OperationKind.MOVE and self._is_followed(operation):
                if operation.destination_node_id not in self._node_names:
                    self._node_names = {node.id: node_name(node) for node in await self._client.nodes()}
                moves[name] = operation
                self.unmoved.discard(name)
                self._show(escape_line(phase_line(operation, self._node_names)))
            elif name in self._moves:
                if report.volume.node_id == self._moves[name].source_node_id:
                    self.unmoved.add(name)
                outcome = "the move failed; it is still on" if name in self.unmoved else "moved to"
                self._show(escape_line(f"{name}: {outcome} {report.node}"))
        self._moves = moves
        return bool(moves)
