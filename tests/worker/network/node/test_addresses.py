"""What is known of the tasks' addresses after the process that gave them has died."""

from pathlib import Path

import pytest

from pyswarm.worker.network.host.joining import DEFAULT_OPTIONS, AttachOptions
from pyswarm.worker.network.node import addresses as module
from pyswarm.worker.network.node.addresses import Addresses


def test_unreleased_addresses_are_restored_from_the_file(tmp_path: Path):
    addresses = Addresses(tmp_path / "network.json")
    for number in (2, 3, 4):
        addresses.assign(f"t{number}", f"172.30.0.{number}")
    addresses.release("t3")
    # Not closed: killed processes do not close.
    assert Addresses(tmp_path / "network.json").held == {"t2": "172.30.0.2", "t4": "172.30.0.4"}


def test_a_file_of_one_object_is_read(tmp_path: Path):
    """As it was written when each change replaced it."""
    (tmp_path / "network.json").write_text('{"t1": "172.30.0.2", "t2": "172.30.0.3"}')
    addresses = Addresses(tmp_path / "network.json")
    addresses.release("t1")
    assert Addresses(tmp_path / "network.json").held == {"t2": "172.30.0.3"}


def test_a_truncated_line_loses_no_other_line(tmp_path: Path):
    file = tmp_path / "network.json"
    addresses = Addresses(file)
    addresses.assign("t1", "172.30.0.2")
    with file.open("a") as more:
        more.write('\n{"t2": "172.3')
    addresses.assign("t3", "172.30.0.4")
    assert Addresses(file).held == {"t1": "172.30.0.2", "t3": "172.30.0.4"}


def test_the_file_does_not_grow_for_ever(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(module, "LINES_MAX", 10)
    file = tmp_path / "network.json"
    addresses = Addresses(file)
    addresses.assign("kept", "172.30.0.2")
    for number in range(100):
        addresses.assign(f"t{number}", "172.30.0.3")
        addresses.release(f"t{number}")
    assert len(file.read_text().splitlines()) <= 12
    assert Addresses(file).held == {"kept": "172.30.0.2"}


def test_join_settings_are_stored_beside_what_the_first_release_wrote(tmp_path: Path):
    file = tmp_path / "network.json"
    file.write_text('{"t1": "172.30.0.2"}\n{"t2": "172.30.0.3"}\n{"t1": null}')
    addresses, apart, alone = Addresses(file), AttachOptions(link="eth1", blocks_icc=True), AttachOptions(link="")
    addresses.assign("t3", "172.30.0.2", apart)
    addresses.assign("t4", "", alone)
    for again in (Addresses(file), Addresses(file)):
        assert again.held == {"t2": "172.30.0.3", "t3": "172.30.0.2", "t4": ""}
        assert [again.options_of(task_id) for task_id in again.held] == [DEFAULT_OPTIONS, apart, alone]
