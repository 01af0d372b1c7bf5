"""Which jobs erase, retire or promote a whole device. test_device_jobs.py runs them on real files and btrfs."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from lib.volumes.pool import job_volume, pool_job

from pyswarm.agent_runtime.pool.devices import jobs
from pyswarm.agent_runtime.pool.devices.device import Device
from pyswarm.agent_runtime.pool.devices.drbd_state import Disk, DrbdState
from pyswarm.agent_runtime.pool.devices.steps import DeviceRecord
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob as Job


def a_device(kind: str, disk: Disk = Disk.UP_TO_DATE) -> Mock:
    """Return the device d1 with the copy c1. It is a "primary", a "standby", or "local": retired, without DRBD."""
    device = Mock(
        id="d1", record=DeviceRecord("data-id", "data", copy_id="c1", active_copy_id="c1" * (kind == "primary"))
    )
    device.is_local.return_value = kind == "local"
    device.drbd().state.return_value = DrbdState(disk=disk)
    return device


def jobs_on(device: Mock, **devices_by_id: Mock) -> jobs.DeviceJobs:
    devices = Mock(of_volume=lambda _: [device], get=devices_by_id.get)
    pool = Mock(devices=devices, on_disk=AsyncMock(side_effect=lambda _action, step, *arguments: step(*arguments)))
    return jobs.DeviceJobs(pool, AsyncMock())


@pytest.mark.parametrize(
    ("action", "fields", "device", "outcome"),
    [
        (Job.DESTROY, {}, ("primary",), "erased"),
        (Job.DISCARD, {"copy_id": "d1"}, ("standby",), "erased"),
        (Job.DISCARD, {"copy_id": "d1"}, ("primary",), ""),
        (Job.DISCARD, {"copy_id": "d1"}, ("local",), ""),
        (Job.DISCARD, {}, ("standby",), ""),
        (Job.DROP_REPLICA, {}, ("standby",), "erased"),
        (Job.DROP_REPLICA, {}, ("primary",), ""),
        (Job.DROP_REPLICA, {"device_id": "d1"}, ("standby",), ""),
        (Job.SNAPSHOT, {"copy_id": "d1", "source_device_id": "d0"}, ("standby",), ""),
        (Job.ACTIVATE, {}, ("standby",), ""),
        (Job.RETIRE, {}, ("primary", Disk.INCONSISTENT), "retired"),
        (Job.RETIRE, {}, ("local", Disk.INCONSISTENT), "retired"),
        (Job.RETIRE, {}, ("standby",), "retired"),
        (Job.RETIRE, {}, ("standby", Disk.INCONSISTENT), "erased"),
        (Job.RETIRE, {"copy_id": "c2"}, ("primary",), ""),
        (Job.RETIRE, {"device_id": "d1"}, ("primary",), ""),
    ],
)
async def test_a_device_is_erased_only_with_its_volume_or_as_a_standby(
    action: Any, fields, device, outcome: str
) -> None:
    device = a_device(*device)
    await jobs_on(device).before(pool_job(action, job_volume(**fields)))
    assert (device.erase.called, device.make_local.called) == (outcome == "erased", outcome == "retired")


@pytest.mark.parametrize(
    ("action", "copies", "snapshots", "is_erased"),
    [
        (Job.DISCARD, [], [], True),
        (Job.DISCARD, ["c2"], [], False),
        (Job.DISCARD, [], ["s1"], False),
        (Job.RETIRE, [], [], False),
    ],
)
async def test_a_local_device_goes_with_its_last_copy_or_snapshot(
    monkeypatch, action, copies, snapshots, is_erased
) -> None:
    monkeypatch.setattr(Device, "is_local", lambda device: device.is_local())
    device = a_device("local")
    device.directory = Mock(copy_ids=lambda: copies, snapshot_ids=lambda: snapshots)
    await jobs_on(device).after(pool_job(action))
    assert device.erase.called == is_erased


@pytest.mark.parametrize("outcome", ["promoted", "done before", "missing", "incomplete"])
async def test_only_a_complete_standby_is_promoted_and_only_once(monkeypatch, outcome: str) -> None:
    monkeypatch.setattr(jobs, "_rename", rename := Mock())
    source, new = (
        a_device("standby", Disk.INCONSISTENT if outcome == "incomplete" else Disk.OUTDATED),
        a_device("primary"),
    )
    source.record = None if outcome == "missing" else source.record
    new.record = new.record if outcome == "done before" else None
    job = pool_job(Job.ACTIVATE, job_volume(source_device_id="d1", device_id="d2"))
    with pytest.raises(FailedPrecondition) if outcome in ("missing", "incomplete") else nullcontext():
        await jobs_on(a_device("primary"), d1=source, d2=new).before(job)
    assert rename.called == (outcome == "promoted")


@pytest.mark.parametrize("outcome", ["renamed", "done before", "incomplete"])
async def test_a_complete_standby_is_retained_under_the_id_that_names_it(monkeypatch, outcome: str) -> None:
    monkeypatch.setattr(jobs, "_rename_copy", rename := Mock())
    device = a_device("standby", Disk.INCONSISTENT if outcome == "incomplete" else Disk.OUTDATED)
    device.erase.side_effect = lambda: setattr(device, "record", None)
    device.directory.read_record().active_copy_id = "" if outcome == "done before" else "c1"
    await jobs_on(device).before(pool_job(Job.RETIRE, job_volume(copy_id="7d1")))
    assert (rename.called, device.erase.called) == (outcome == "renamed", outcome == "incomplete")


@pytest.mark.parametrize("state", [None, DrbdState()])
def test_a_stopped_device_is_attached_to_learn_whether_its_data_is_complete(state: DrbdState | None) -> None:
    device = a_device("standby")
    device.drbd().state.return_value = state
    jobs._final_state(device)
    assert device.drbd().attach.called == (state is None)


@pytest.mark.parametrize(("copies", "content"), [(["c1"], "c1"), (["c1", "c2"], "c2")])
def test_a_repeated_promotion_does_not_replace_the_renamed_copy(
    tmp_path: Path, monkeypatch, copies, content: str
) -> None:
    monkeypatch.setattr(jobs.transitions, "retire", Mock())
    for name in copies:
        (tmp_path / name).write_text(name)
    source = Mock(directory=Mock(copy=tmp_path.joinpath, active_copy=lambda: tmp_path / "c1"))
    jobs._rename(source, Mock(path=tmp_path / "d2"), "c2")
    assert (tmp_path / "c2").read_text() == content
