"""Load the mesh only when the cluster publishes a port, or when the kernel has a mesh that must be adopted or removed.

Methods block briefly: call them from one thread. They are described in mesh.py.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.kernel import dumps, scripts
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.host.plan import MESH
from pyswarm.worker.network.host.ports import Port
from pyswarm.worker.network.mesh.rules import TABLES
from pyswarm.worker.network.model.views import Changes, Views

if TYPE_CHECKING:
    from pyswarm.worker.network.mesh.mesh import Mesh


class OnDemandMesh:
    """Stands in for the `Mesh` that `create` imports and returns, and holds its inputs until then."""

    def __init__(self, create: Callable[[], "Mesh"]) -> None:
        self._create = create
        self._mesh: Mesh | None = None
        self._views: Views | None = None
        self._has_checked_kernel = False
        self._reached: frozenset[int] | None = None
        self._unreachable: frozenset[int] = frozenset()

    @property
    def problems(self) -> tuple[NetworkTrouble, ...]:
        return self._mesh.problems if self._mesh is not None else ()

    def converge(self, views: Views) -> None:
        self._views, self._has_checked_kernel = views, False
        if self._mesh is not None or views.mesh.shares or _exists_in_kernel():
            self._load().converge(views)
        self._has_checked_kernel = True

    def follow(self, views: Views, changes: Changes) -> None:
        self._views = views
        if self._mesh is not None:
            self._mesh.follow(views, changes)
        elif views.mesh.shares or not self._has_checked_kernel:
            self.converge(views)

    def set_local_tasks(self, tasks: dict[Port, int]) -> None:
        if self._mesh is not None:
            self._mesh.set_local_tasks(tasks)

    def set_reached(self, reached: frozenset[int]) -> None:
        self._reached = reached
        if self._mesh is not None:
            self._mesh.set_reached(reached)

    def set_unreachable(self, nodes: frozenset[int]) -> None:
        self._unreachable = nodes
        if self._mesh is not None:
            self._mesh.set_unreachable(nodes)

    def invalidate(self) -> None:
        self._has_checked_kernel = False
        if self._mesh is not None:
            self._mesh.invalidate()

    def resync(self, *, have_rules_changed: bool) -> None:
        if self._mesh is not None:
            self._mesh.resync(have_rules_changed=have_rules_changed)
        elif self._views is not None and not self._has_checked_kernel:
            self.converge(self._views)

    def remove_everything(self) -> None:
        self._load().remove_everything()

    def close(self) -> None:
        if self._mesh is not None:
            self._mesh.close()

    def _load(self) -> "Mesh":
        if self._mesh is None:
            self._mesh = self._create()
            if self._reached is not None:
                self._mesh.set_reached(self._reached)
            self._mesh.set_unreachable(self._unreachable)
        return self._mesh


def _exists_in_kernel() -> bool:
    with RtnetlinkSocket() as rtnl:
        has_device = rtnl.link(MESH) is not None
    return has_device or scripts.any_exists(TABLES, dumps.tables())
