"""Warn of edited files that `compose restart` and `start` do not deliver, although Docker Compose's mounts would."""

import shlex
from collections.abc import Collection
from typing import Final

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.library.up.plan import UpOptions
from pyswarm.cli.library.up.planning import plan_project
from pyswarm.cli.settings import Settings
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import SwarmError

_FILE_REASONS: Final = frozenset({"shipped files", "mounts", "secrets", "configs"})


async def warn_of_undeployed_files(
    settings: Settings, client: ControlClient, project: Project | None, names: Collection[str]
) -> None:
    """Compare the named services with the project by the plan of `up`. Without a project, no file is read."""
    if project is None:
        return
    owners = {stack_service_name(project.name, owner): owner for owner in running_services(project).values()}
    if not (keys := [key for name, key in owners.items() if name in names]):
        return
    options = UpOptions(services=keys, no_deps=True, no_build=True, pull="never", take_over=True, dry_run=True)
    try:
        summary = (await plan_project(settings, client, project, options)).summary
    except (SwarmError, OSError) as error:  # a restart must also work while the project's files are broken
        cause = error.message if isinstance(error, SwarmError) else error
        notices.warn_each(
            [f"failed to compare your files with the deployed ones: {cause}\nEdits need `pyswarm compose up`."]
        )
        return
    if edited := [owners[service.name] for service in summary.services if _FILE_REASONS.intersection(service.reasons)]:
        problem = f"your edits to the mounted files, secrets or configs of {', '.join(edited)} are not deployed"
        command = f"`pyswarm compose up {shlex.join(edited)}`, with the project's usual options"
        notices.warn(f"{problem}\nUnlike under Docker Compose, they need {command}.")
