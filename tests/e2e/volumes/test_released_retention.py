"""Today's retention expires no backup that the last release's keeps. That module is read from the git history.

tests/common/restic/test_retention.py, which needs no history, has a copy of the release's rule.
"""

import random
import subprocess
from datetime import UTC, datetime
from types import ModuleType

import pytest
from lib.labs import release

from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.retention import expired_snapshots
from pyswarm.common.values.keep_policy import DEFAULT_KEEP, parse_keep

pytestmark = pytest.mark.exhaustive

HOUR, DAY = 3600, 86_400
START = datetime(2026, 12, 1, tzinfo=UTC).timestamp()
GAPS_SECONDS = (0, 60, HOUR, 7 * HOUR, DAY, 3 * DAY, 20 * DAY, 200 * DAY, -HOUR, -3 * DAY)
"""Between two backups. The negative ones are a clock that was set back."""


@pytest.fixture(scope="module")
def released() -> ModuleType:
    release.require_commit("f4c4e27c")
    show = ["git", "-C", str(release.REPOSITORY), "show", "f4c4e27c:common/restic/retention.py"]
    module = ModuleType("released_retention")
    exec(subprocess.run(show, capture_output=True, check=True).stdout, module.__dict__)
    return module


def random_policy(chance: random.Random) -> str:
    first, *others = chance.sample(["last", "hourly", "daily", "weekly", "monthly", "yearly"], chance.randint(1, 4))
    return ",".join([f"{first}={chance.randint(1, 6)}", *(f"{rule}={chance.randint(0, 6)}" for rule in others)])


def with_backup(backups: list[ResticSnapshot], backup: ResticSnapshot) -> list[ResticSnapshot]:
    return sorted([*backups, backup], key=lambda each: each.created_at)


@pytest.mark.parametrize("seed", range(100))
def test_no_backup_expires_that_the_release_keeps(released: ModuleType, seed: int) -> None:
    """Two repositories get the same backups, each under its own code. A quarter of the seeds use the default policy."""
    chance = random.Random(seed)
    policy = random_policy(chance) if seed % 4 else ""
    old_keep, new_keep = released.parse_keep(policy or released.DEFAULT_KEEP), parse_keep(policy or DEFAULT_KEEP)
    old: list[ResticSnapshot] = []
    new: list[ResticSnapshot] = []
    protected: set[str] = set()
    now, upgraded_at, expired_count = START, chance.randint(0, 25), 0
    for number in range(80):
        now += chance.choice(GAPS_SECONDS) * chance.uniform(0.5, 1.5)
        backup = ResticSnapshot(f"{number:064x}", datetime.fromtimestamp(now, UTC).isoformat(), ("complete",))
        old, new = with_backup(old, backup), with_backup(new, backup)
        # The release's client spared the backup that it had just made.
        gone = {each.id for each in released.expired_snapshots(old, old_keep)} - {backup.id}
        old = [each for each in old if each.id not in gone]
        if number < upgraded_at:
            new = old
            continue
        if chance.random() < 0.2:
            protected ^= {chance.choice(new).id}

        # A policy that has just been changed starts from the same backups in both versions.
        other = random_policy(chance)
        by_other = expired_snapshots(new, parse_keep(other), now=backup.created_at, protected_ids=protected)
        assert set(by_other) <= set(released.expired_snapshots(new, released.parse_keep(other))), other

        expired = expired_snapshots(new, new_keep, now=backup.created_at, protected_ids=protected)
        new, expired_count = [each for each in new if each not in expired], expired_count + len(expired)
        assert set(old) <= set(new), policy
    assert expired_count, "backups still expire"
