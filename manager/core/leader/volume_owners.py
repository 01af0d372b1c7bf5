"""The leader's loop that records the owners of volumes. manager/core/ownership/volume_owners.py decides."""

from collections.abc import Iterable, Iterator
from functools import partial

from pyswarm.manager.core.leader.offload import Offload
from pyswarm.manager.core.ownership.volume_owners import record_owners
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.transition import Event
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import mounts_of


async def maintain_volume_owners(store: Store, writer: Writer, offload: Offload) -> None:
    while True:
        await _follow(store, writer, offload)


async def _follow(store: Store, writer: Writer, offload: Offload) -> None:
    """Check all services, then those that change. Returns when all must be checked again."""
    snapshot, commits = store.view_and_watch(["service"])
    with commits:
        services: Iterable[Service] = snapshot.services()
        count = snapshot.count("service")
        while True:
            if count:
                plan = await offload(partial(record_owners, store.view, services), tasks=count)
                if plan.changes and (await writer.write_batch(plan.changes)).conflicted_parts:
                    return
            events = [event for commit in await commits.next_batch() for event in commit.events]
            services = [service for event in events for service in _with_changed_spec(event)]
            count = len(services)


def _with_changed_spec(event: Event) -> Iterator[Service]:
    """Yield the old and the new service, each only if it has mounts."""
    versions = [service for service in (event.old, event.object) if isinstance(service, Service)]
    if event.action != "update" or len(versions) < 2 or versions[0].spec != versions[1].spec:
        yield from (service for service in versions if mounts_of(service.spec.task_template))
