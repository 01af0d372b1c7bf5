"""While a manager of the previous release remains, the store holds its shape, and readers see today's."""

from collections.abc import Sequence

import pytest
from lib.managers.migration import next_migration_write
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_revision, a_service
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.manager.core.operations.renewals import restarted
from pyswarm.manager.migrations.previous_format import FORMAT_7
from pyswarm.manager.store.changes import Change, Create, Delete
from pyswarm.manager.store.formats import PREVIOUS_FORMAT, NotUpgradedYet
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.keeps import Keeps
from pyswarm.proto.model.objects import PROJECT_LABEL, Service

RESTARTED = a_service("db", spec=restarted(a_service("db", labels={PROJECT_LABEL: "shop"}).spec))


async def write(store: Store, *writes: Sequence[Change]) -> Writer:
    writer = Writer(SingleNodeConsensus(store), store, clock=FakeClock(), entropy=SeededEntropy(1))
    for changes in ([Create(replace(a_cluster(), format=PREVIOUS_FORMAT))], *writes):
        await writer.write(changes)
    return writer


def restored(store: Store, into: Store) -> Snapshot:
    into.restore(store.view.version, store.snapshot())
    return into.view


def counters(snapshot: Snapshot) -> set[tuple[int, int]]:
    templates = [each.spec.task_template for each in snapshot.services()]
    templates += [each.task_template for each in snapshot.revisions()]
    return {(template.force_update, template.restarts) for template in templates}


def the_service(snapshot: Snapshot) -> Service:
    (service,) = snapshot.services()
    return service


async def test_a_restart_and_what_replicas_keep_are_stored_in_the_old_shape_and_read_in_the_new():
    store = Store(conversion=FORMAT_7)
    await write(store, [Create(a_revision(RESTARTED)), Create(RESTARTED)])

    as_stored = restored(store, Store())
    assert (counters(as_stored), the_service(as_stored).keeps) == ({(1_000_000, 0)}, Keeps())
    assert b"keeps" not in b"".join(store.snapshot())
    for view in (store.view, restored(store, Store(conversion=FORMAT_7))):
        assert (counters(view), the_service(view).keeps.files) == ({(0, 1)}, True)


async def test_watchers_see_the_new_shape():
    store = Store(conversion=FORMAT_7)
    await write(store, [Create(RESTARTED)], [Delete("service", "db")])

    created, deleted = (event for commit in store.history() for event in commit.events if event.kind == "service")
    assert created.object == deleted.old == the_service(store.history()[1].snapshot)
    assert created.object.keeps == RESTARTED.keeps
    assert not store.view.service_by_name("db")


async def test_the_migration_stores_what_readers_have_seen():
    store = Store(conversion=FORMAT_7)
    writer = await write(store, [Create(RESTARTED), Create(a_revision(RESTARTED))])
    while changes := next_migration_write(store.view):
        await writer.write(changes)

    as_stored = restored(store, Store())
    assert (counters(as_stored), the_service(as_stored).keeps) == ({(0, 1)}, RESTARTED.keeps)


async def test_a_request_that_the_old_shape_cannot_express_is_refused():
    disposable = a_service("web", spec=restarted(a_service("web").spec))
    with pytest.raises(NotUpgradedYet, match=r"restarting a service.* until all managers are upgraded"):
        await write(Store(conversion=FORMAT_7), [Create(disposable)])
