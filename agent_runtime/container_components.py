"""Wire up the components that create, start, watch and stop containers. `components.py` has the rest of the node's."""

from pathlib import Path
from typing import TYPE_CHECKING

from pyswarm.agent_runtime.container.adoption import Adoption
from pyswarm.agent_runtime.container.containers import Containers
from pyswarm.agent_runtime.container.exits import ExitHandler
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.container.mounts.init_layers import InitLayers
from pyswarm.agent_runtime.container.mounts.persistent_volumes import PersistentVolumes
from pyswarm.agent_runtime.container.oom_watch import OomWatch
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.recovery import discover
from pyswarm.agent_runtime.container.spawner.exit_watch import ExitWatch
from pyswarm.agent_runtime.container.state_directory import StoredContainer
from pyswarm.agent_runtime.container.stopping import ContainerStopper
from pyswarm.agent_runtime.container.update import ContainerUpdater
from pyswarm.agent_runtime.kernel.seccomp.filters import SeccompFilters
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.procfs import machine_identity
from pyswarm.proto.model.spec import LogDriver

if TYPE_CHECKING:
    from pyswarm.agent_runtime.components import RuntimeComponents


class ContainerComponents:
    def __init__(self, parts: "RuntimeComponents") -> None:
        inventory, state, cgroups = parts.inventory, parts.state, parts.cgroups
        self._spawner = parts.spawner
        self._exits = ExitWatch()
        self._ooms = OomWatch(cgroups, lambda container_id, kills: self.exit_handler.on_oom_kill(container_id, kills))
        self.preparer = Preparer(
            state,
            cgroups,
            SeccompFilters(parts.paths.runtime / "seccomp"),
            parts.volumes,
            parts.pool_mounts,
            parts.host,
            InitLayers(parts.paths.runtime / "init-layers"),
            parts.apparmor,
            parts.cgroup_view,
            parts.protection.caps,
        )
        persistent_volumes = PersistentVolumes(self.preparer, inventory, private=Path(parts.host.secrets))
        self.locks = ContainerLocks(inventory, parts.tasks)
        self.launcher = Launcher(self.preparer, parts.mounted, parts.spawner, SYSTEM_CLOCK)
        self.exit_handler: ExitHandler = ExitHandler(
            inventory=inventory,
            state=state,
            cgroups=cgroups,
            launcher=self.launcher,
            spawner=parts.spawner,
            exits=self._exits,
            ooms=self._ooms,
            clock=SYSTEM_CLOCK,
            tasks=parts.tasks,
        )
        self.adoption = Adoption(
            inventory=inventory,
            exit_handler=self.exit_handler,
            state=state,
            cgroups=cgroups,
            launcher=self.launcher,
            spawner=parts.spawner,
            persistent_volumes=persistent_volumes,
            clock=SYSTEM_CLOCK,
            tasks=parts.tasks,
        )
        self.stopping = ContainerStopper(inventory, self.locks, cgroups)
        self.updater = ContainerUpdater(inventory, self.locks, self.preparer)
        self.containers = Containers(
            inventory=inventory,
            locks=self.locks,
            stopping=self.stopping,
            exit_handler=self.exit_handler,
            launcher=self.launcher,
            preparer=self.preparer,
            images=parts.images,
            eraser=parts.eraser,
            persistent_volumes=persistent_volumes,
            clock=SYSTEM_CLOCK,
            tasks=parts.tasks,
            default_log_driver=LogDriver(parts.config.log_driver, dict(parts.config.log_opts)),
        )

    def adopt(self, stored: list[StoredContainer]) -> None:
        """Adopt a previous daemon's containers, and remove its left-over cgroups. Connect to its spawner first."""
        self.adoption.adopt(discover(stored, owned=self._spawner.owned, machine=machine_identity()))

    def close(self) -> None:
        """Detach from the containers, which keep running."""
        self.containers.close()
        self._exits.close()
        self._ooms.close()
