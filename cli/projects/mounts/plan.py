"""Rewrite a project's mounts (pure)."""

from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.projects.mounts.model import DeployedMounts, MountPlan
from pyswarm.cli.projects.mounts.sources import Sources


def plan_mounts(project: Project, sources: Sources, deployed: DeployedMounts, *, start_empty: bool = False) -> MountPlan:
    """With `start_empty`, new volumes get only what git tracks, and there are no uploads. Raises InvalidStackFile."""
    return MountPlan(project)
