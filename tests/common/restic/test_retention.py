"""Which backups expire, also compared with the rule of earlier releases over random histories."""

import random
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

import pytest

from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.retention import expired_snapshots
from pyswarm.common.values.keep_policy import DEFAULT_KEEP, parse_keep

HOUR, DAY = 3600, 86_400
START = datetime(2026, 12, 1, tzinfo=UTC).timestamp()
PERIODS = {"hourly": "%F %H", "daily": "%F", "weekly": "%G %V", "monthly": "%Y %m", "yearly": "%Y"}


def a_backup(id: str, seconds: float) -> ResticSnapshot:
    return ResticSnapshot(id, datetime.fromtimestamp(START + seconds, UTC).isoformat(), ("complete",))


def expired_ids(backups: Sequence[ResticSnapshot], policy: str, *, seconds: float, protected: str = "") -> str:
    expired = expired_snapshots(backups, parse_keep(policy), now=START + seconds, protected_ids=set(protected))
    return "".join(backup.id for backup in expired)


def test_a_second_backup_on_the_same_day_leaves_the_first() -> None:
    assert expired_ids([a_backup("a", 9 * HOUR), a_backup("b", 10 * HOUR)], DEFAULT_KEEP, seconds=10 * HOUR) == ""


@pytest.mark.parametrize(("seconds", "expired"), [(-DAY, ""), (48 * HOUR, ""), (48 * HOUR + 1, "a"), (9 * DAY, "ab")])
def test_a_backup_can_expire_only_after_48_hours(seconds: float, expired: str) -> None:
    backups = [a_backup("a", 0), a_backup("b", HOUR), a_backup("c", 2 * HOUR)]
    assert expired_ids(backups, "last=1", seconds=seconds) == expired


@pytest.mark.parametrize(("protected", "expired"), [("", "ab"), ("a", "b"), ("c", "a"), ("abcd", "")])
def test_a_protected_backup_stays_and_takes_no_place_of_another(protected: str, expired: str) -> None:
    backups = [a_backup(id, day * DAY) for day, id in enumerate("abcd")]
    assert expired_ids(backups, "daily=2", seconds=30 * DAY, protected=protected) == expired


def kept_by_earlier_releases(backups: Sequence[ResticSnapshot], keep: Mapping[str, int]) -> set[str]:
    kept = {backups[-1].id}
    for rule, count in keep.items():
        newest = {
            each.id if rule == "last" else datetime.fromisoformat(each.time).strftime(PERIODS[rule]): each.id
            for each in backups
        }
        kept.update(list(reversed(newest.values()))[:count])
    return kept


@pytest.mark.long
@pytest.mark.parametrize("seed", range(30))
def test_no_backup_expires_sooner_than_in_earlier_releases(seed: int) -> None:
    """Two repositories get the same backups, each under its own rule. Manual backups expire nothing in the new one."""
    chance = random.Random(seed)
    keep = {rule: chance.randint(1, 6) for rule in chance.sample(["last", *PERIODS], chance.randint(1, 4))}
    old: list[ResticSnapshot] = []
    new: list[ResticSnapshot] = []
    protected: set[str] = set()
    seconds, upgraded_at = 0.0, chance.randint(0, 25)
    for number in range(60):
        seconds += chance.choice([60, HOUR, 7 * HOUR, DAY, 3 * DAY, 20 * DAY]) * chance.uniform(0.5, 1.5)
        backup = a_backup(f"{number:064x}", seconds)
        kept = kept_by_earlier_releases([*old, backup], keep)
        old, new = [each for each in (*old, backup) if each.id in kept], [*new, backup]
        if number < upgraded_at:
            new = old
        elif chance.random() < 0.2:
            protected ^= {chance.choice(new).id}
        else:
            expired = expired_snapshots(new, keep, now=backup.created_at, protected_ids=protected)
            assert all(each.id not in protected and each.created_at < START + seconds - 48 * HOUR for each in expired)
            new = [each for each in new if each not in expired]
        assert set(old) <= set(new)
    older = [each for each in new if each.id not in protected and each.created_at < START + seconds - 48 * HOUR]
    assert len(older) < 40, "backups still expire"


def test_an_empty_policy_keeps_every_backup() -> None:
    assert expired_snapshots([a_backup("a", 0), a_backup("b", DAY)], {}, now=START + 400 * DAY) == []
