"""The notice of a command that moves persistent replicas, whose files outside volumes do not follow them (pure)."""

from collections.abc import Iterable

from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.why import group_nodes_text
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.storage.container_files import has_had_files
from pyswarm.proto.model.objects import Task


def moved_files_notice(listing: TaskList, moved: Iterable[Task]) -> str:
    """Return "" if none of the `moved` tasks keeps files. They are from `listing`."""
    service_ids = {task.service_id for task in moved if has_had_files(task)}
    names = sorted(service.spec.name for service in listing.services.values() if service.id in service_ids)
    notice = "Moved containers start without their files outside volumes, which become saved files:"
    return escape_line(f"{notice} {group_nodes_text(names)}") if names else ""
