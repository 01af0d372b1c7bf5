"""Map the service names of a Compose file to the deployed services and containers that run them (pure).

It reads only the deployed specs, so that it also works for a project whose files are not at hand.
"""

from collections.abc import Collection, Iterator, Sequence

from msgspec import Struct

from pyswarm.cli.compose.conventions.shared_namespaces import container_name_of
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.rules.tasks.pausing import is_paused
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import container_names


class Member(Struct, frozen=True):
    """A service of the Compose file, as it is deployed. `key` is its name in the file.

    `container` names its container in the tasks of `row`; it is empty if they have only one.
    """

    key: str
    row: ServiceRow
    container: str = ""


def members_of(stack: str, rows: Sequence[ServiceRow]) -> list[Member]:
    """Return the members in the order of their keys. Those that share a network namespace share a row."""
    return sorted((member for row in rows for member in _members_in(stack, row)), key=lambda member: member.key)


def _members_in(stack: str, row: ServiceRow) -> Iterator[Member]:
    """A service's name may be cut, and loses its dots. Its DNS aliases have the keys as the file spells them."""
    task = row.spec.task_template
    aliases = [alias for network in task.networks for alias in (*network.aliases, *network.ready_aliases)]
    keys = (alias for alias in aliases if stack_service_name(stack, alias) == row.spec.name)
    key = next(keys, row.spec.name.removeprefix(f"{stack}_"))
    if not task.companions:
        yield Member(key, row)
        return
    names = container_names(task)
    own = container_name_of(key) if container_name_of(key) in names else names[0]
    yield Member(key, row, own)
    spellings = {container_name_of(alias): alias for alias in aliases}
    yield from (Member(spellings[name], row, name) for name in names if name != own and name in spellings)


def member_by_name(stack: str, rows: Sequence[ServiceRow], key: str, owner: str) -> Member | None:
    """Find a service whose DNS aliases do not reveal its key, such as one on the host's network."""
    for row in rows:
        task = row.spec.task_template
        is_owner = row.spec.name == stack_service_name(stack, owner)
        if is_owner and task.companions and container_name_of(key) in container_names(task):
            return Member(key, row, container_name_of(key))
        if is_owner and key == owner:
            return Member(key, row, container_names(task)[0] if task.companions else "")
    return None


def check_not_paused(tasks: TaskList, names: Collection[str]) -> None:
    """Raise FailedPrecondition instead of waiting for a service that only the user can bring back."""
    for task in (task for task in tasks.tasks if task.is_live and is_paused(task.status)):
        if (service := tasks.services.get(task.service_id)) is not None and service.spec.name in names:
            raise FailedPrecondition(
                f"service {service.spec.name} is paused", remedy="Run `pyswarm compose unpause` first."
            )
