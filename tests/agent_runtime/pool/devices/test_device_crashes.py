"""What the runtime's start does with the files of a device whose creation or deletion a crash has interrupted."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pyswarm.agent_runtime.pool.devices import device as device_module
from pyswarm.agent_runtime.pool.devices.device import Device
from pyswarm.agent_runtime.pool.devices.steps import DeviceRecord
from pyswarm.agent_runtime.pool.mounts import PoolMounts
from pyswarm.proto.paths import DEVICES_DIRECTORY, POOL_FILE

RECORD = DeviceRecord("v1", "data", is_new=True)


@pytest.fixture
def device(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Device:
    monkeypatch.setattr(device_module, "make_file_system", lambda file: file.write_text("rows"))
    monkeypatch.setattr(device_module, "growable_bytes", lambda **_: 4096)
    return Device(tmp_path / "runtime" / DEVICES_DIRECTORY / "d1")


def crash_states(device: Device, action: Callable[[], None]) -> list[Path]:
    """Return a copy of the runtime's directory from before each of the action's deletions and renames."""
    runtime, states = device.path.parents[1], list[Path]()

    def after_copying(call: Callable[..., None]) -> Callable[..., None]:
        def step(*arguments: Any, **options: Any) -> None:
            if device.data.exists():
                states.append(shutil.copytree(runtime, runtime.with_name(f"crash-{len(states)}")))
            call(*arguments, **options)

        return step

    with pytest.MonkeyPatch.context() as patch:
        for name in ("unlink", "rename", "replace"):
            patch.setattr(os, name, after_copying(getattr(os, name)))
        action()
    return states


def files_after_start(runtime: Path) -> set[str]:
    unused: Any = None
    PoolMounts(unused, unused, runtime_directory=runtime, links=unused, dedicated_mount="").delete_unfinished()
    return {path.name for path in runtime.glob(f"{DEVICES_DIRECTORY}/d1/*")}


@pytest.mark.parametrize("is_erased", [False, True], ids=["create", "erase"])
def test_a_crash_leaves_a_whole_device_or_nothing(device: Device, is_erased: bool) -> None:
    if is_erased:
        device.create(RECORD, 4096)
    states = crash_states(device, device.erase if is_erased else lambda: device.create(RECORD, 4096))
    had_record = [(state / DEVICES_DIRECTORY / "d1/record.json").exists() for state in states]
    assert False in had_record
    for state, is_whole in zip(states, had_record, strict=True):
        files = files_after_start(state)
        assert files >= {"record.json", "data.img"} if is_whole else not files


@pytest.mark.parametrize("is_damaged", [False, True], ids=["lost", "damaged"])
def test_the_data_of_a_device_without_a_readable_record_is_kept(device: Device, is_damaged: bool) -> None:
    device.create(RECORD, 4096)
    (device.path / "record.json").unlink()
    if is_damaged:
        (device.path / "record.json").write_text("{")
        (device.path / "unfinished").touch()
    assert "data.img" in files_after_start(device.path.parents[1])


def test_a_half_made_pool_is_deleted_at_the_start(device: Device) -> None:
    device.create(RECORD, 4096)
    (unfinished := device.path.parents[1] / f"{POOL_FILE}.new").touch()
    files_after_start(device.path.parents[1])
    assert not unfinished.exists()


def test_a_device_is_erased_with_its_mount_point(device: Device) -> None:
    device.create(RECORD, 4096)
    device.root.mkdir(exist_ok=True)
    device.erase()
    assert not device.path.exists()
