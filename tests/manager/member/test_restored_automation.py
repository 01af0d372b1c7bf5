"""A restored cluster may be a rehearsal: it must not send heartbeats, reboot machines or claim the floating address."""

import re
import shlex
from pathlib import Path

import pytest
from lib.managers.backups import CLOCK, a_backup
from lib.monitoring.notifier_cluster import notifier_cluster
from lib.network.expected_views import a_peer_node
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster
from lib.util.entropy import SeededEntropy
from lib.worlds.reboot_world import RebootWorld
from msgspec.structs import replace

from pyswarm.cli.view.cluster.after_restore import paused_automation_text
from pyswarm.manager.core.dispatcher.floating_address import floating_assignments
from pyswarm.manager.features.alerts.destinations import resume_destination
from pyswarm.manager.features.alerts.predicates.cluster import floating_address_alerts
from pyswarm.manager.features.backups.targets import backup_delay_seconds
from pyswarm.manager.features.reboots.requests import set_window
from pyswarm.manager.member import restore
from pyswarm.manager.member.restored_automation import pause_automation
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.networks import FloatingStatus
from pyswarm.proto.model.notifications import Destination
from pyswarm.proto.model.reboots import REBOOTS_ID, RebootPhase, Reboots, RebootState, RebootWindow
from pyswarm.proto.model.states import Availability
from pyswarm.proto.paths import NodePaths

ADDRESS = "192.168.1.50"
WINDOW = RebootWindow(6, 180, 7200, "Europe/Berlin")


async def test_restore_pauses_everything_and_prints_how_to_resume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    options, _ = await a_backup(tmp_path)
    store, version = restore._load_backup(Path(options["file"]), restore.parse_key(options["key"]))
    assert store.view.cluster is not None
    changes = (
        Update(replace(store.view.cluster, floating_address=ADDRESS)),
        Create(Destination("monitor", url="https://monitor.test/secret", is_heartbeat=True)),
        Create(Reboots(REBOOTS_ID, window=WINDOW)),
    )
    restore.write_entry(store, changes, index=version + 1, entropy=SeededEntropy(3))
    monkeypatch.setattr(restore, "_load_backup", lambda *_: (store, version + 1))

    result = restore.restore(NodePaths(tmp_path / "new"), options, CLOCK, SeededEntropy(4))

    assert [destination.is_paused for destination in store.view.all(Destination)] == [True]
    assert [reboots.window for reboots in store.view.all(Reboots)] == [None]
    assert not floating_assignments(store.view)
    assert "secret" not in repr(result)
    assert [shlex.split(command) for command in re.findall("`(.*)`", paused_automation_text(result["automation"]))] == [
        ["pyswarm", "notify", "resume", "monitor"],
        ["pyswarm", "update", "--floating-address", ADDRESS],
        ["pyswarm", "node", "reboot", "--window", "sunday 03:00-05:00", "--time-zone", "Europe/Berlin"],
    ]


@on_a_virtual_clock
async def test_a_paused_destination_gets_nothing_until_it_is_resumed():
    async with notifier_cluster(has_leader_loop=False) as cluster:
        await cluster.add_destination("monitor", is_heartbeat=True)
        await cluster.writer.update(lambda snapshot: pause_automation(snapshot, now=cluster.clock.now()))
        await cluster.replace_leader()
        cluster.begin("web")
        await elapse(120)
        assert cluster.attempt_count == 0
        await cluster.writer.update(lambda snapshot: resume_destination(snapshot, "mail"))
        await elapse(120)
        assert (cluster.labels("web"), cluster.bodies("monitor")) == (["WARNING"], [])


def test_only_the_original_nodes_keep_the_floating_address():
    survivor = replace(a_peer_node(1), floating=FloatingStatus(ADDRESS, "192.168.1.1", is_holder=True))
    snapshot = Snapshot.of(replace(a_cluster(), floating_address=ADDRESS), survivor, a_peer_node(2))
    snapshot = snapshot.with_changes(pause_automation(snapshot, now=1).changes, version=9)
    assert {id: each.peers for id, each in floating_assignments(snapshot).items()} == {"n1": ("192.168.1.1",)}
    (alert,) = floating_address_alerts(snapshot, 1)
    assert f"pyswarm update --floating-address {ADDRESS}" in alert.summary


def test_a_rolling_reboot_is_cancelled_together_with_its_window():
    world = RebootWorld(2)
    world.start()
    world.run_to(RebootPhase.DRAINING)
    world.apply(set_window(world.snapshot, WINDOW).changes)
    world.apply(pause_automation(world.snapshot, now=world.clock.now()).changes)
    assert world.operation.state is RebootState.CANCELLED
    assert [reboots.window for reboots in world.snapshot.all(Reboots)] == [None]
    assert set(world.availabilities().values()) == {Availability.ACTIVE}


def test_a_new_floating_address_is_backed_up_soon():
    event = Event(
        action="update", kind="cluster", object=replace(a_cluster(), floating_address=ADDRESS), old=a_cluster()
    )
    assert backup_delay_seconds([event]) < 3600
