"""Decide what each mount of a Compose project means on a cluster, and rewrite the project accordingly.

`inspect_sources` reads the local files and `fetch_deployed` asks the managers. `plan_mounts` is pure: read-only files
become image mounts, and what services may write becomes named volumes.
"""

from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts, fetch_deployed
from pyswarm.cli.library.projects.mounts.model import MountKind, MountPlan, MountRow, Upload
from pyswarm.cli.library.projects.mounts.plan import plan_mounts
from pyswarm.cli.library.projects.mounts.sources import inspect_sources

__all__ = [
    "DeployedMounts",
    "MountKind",
    "MountPlan",
    "MountRow",
    "Upload",
    "fetch_deployed",
    "inspect_sources",
    "plan_mounts",
]
