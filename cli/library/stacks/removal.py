"""Remove a stack, and find the tasks that its removal ends. Its volumes stay."""

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.records import StackChange
from pyswarm.proto.model.objects import STACK_LABEL


async def remove_stack(client: ControlClient, name: str) -> list[StackChange]:
    """Raises NotFound."""
    # A subclass of the client may add this function to its own method.
    changes = await ControlClient.remove_stack(client, name)
    if any((change.kind, change.action) == ("secret", "kept") for change in changes):
        notices.note(
            "The stack's volumes remain, and their data may need the secrets that are kept. "
            f"To remove those secrets too, run `pyswarm stack rm {name}` again."
        )
    return changes


async def stack_task_ids(client: ControlClient, stack: str) -> list[str]:
    """Return the stack's tasks, or those that an earlier removal is still stopping."""
    if tasks := (await client.tasks(stack=stack)).tasks:
        return [task.id for task in tasks]

    # The managers find a stack's tasks by its services. Without those, only the containers' label names the stack.
    listing = await client.tasks()
    revision_ids = {
        revision.id
        for revision in listing.revisions.values()
        if revision.task_template.container_spec.labels.get(STACK_LABEL) == stack
    }
    return [
        task.id
        for task in listing.tasks
        if task.revision_id in revision_ids and task.service_id not in listing.services
    ]
