"""Unanswered connections make a node avoid a dead peer within a second, and no peer that lives."""

from collections.abc import Callable

import pytest

from pyswarm.worker.network.datapath import suspects
from pyswarm.worker.network.datapath.suspects import Suspects, unanswered_since
from pyswarm.worker.network.model.peer_paths import PeerPath, Tunnel

PATH = PeerPath(Tunnel.OVERLAY, 2)
NEVER = float("inf")


def times_avoided(
    *, syn_times: list[float], kernel_delay: Callable[[float], float], worker_delay: Callable[[float], float]
) -> list[float]:
    """Run a node's checks for 10 s against a peer that answers after these delays; return when it was avoided."""
    judge, now, waits, probe_answers, avoided = Suspects(), 0.0, {}, [], []
    while now < 10:
        for _ in (at for at in probe_answers if at <= now):
            judge.record_answer(PATH)
        probe_answers = [at for at in probe_answers if at > now]

        asked = [at for at in syn_times if now - 2 < at <= now]
        answered = [at + kernel_delay(at) for at in syn_times if now - 2 < at + kernel_delay(at) <= now]
        waits = unanswered_since(
            waits, asked_at={"a": max(asked)} if asked else {}, answered_at={"a": max(answered)} if answered else {}
        )
        if judge.examine({PATH: now - waits["a"]} if waits else {}, among={PATH}):
            probe_answers.append(now + worker_delay(now))
        if judge.avoided:
            avoided.append(now)
        now += suspects.PROBE_SECONDS if waits or judge.avoided else suspects.CHECK_SECONDS
    return avoided


def traffic(per_second: float, start: float = 0.0) -> list[float]:
    return [start + index / per_second for index in range(int(9 * per_second))]


@pytest.mark.parametrize("per_second", [0.5, 3, 10, 300])
@pytest.mark.parametrize("start", [0.0, 0.01, 0.07, 0.19])
def test_a_dead_peer_is_avoided_before_the_first_lost_syn_is_repeated(per_second: float, start: float) -> None:
    syn_times = traffic(per_second, start)

    def delay(sent_at: float) -> float:
        return 0.001 if sent_at < 3 else NEVER

    first_lost = min(at for at in syn_times if at >= 3)
    avoided = times_avoided(syn_times=syn_times, kernel_delay=delay, worker_delay=delay)
    assert first_lost < avoided[0] < first_lost + 0.85
    assert avoided[-1] > 9.8


@pytest.mark.parametrize("per_second", [0.5, 3, 10, 300])
@pytest.mark.parametrize(
    ("kernel_delay", "worker_delay"),
    [(0.001, NEVER), (0.2, NEVER), (0.4, NEVER), (NEVER, 0.001), (NEVER, 0.2)],
    ids=["stalled worker", "distant and stalled", "very distant", "task accepts nothing", "the same far away"],
)
def test_a_peer_whose_kernel_or_worker_answers_is_never_avoided(
    per_second: float, kernel_delay: float, worker_delay: float
) -> None:
    syn_times = traffic(per_second)
    assert not times_avoided(
        syn_times=syn_times, kernel_delay=lambda _: kernel_delay, worker_delay=lambda _: worker_delay
    )


def test_a_peer_is_used_again_soon_after_an_interruption() -> None:
    def delay(sent_at: float) -> float:
        return NEVER if 2 <= sent_at < 5 else 0.001

    avoided = times_avoided(syn_times=traffic(10), kernel_delay=delay, worker_delay=delay)
    assert avoided[0] > 2
    assert 5 < avoided[-1] < 6


def test_a_peer_that_may_not_be_suspected_any_more_is_forgotten() -> None:
    judge = Suspects()
    for _ in range(5):
        judge.examine({PATH: 1.0}, among={PATH})
    assert judge.avoided == {PATH}

    assert judge.examine({PATH: 1.0}, among=()) == []
    assert not judge.avoided
