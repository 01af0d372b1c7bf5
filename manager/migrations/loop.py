"""The leader's loop that converts the store, once the last manager is upgraded or an older backup is restored."""

from pyswarm.manager.migrations.format_8 import convert_services
from pyswarm.manager.store.formats import has_older_managers
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer


async def migrate(store: Store, writer: Writer) -> None:
    """Each record shows whether it is converted, so a new leader continues where the last one stopped."""
    while store.view.cluster is None or has_older_managers(store.view):
        await store.wait_for_change(store.view.version, ["cluster"])

    while changes := convert_services(store.view):
        await writer.write_batch(changes)
