"""Recognizing a manager that advertises an address that it has lost. tests/e2e/test_remedies.py follows the advice."""

from dataclasses import replace

import pytest

from pyswarm.cli.library.path_checks import moved_managers
from pyswarm.cli.library.path_checks.facts import MovedManager
from pyswarm.cli.library.path_checks.path_findings import path_findings
from pyswarm.common.node.node_record import ManagerAddress, NodeRecord

OLD, NEW, PRIVATE = "192.88.99.1:2377", "192.88.99.2:2377", "10.0.0.1:2377"
WORKER = NodeRecord(node_id="w", cluster_id="c", role="worker", managers=(ManagerAddress("m", OLD),))
MOVED = (MovedManager("m", advertised=OLD, working=NEW),)


@pytest.mark.parametrize(
    ("id_by_address", "expected"),
    [
        pytest.param({OLD: "", NEW: "m"}, MOVED, id="moved"),
        pytest.param({OLD: "other", NEW: "m"}, MOVED, id="another manager has its former address"),
        pytest.param({OLD: "", PRIVATE: "m", NEW: "m"}, MOVED, id="also reached from inside its NAT"),
        pytest.param({OLD: "m", NEW: "m"}, (), id="two addresses"),
        pytest.param({OLD: "", NEW: ""}, (), id="down"),
        pytest.param({OLD: "", NEW: "other"}, (), id="the hint leads to another manager"),
        pytest.param({OLD: "", "192.88.99.1:3377": "m"}, (), id="another port"),
        pytest.param({OLD: "", PRIVATE: "m"}, (), id="NAT without hairpin"),
    ],
)
def test_a_manager_has_moved_if_it_answers_only_elsewhere(
    id_by_address: dict[str, str], expected: tuple[MovedManager, ...]
) -> None:
    assert moved_managers.moved_managers(WORKER, id_by_address) == expected


def test_a_mistyped_address_is_compared_with_the_former_one() -> None:
    node = replace(WORKER, managers=(ManagerAddress("m", OLD), ManagerAddress("m", NEW)))
    assert moved_managers.moved_managers(node, {OLD: "", NEW: "m"}) == MOVED


def test_a_manager_need_not_reach_its_own_address() -> None:
    assert moved_managers.moved_managers(replace(WORKER, node_id="m"), {OLD: "", NEW: "m"}) == ()


@pytest.mark.parametrize(("hints", "expected"), [((), []), ((NEW,), [OLD, NEW])])
async def test_only_a_node_that_knows_a_second_address_probes(
    monkeypatch: pytest.MonkeyPatch, hints: tuple[str, ...], expected: list[str]
) -> None:
    probed = []

    async def manager_id_at(address: str) -> str:
        probed.append(address)
        return "m" if address == NEW else ""

    monkeypatch.setattr(moved_managers, "manager_id_at", manager_id_at)
    moved = await moved_managers.probe_moved_managers(replace(WORKER, manager_hints=hints))
    assert (probed, moved) == (expected, MOVED if hints else ())


@pytest.mark.parametrize(("advertised", "is_name"), [(OLD, False), ("m1.test:2377", True)])
def test_the_remedy_has_the_working_address(advertised: str, is_name: bool) -> None:
    (finding,) = path_findings(None, [MovedManager("m", advertised=advertised, working=NEW)])
    assert "`pyswarm node update --advertise-addr 192.88.99.2 self`" in finding.remedy
    assert ("DNS record of m1.test" in finding.remedy) == is_name
