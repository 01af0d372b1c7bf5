"""Each rule for a node's next step with a device, one case at a time. tests/sim/test_sync_protocol.py combines them."""

from typing import Any

import pytest
from msgspec.structs import replace

from pyswarm.agent_runtime.pool.devices import steps
from pyswarm.agent_runtime.pool.devices.drbd_state import Connection, Disk, DrbdState
from pyswarm.agent_runtime.pool.devices.steps import Ask, DeviceRecord, DeviceView, Order, Step
from pyswarm.proto.model.volumes import SyncDevice
from pyswarm.proto.v1.volume_jobs_pb2 import ArbitrationRequest, DeviceOrder

PRIMARY, STANDBY, NO_ROLE = DeviceOrder.PRIMARY, DeviceOrder.STANDBY, DeviceOrder.ROLE_NONE
LINK, NO_PEER = ("10.0.0.1", "10.0.0.2"), ("10.0.0.1", "")
CONTINUE_ALONE, IN_SYNC = Ask(ArbitrationRequest.CONTINUE_ALONE), Ask(ArbitrationRequest.IN_SYNC)
RESTART_ALONE, START_CONNECTED = Ask(ArbitrationRequest.RESTART_ALONE), Ask(ArbitrationRequest.START_CONNECTED)

ALONE = {"connection": Connection.STANDALONE, "peer_disk": Disk.UNKNOWN}
CONNECTING = {"connection": Connection.CONNECTING, "peer_disk": Disk.UNKNOWN}
WAS_ALONE = ALONE | {"is_in_sync": False, "may_be_behind": False}
RESYNCING = {"peer_disk": Disk.INCONSISTENT, "is_in_sync": False}
TAKING_OVER = {"is_primary": False, "is_mounted": False}
RESTARTED = TAKING_OVER | {"is_verified": False, "disk": Disk.CONSISTENT}


def pair(role: Any, **changes: Any) -> tuple[Order, DeviceView]:
    """Return a node that has reached its role in a pair in sync. Each change goes to every record with that field."""
    is_primary = role == PRIMARY

    def changed(record: Any) -> Any:
        return replace(record, **{name: changes[name] for name in record.__struct_fields__ if name in changes})

    device = changed(SyncDevice(number=1, is_in_sync=True, paired_at=5.0))
    record = DeviceRecord("v1", "data", 1, 2, "c1", LINK, 5.0, "c1" * is_primary, False, is_primary, True)
    drbd = DrbdState(is_primary, Disk.UP_TO_DATE, Connection.CONNECTED, False, Disk.UP_TO_DATE, size_bytes=100)
    record = replace(record, may_be_behind=True)
    record = replace(changed(record), **changes.pop("stored", {}))
    view = DeviceView(record, changed(drbd), True, is_primary, 100, 100, seconds_in_epoch=steps.HANDOVER_SECONDS)
    order = Order(role, device, 2, "c1", changes.get("ordered_bytes", 100), changes.get("link", LINK))
    return order, view._replace(**{name: changes[name] for name in view._fields if name in changes})


@pytest.mark.parametrize(
    ("changes", "step"),
    [
        ({}, Step.WAIT),
        ({"record": None}, Step.WAIT),
        ({"stored": {"epoch": 3}}, Step.WAIT),
        ({"stored": {"epoch": 3}, "drbd": None}, Step.ATTACH),
        ({"stored": {"epoch": 3}, "drbd": None, "has_metadata": False}, Step.WAIT),
        ({"stored": {"epoch": 1}}, Step.RECORD),
        ({"has_metadata": False}, Step.WAIT),
        ({"has_metadata": False, "is_new": True}, Step.CREATE_METADATA),
        ({"drbd": None}, Step.UNMOUNT),
        ({"is_primary": False}, Step.UNMOUNT),
        ({"drbd": None, "is_mounted": False}, Step.ATTACH),
        ({"stored": {"paired_at": 4.0}}, Step.DISCONNECT),
        ({"stored": {"paired_at": 4.0}, **ALONE}, Step.RECORD),
        (ALONE, Step.CONNECT),
        (ALONE | {"may_be_behind": False}, Step.RECORD),
        (ALONE | {"link": NO_PEER}, Step.RECORD),
        (ALONE | {"link": NO_PEER, "is_suspended": True}, CONTINUE_ALONE),
        (ALONE | {"link": NO_PEER, "is_suspended": True, "stored": {"epoch": 1}}, Step.RECORD),
        (CONNECTING | {"link": NO_PEER, "is_suspended": True, "stored": {"link": LINK}}, Step.DISCONNECT),
        (ALONE | {"may_be_behind": False, "is_suspended": True}, Step.RECORD),
        (ALONE | {"link": NO_PEER, "disk": Disk.DISKLESS}, Step.WAIT),
        (ALONE | {"link": NO_PEER, "may_be_behind": False}, CONTINUE_ALONE),
        ({"stored": {"paired_at": 4.0}, "disk": Disk.DISKLESS, **ALONE}, Step.WAIT),
        (ALONE | {"may_retry": False}, CONTINUE_ALONE),
        ({"disk": Disk.DISKLESS}, Step.WAIT),
        ({"disk": Disk.DISKLESS, "is_in_sync": False}, Step.DISCONNECT),
        ({"disk": Disk.DISKLESS, "is_in_sync": False, **ALONE}, Step.WAIT),
        ({"disk": Disk.INCONSISTENT, "is_in_sync": False}, Step.WAIT),
        ({"is_suspended": True}, CONTINUE_ALONE),
        ({"is_suspended": True, "permit": ArbitrationRequest.CONTINUE_ALONE}, Step.RESUME),
        ({"is_mounted": False}, Step.MOUNT),
        ({"is_in_sync": False}, Step.WAIT),
        ({"is_in_sync": False, "seconds_in_sync": 1}, IN_SYNC),
        ({"seconds_in_sync": 1}, Step.WAIT),
        ({"file_system_bytes": 50}, Step.GROW),
        ({"ordered_bytes": 200}, Step.EXTEND),
        ({"file_bytes": 200}, Step.RESIZE),
        ({"file_bytes": 200, "may_retry": False}, Step.WAIT),
        ({"file_bytes": 200, **RESYNCING}, Step.WAIT),
        ({"file_bytes": 200, "is_in_sync": False, **CONNECTING}, Step.RESIZE),
    ],
)
def test_the_primarys_next_step(changes: dict[str, Any], step: Step | Ask) -> None:
    assert steps.next_step(*pair(PRIMARY, **changes)) == step


@pytest.mark.parametrize(
    ("changes", "step"),
    [
        (TAKING_OVER, START_CONNECTED),
        (TAKING_OVER | {"disk": Disk.DISKLESS}, Step.DOWN),
        (TAKING_OVER | {"is_peer_primary": True}, Step.DISCONNECT),
        (TAKING_OVER | {"is_peer_primary": True, "seconds_in_epoch": 0}, Step.WAIT),
        (TAKING_OVER | CONNECTING | {"seconds_in_epoch": 0}, Step.DISCONNECT),
        (TAKING_OVER | ALONE, CONTINUE_ALONE),
        (RESTARTED, Step.WAIT),
        (RESTARTED | {"disk": Disk.UP_TO_DATE, "peer_disk": Disk.DISKLESS}, Step.WAIT),
        (RESTARTED | {"is_in_sync": False, "may_be_behind": False}, Step.WAIT),
        (RESTARTED | {"is_in_sync": False}, Step.WAIT),
        (RESTARTED | ALONE, Step.CONNECT),
        (RESTARTED | ALONE | {"link": NO_PEER}, Step.WAIT),
        (RESTARTED | ALONE | {"may_retry": False}, Step.WAIT),
        (RESTARTED | ALONE | {"is_new": True}, CONTINUE_ALONE),
        (RESTARTED | ALONE | {"is_in_sync": False}, Step.CONNECT),
        (RESTARTED | ALONE | {"may_be_behind": False}, Step.CONNECT),
        (RESTARTED | WAS_ALONE, RESTART_ALONE),
        (RESTARTED | WAS_ALONE | {"link": NO_PEER}, RESTART_ALONE),
        (RESTARTED | WAS_ALONE | {"disk": Disk.OUTDATED}, Step.CONNECT),
        (RESTARTED | ALONE | {"link": NO_PEER, "is_in_sync": False, "disk": Disk.UP_TO_DATE}, Step.WAIT),
        (RESTARTED | ALONE | {"stored": {"paired_at": 4.0}}, Step.WAIT),
        (RESTARTED | ALONE | {"stored": {"paired_at": 4.0}, "drbd": None}, Step.ATTACH),
        (RESTARTED | ALONE | {"stored": {"epoch": 1}}, Step.RECORD),
        (RESTARTED | WAS_ALONE | {"stored": {"paired_at": 4.0}}, Step.RECORD),
    ],
)
def test_a_node_takes_over_only_with_all_writes(changes: dict[str, Any], step: Step | Ask) -> None:
    assert steps.next_step(*pair(PRIMARY, **changes)) == step


@pytest.mark.parametrize("missing", [{"record": None}, {"has_metadata": False}, {"stored": {"paired_at": 4.0}}])
@pytest.mark.parametrize(
    ("changes", "step"),
    [
        ({"drbd": None, "is_in_sync": False}, Step.RESET),
        ({"is_in_sync": False}, Step.DOWN),
        ({"drbd": None}, Step.WAIT),
        ({"drbd": None, "is_in_sync": False, "is_unconfirmed": True}, Step.WAIT),
    ],
)
def test_a_standby_is_emptied_only_if_the_managers_do_not_count_on_it(missing, changes, step: Step) -> None:
    assert steps.next_step(*pair(STANDBY, **missing, **changes)) == step


@pytest.mark.parametrize(
    ("role", "changes", "step"),
    [
        (STANDBY, {}, Step.WAIT),
        (STANDBY, ALONE | {"may_be_behind": False}, Step.RECORD),
        (STANDBY, {"ordered_bytes": 200, **ALONE}, Step.EXTEND),
        (STANDBY, ALONE, Step.CONNECT),
        (STANDBY, ALONE | {"link": NO_PEER}, Step.WAIT),
        (STANDBY, ALONE | {"may_retry": False}, Step.WAIT),
        (STANDBY, {"is_suspended": True}, Step.DISCONNECT),
        (STANDBY, {"is_suspended": True, **ALONE}, Step.ABANDON),
        (STANDBY, {"is_mounted": True, "is_primary": True}, Step.UNMOUNT),
        (STANDBY, {"is_primary": True}, Step.DEMOTE),
        (NO_ROLE, {}, Step.DOWN),
        (NO_ROLE, {"drbd": None}, Step.WAIT),
        (NO_ROLE, {"drbd": None, "record": None}, Step.WAIT),
        (NO_ROLE, {"drbd": None, "stored": {"epoch": 1}}, Step.WAIT),
        (NO_ROLE, {"drbd": None, "active_copy_id": "c1"}, Step.RECORD),
    ],
)
def test_the_next_step_of_a_node_that_is_not_the_primary(role: Any, changes: dict[str, Any], step: Step) -> None:
    assert steps.next_step(*pair(role, **changes)) == step


@pytest.mark.parametrize(("changes", "step"), [({}, Step.DOWN), ({"drbd": None}, Step.WAIT)])
def test_a_device_is_stopped_once(changes: dict[str, Any], step: Step) -> None:
    assert steps.step_to_stop(pair(STANDBY, **changes)[1]) == step


ONLY_DISK = {"is_verified": False, "is_peer_primary": True, "peer_disk": Disk.DISKLESS}


@pytest.mark.parametrize(
    ("changes", "field", "value"),
    [
        ({"was_primary": True}, "was_primary", False),
        ({"was_primary": True, **ALONE}, "was_primary", True),
        (ALONE, "was_primary", False),
        ({"is_new": True}, "is_new", True),
        ({"is_new": True, "is_primary": True}, "is_new", False),
        ({"is_verified": False}, "is_verified", False),
        ({"is_verified": False, "is_primary": True}, "is_verified", True),
        ({"is_verified": False, "seconds_in_sync": 1}, "is_verified", True),
        (ONLY_DISK, "is_verified", True),
        (ONLY_DISK | {"is_peer_primary": False}, "is_verified", False),
        (ONLY_DISK | {"peer_disk": Disk.UP_TO_DATE}, "is_verified", False),
        (ONLY_DISK | {"disk": Disk.INCONSISTENT}, "is_verified", False),
        ({"is_superseded": True}, "is_superseded", True),
        ({"is_superseded": True, "stored": {"epoch": 1}}, "is_superseded", False),
    ],
)
def test_what_a_standby_records_about_its_data(changes: dict[str, Any], field: str, value: bool) -> None:
    assert getattr(steps.recorded(*pair(STANDBY, **changes)), field) == value


@pytest.mark.parametrize("changes", [{"record": None}, {"drbd": None}, {"is_verified": False}, {"disk": Disk.OUTDATED}])
def test_a_disk_is_up_to_date_only_if_drbd_and_the_record_agree(changes: dict[str, Any]) -> None:
    assert steps.is_up_to_date(pair(STANDBY)[1])
    assert not steps.is_up_to_date(pair(STANDBY, **changes)[1])


@pytest.mark.parametrize(
    ("role", "changes", "may_discard"),
    [
        (STANDBY, {"was_primary": True}, True),
        (STANDBY, {"was_primary": False}, False),
        (STANDBY, {"was_primary": True, "is_unconfirmed": True}, False),
        (PRIMARY, {}, False),
    ],
)
def test_only_a_former_primary_gives_up_its_data_in_a_split_brain(role: Any, changes, may_discard: bool) -> None:
    order, view = pair(role, **changes)
    assert steps.may_discard(order, view.record) == may_discard


@pytest.mark.parametrize(
    ("role", "changes", "may_start"),
    [
        (PRIMARY, {}, True),
        (PRIMARY, ALONE | {"is_in_sync": False}, True),
        (PRIMARY, ALONE, False),
        (PRIMARY, {"is_suspended": True}, False),
        (STANDBY, {}, False),
    ],
)
def test_containers_start_only_on_a_primary_that_may_write(role: Any, changes, may_start: bool) -> None:
    order, view = pair(role, **changes)
    assert steps.may_start_containers(order, view.drbd) == may_start


WAITS = "it waits for its standby, which may have later writes"


@pytest.mark.parametrize(
    ("role", "changes", "obstacle"),
    [
        (PRIMARY, {"stored": {"epoch": 3}}, "it has epoch 3, and the managers have 2"),
        (NO_ROLE, {"record": None}, ""),
        (PRIMARY, {"record": None}, "the files of its device are missing"),
        (PRIMARY, {"has_metadata": False}, "the files of its device are missing"),
        (PRIMARY, {"disk": Disk.DISKLESS}, "its disk has failed"),
        (PRIMARY, {"drbd": None}, ""),
        (PRIMARY, RESTARTED, ""),
        (PRIMARY, RESTARTED | {"connection": Connection.CONNECTING}, WAITS),
        (PRIMARY, RESTARTED | RESYNCING, WAITS),
        (PRIMARY, RESTARTED | ALONE | {"is_primary": True}, ""),
        (PRIMARY, TAKING_OVER | ALONE, ""),
        (STANDBY, RESTARTED | ALONE, ""),
    ],
)
def test_a_node_says_why_it_cannot_follow_its_order(role: Any, changes: dict[str, Any], obstacle: str) -> None:
    assert steps.obstacle(*pair(role, **changes)) == obstacle
