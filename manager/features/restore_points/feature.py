"""What restore points add to a manager."""

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.restore_points.loop import RestorePointLoop
from pyswarm.manager.features.restore_points.restoring import refuse_newer_version


def restore_points(parts: ManagerParts) -> Feature:
    return Feature(
        name="restore_points",
        leader_loops=lambda _: [
            Loop("restore_points", RestorePointLoop(parts.store, parts.writer, parts.clock, parts.entropy).run)
        ],
        revert_service=refuse_newer_version,
    )
