"""Map the service names of a Compose file to the deployed services and containers that run them (pure).

It reads only the deployed specs, so that it also works for a project whose files are not at hand.
"""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from pyswarm.cli.compose.project.shared_namespaces import container_name_of
from pyswarm.cli.records import ServiceRow
from pyswarm.common.values.object_name import stack_service_name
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
