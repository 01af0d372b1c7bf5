"""Tell which files ended tasks had written in their writable image mounts, and have lost (pure)."""

from collections.abc import Iterable

from pyswarm.common.specs.image_mounts import describe_written_files
from pyswarm.proto.model.objects import Task


def discarded_file_facts(tasks: Iterable[Task]) -> list[str]:
    """Return one line, about the latest task that has lost files; none if no task has."""
    writers = [(task, task.status.discarded_files) for task in tasks if task.status.discarded_files is not None]
    if not writers:
        return []
    task, files = max(writers, key=lambda writer: writer[0].status.timestamp)
    others = f" ({len(writers) - 1} more did so too)" if writers[1:] else ""
    return [
        f"task {task.id[:12]} wrote files in an image mount, which no later task gets{others}: "
        f"{describe_written_files(files)}; to keep such files, mount a volume on their directory"
    ]
