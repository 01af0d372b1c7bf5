"""When a source is too slow."""

import pytest

from pyswarm.worker.image_peers.speed import Speed, SpeedMonitor, chunk_bytes


@pytest.mark.parametrize(
    ("count", "is_waiting", "found"),
    [(500_000, False, Speed.FINE), (499_999, False, Speed.SLOW), (10, True, Speed.STARVED)],
)
def test_a_source_is_evaluated_every_five_seconds(count: int, is_waiting: bool, found: Speed) -> None:
    meter = SpeedMonitor()
    assert [meter.record_chunk(1.0, count, is_waiting=is_waiting) for _ in range(10)] == [*[Speed.FINE] * 4, found] * 2


def test_a_source_that_only_waits_is_abandoned_after_half_a_minute() -> None:
    meter = SpeedMonitor()
    assert [meter.record_chunk(1.0, 0, is_waiting=True) for _ in range(30)].index(Speed.STALLED) == 29


@pytest.mark.parametrize(
    ("own", "to_all", "found"),
    [(250_000, 500_000, Speed.FINE), (250_000, 400_000, Speed.SLOW), (100_000, 10**8, Speed.SLOW)],
)
def test_bytes_sent_to_other_readers_count_unless_this_readers_share_is_small(
    own: int, to_all: int, found: Speed
) -> None:
    meter = SpeedMonitor()
    verdicts = [meter.record_chunk(1.0, own, is_waiting=False, sent_to_all=10**12 + n * to_all) for n in range(10)]
    assert verdicts[-1] is found


def test_chunks_are_small_on_a_slow_link_and_large_on_a_fast_one() -> None:
    assert [chunk_bytes(0, 0), chunk_bytes(10**6, 10), chunk_bytes(10**7, 1)] == [1 << 16, 1 << 16, 2_500_000]
