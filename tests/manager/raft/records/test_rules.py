"""The repairs can be switched off by tests, never by a manager."""

from pathlib import Path

import pytest
from lib.raft.raft_lab import RaftLab
from msgspec.structs import replace

from pyswarm.manager.raft.records.rules import ALL_RULES, Rules, disabled_rules
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.proto.errors import InvalidArgument


def test_every_rule_is_in_force_unless_it_is_switched_off() -> None:
    assert disabled_rules(RaftSettings().rules) == ()
    assert disabled_rules(replace(ALL_RULES, pre_vote=False, bound_commit=False)) == ("bound_commit", "pre_vote")


@pytest.mark.long
@pytest.mark.parametrize("name", Rules.__struct_fields__)
async def test_a_manager_does_not_start_without_a_rule(tmp_path: Path, name: str) -> None:
    lab = RaftLab(tmp_path, RaftSettings(rules=replace(ALL_RULES, **{name: False})))
    with pytest.raises(InvalidArgument, match=name):
        await lab.first()
