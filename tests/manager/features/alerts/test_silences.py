"""What a silence matches, and which ones are refused."""

import pytest
from lib.specs.builders import a_node

from pyswarm.manager.features.alerts.silences import SILENCES_MAX, end_silence, set_silence, silenced_until
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import Silence

ALERT = Alert("PyswarmTasksFailing", subject_id="id1", subject_name="shop_web", stack="shop")


@pytest.mark.parametrize("id", ["*", "PyswarmTasksFailing", "id1", "shop_web", "shop"])
def test_a_silence_matches_by_rule_subject_or_stack_until_it_ends(id: str) -> None:
    snapshot = Snapshot.of(Silence(id, ends_at=10), Silence("blog", ends_at=20))
    assert [silenced_until(snapshot, ALERT, now=now) for now in (9, 10)] == [10, 0]


@pytest.mark.parametrize(("target", "id"), [("", "*"), ("nodedown", "PyswarmNodeDown"), ("n1", "n1")])
def test_a_silence_is_set_and_ended_by_the_same_target(target: str, id: str) -> None:
    silence = set_silence(Snapshot.of(a_node("n1")), target, duration_seconds=5, now=1).written(Silence, 7)
    assert silence == Silence(id, version=7, ends_at=6)
    assert end_silence(Snapshot.of(silence), target, now=2).changes[0].id == id
    with pytest.raises(NotFound, match="there is no silence"):
        end_silence(Snapshot.of(silence), target, now=6)


def test_a_misspelt_target_is_refused() -> None:
    with pytest.raises(NotFound, match='is named "n2"'):
        set_silence(Snapshot.of(a_node("n1")), "n2", duration_seconds=5, now=1)


@pytest.mark.parametrize("seconds", [0, -1, 1e9, float("nan")])
def test_an_unreasonable_duration_is_refused(seconds: float) -> None:
    with pytest.raises(InvalidArgument):
        set_silence(Snapshot.of(), "", duration_seconds=seconds, now=1)


def test_the_number_of_silences_is_limited_and_expired_ones_make_room() -> None:
    snapshot = Snapshot.of(*(Silence(f"s{number}", ends_at=10) for number in range(SILENCES_MAX)))
    with pytest.raises(FailedPrecondition, match="already has"):
        set_silence(snapshot, "", duration_seconds=5, now=1)
    assert len(set_silence(snapshot, "", duration_seconds=5, now=11).changes) == SILENCES_MAX + 1
