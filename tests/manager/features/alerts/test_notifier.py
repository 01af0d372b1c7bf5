"""The leader's notification loop, on a virtual clock."""

import random
from itertools import groupby, pairwise

import msgspec
import pytest
from lib.monitoring.notifier_cluster import FAILING, NODE_DOWN, notifier_cluster
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock

from pyswarm.manager.features.alerts import messages, notifier
from pyswarm.manager.features.alerts.messages import BODY_CHARACTERS_MAX
from pyswarm.manager.store.changes import Delete
from pyswarm.proto.model.notifications import Destination, Incident

ONCE = ["WARNING", "RESOLVED"]


@on_a_virtual_clock
async def test_an_incident_gives_one_message_and_one_resolution_and_no_writes_in_between() -> None:
    async with notifier_cluster() as cluster:
        idle_version = cluster.store.view.version
        await elapse(301)
        assert cluster.store.view.version == idle_version

        alert = cluster.begin("web")
        await elapse(60)
        (received,) = cluster.received
        assert received.time - alert.since <= 45
        assert cluster.store.view.cluster.id[:12] in received.message.body
        assert "<web> is broken" in received.message.title
        assert "Next: pyswarm why web" in received.message.body

        broken_version = cluster.store.view.version
        cluster.problems["web"] = msgspec.structs.replace(alert, summary="<web> lacks 2 replicas.")
        await cluster.replace_leader()
        await elapse(600)
        assert cluster.store.view.version == broken_version

        cluster.problems.clear()
        await elapse(600)
        assert cluster.labels("web") == ONCE
        assert cluster.received[-1].message.severity == "resolved"
        assert not cluster.store.view.count("incident")


@on_a_virtual_clock
async def test_alerts_within_30_seconds_share_a_message() -> None:
    async with notifier_cluster() as cluster:
        await elapse(14)
        cluster.begin("web")
        await elapse(30)
        cluster.begin("db", severity="critical")
        await elapse(120)
        (received,) = cluster.received
        assert received.message.title.endswith("] CRITICAL: <db> is broken (and 1 more firing)")


@on_a_virtual_clock
async def test_a_problem_that_ends_before_it_is_due_gives_nothing() -> None:
    async with notifier_cluster() as cluster:
        version = cluster.store.view.version
        cluster.begin("w1", NODE_DOWN)
        await elapse(20)
        cluster.problems.clear()
        await elapse(600)
        assert (cluster.received, cluster.store.view.version) == ([], version)


@pytest.mark.parametrize(("gap_seconds", "labels"), [(45, ONCE), (300, ONCE * 2)])
@on_a_virtual_clock
async def test_flapping_is_damped(gap_seconds: int, labels: list[str]) -> None:
    async with notifier_cluster() as cluster:
        for _ in range(6):
            cluster.begin("web")
            await elapse(30)
            cluster.problems.clear()
            await elapse(gap_seconds)
        await elapse(1000)
        assert cluster.labels("web") == labels


@on_a_virtual_clock
async def test_failed_delivery_is_recorded_once_and_retried_with_backoff() -> None:
    async with notifier_cluster() as cluster:
        await cluster.add_destination("chat")
        cluster.down.add("mail")
        cluster.begin("web")
        await elapse(60)
        assert cluster.store.view.find(Destination, "mail").error == "connection refused"
        version = cluster.store.view.version
        await elapse(1800)
        assert cluster.store.view.version == version
        assert 8 <= cluster.attempt_count <= 20

        cluster.problems.clear()
        await elapse(200)
        cluster.down.clear()
        await elapse(320)
        assert (cluster.labels("web"), cluster.labels("web", "chat")) == (["FIRED AND RESOLVED"], ONCE)
        assert not cluster.store.view.find(Destination, "mail").error


@on_a_virtual_clock
async def test_a_leader_killed_during_a_delivery_causes_one_duplicate() -> None:
    async with notifier_cluster() as cluster:
        cluster.response_seconds = 10
        cluster.begin("web")
        await elapse(35)
        await cluster.replace_leader()
        await elapse(600)
        assert cluster.labels("web") == ["WARNING", "WARNING"]


@on_a_virtual_clock
async def test_a_delivery_that_cannot_be_stored_at_once_is_not_repeated() -> None:
    async with notifier_cluster() as cluster:
        cluster.begin("web")
        await elapse(30.5)
        cluster.consensus.lose_quorum()
        await elapse(20)
        cluster.consensus.regain_quorum()
        await elapse(120)
        assert cluster.labels("web") == ["WARNING"]


@pytest.mark.long
@pytest.mark.parametrize("has_new_leader", [False, True])
@pytest.mark.parametrize("recovery_seconds", [200, 500])
@on_a_virtual_clock
async def test_effects_are_folded_into_a_down_node_until_it_has_had_time_to_recover(
    recovery_seconds: int, has_new_leader: bool
) -> None:
    async with notifier_cluster() as cluster:
        await cluster.add_destination("pager", minimum_severity="critical")
        node = cluster.begin("w1", NODE_DOWN)
        cluster.begin("db", severity="critical", caused_by=node.key)
        await elapse(600)
        (body,) = cluster.bodies("pager")
        assert "CRITICAL: <w1> is broken." in body
        assert "As a result:\n- <db> is broken." in body
        assert f"Next: {node.command}\nThen: {cluster.problems['db'].command}\n" in body

        del cluster.problems["w1"]
        cluster.begin("db")
        await elapse(100)
        if has_new_leader:
            await cluster.replace_leader()
        await elapse(recovery_seconds - 100)
        cluster.problems.clear()
        await elapse(600)
        assert cluster.labels("w1") == ["CRITICAL", "RESOLVED"]
        assert cluster.labels("db") == (ONCE if recovery_seconds == 500 else [])
        assert not cluster.labels("db", "pager")


@on_a_virtual_clock
async def test_alerts_that_keep_firing_share_one_reminder_a_day(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifier, "EVALUATION_SECONDS", 1800)
    async with notifier_cluster() as cluster:
        cluster.begin("web")
        await elapse(5 * 3600)
        cluster.begin("db")
        await elapse(48 * 3600)
        assert cluster.labels("web") == cluster.labels("db") == ["WARNING", "STILL FIRING", "STILL FIRING"]
        assert len(cluster.received) == 4


@on_a_virtual_clock
async def test_a_later_destination_hears_of_what_is_firing_even_under_an_earlier_name() -> None:
    async with notifier_cluster() as cluster:
        cluster.begin("web")
        await elapse(100)
        await cluster.add_destination("chat")
        await cluster.writer.write((Delete("destination", "mail"),))
        await cluster.add_destination("mail")
        await elapse(100)
        assert (cluster.labels("web", "chat"), cluster.labels("web")) == (["WARNING"], ["WARNING"] * 2)


@on_a_virtual_clock
async def test_the_loop_ends_with_the_last_destination_and_leaves_no_incident() -> None:
    async with notifier_cluster() as cluster:
        cluster.begin("web")
        await elapse(100)
        await cluster.writer.write((Delete("destination", "mail"),))
        await elapse(16)
        assert cluster.leader.done()
        assert not cluster.store.view.count("incident")


@on_a_virtual_clock
async def test_only_an_alert_that_outlasts_its_silence_is_sent() -> None:
    async with notifier_cluster() as cluster:
        await cluster.silence(FAILING, 600)
        cluster.begin("web")
        cluster.begin("db")
        await elapse(100)
        del cluster.problems["db"]
        await elapse(490)
        assert not cluster.received
        await elapse(30)
        assert (cluster.labels("web"), cluster.labels("db")) == (["WARNING"], [])
        assert not cluster.store.view.count("silence")


@pytest.mark.parametrize("fault", ["no quorum", "a bug"])
@on_a_virtual_clock
async def test_heartbeats_need_a_quorum_and_a_working_evaluation(fault: str) -> None:
    async with notifier_cluster() as cluster:
        await cluster.add_destination("monitor", is_heartbeat=True)
        cluster.begin("web")
        await elapse(100)
        version = cluster.store.view.version
        await elapse(190)
        times = [received.time for received in cluster.received if received.destination == "monitor"]
        assert [round(later - earlier) for earlier, later in pairwise(times)] == [60] * 4
        assert (set(cluster.bodies("monitor")), cluster.store.view.version) == ({""}, version)

        if fault == "no quorum":
            cluster.consensus.lose_quorum()
        else:
            cluster.detection_error = KeyError("bug")
        await elapse(70)
        assert len(cluster.bodies("monitor")) == 5
        cluster.consensus.regain_quorum()
        cluster.detection_error = None
        await elapse(20)
        assert len(cluster.bodies("monitor")) == 6


@pytest.mark.long
@on_a_virtual_clock
async def test_5000_alerts_give_one_short_message_and_little_stored_state() -> None:
    async with notifier_cluster() as cluster:
        for number in range(5000):
            cluster.begin(f"web{number}")
        cluster.begin("w1", NODE_DOWN)
        await elapse(100)
        first, second = cluster.received
        assert first.message.title.endswith(" is broken (and 4999 more firing)")
        assert len(first.message.body) <= BODY_CHARACTERS_MAX
        assert "<w1>" in second.message.body
        assert len(msgspec.msgpack.encode(list(cluster.store.view.all(Incident)))) < 10_000

        version = cluster.store.view.version
        await cluster.replace_leader()
        await elapse(100)
        assert (len(cluster.received), cluster.store.view.version) == (2, version)

        cluster.begin("late")
        await elapse(200)
        assert "These are:\n- <late> is broken." in "".join(cluster.bodies()[2:])

        cluster.problems.clear()
        await elapse(120)
        assert cluster.received[-1].message.title.endswith(" (and 5001 more resolved)")
        assert (len(cluster.received), cluster.store.view.count("incident")) == (4, 0)


@pytest.mark.long
@on_a_virtual_clock
async def test_a_dead_destination_does_not_fill_the_store() -> None:
    async with notifier_cluster() as cluster:
        cluster.down.add("mail")
        for round in range(20):
            cluster.problems.clear()
            for number in range(10):
                cluster.begin(f"web{round}-{number}")
            await elapse(120)
        assert cluster.store.view.count("incident") <= 61


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 16))])
@on_a_virtual_clock
async def test_every_incident_is_reported_whatever_happens_to_leaders_and_receivers(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A destination hears something twice only if a leader was killed while it waited for that destination."""
    monkeypatch.setattr(messages, "BODY_CHARACTERS_MAX", 100_000)  # name every incident
    rng, names = random.Random(seed), []
    interrupted = {"mail": [], "chat": []}
    async with notifier_cluster() as cluster:
        await cluster.add_destination("chat")
        cluster.response_seconds = 8
        for _ in range(60):
            action, now = rng.random(), cluster.clock.now()
            old_enough = [name for name, alert in cluster.problems.items() if now - alert.since > 60]
            if action < 0.2:
                names.append(f"s{len(names)}")
                cluster.begin(names[-1])
            elif action < 0.4 and old_enough:
                del cluster.problems[rng.choice(old_enough)]
            elif action < 0.6:
                cluster.down ^= {rng.choice(["mail", "chat"])}
            elif action < 0.7:
                cluster.consensus.lose_quorum()
                await elapse(rng.uniform(0, 3))
                cluster.consensus.regain_quorum()
            else:
                for received in cluster.received:
                    if now - received.time <= cluster.response_seconds + 4:
                        interrupted[received.destination].append(received.message.body)
                await cluster.replace_leader()
            await elapse(rng.uniform(0, 30))
        await elapse(60)
        cluster.problems.clear()
        cluster.down.clear()
        await elapse(600)

        assert not cluster.store.view.count("incident")
        for destination, bodies in interrupted.items():
            for name in names:
                labels = cluster.labels(name, destination)
                kill_count = sum(f"<{name}>" in body for body in bodies)
                allowed = [ONCE, ["FIRED AND RESOLVED"], *([["WARNING", "FIRED AND RESOLVED"]] if kill_count else [])]
                distinct = [label for label, _ in groupby(labels)]
                assert distinct in allowed, (name, destination)
                assert len(labels) - len(distinct) <= kill_count, (name, destination)


@on_a_virtual_clock
async def test_an_evaluation_that_keeps_failing_is_reported_until_it_works() -> None:
    async with notifier_cluster() as cluster:
        cluster.detection_error = KeyError("bug")
        await elapse(40)
        (failure,) = cluster.failures.recent()
        assert "KeyError" in failure.cause
        cluster.detection_error = None
        await elapse(15)
        assert not cluster.failures.recent()


@on_a_virtual_clock
async def test_a_bug_in_a_message_is_a_failed_delivery(monkeypatch: pytest.MonkeyPatch) -> None:
    async with notifier_cluster() as cluster:
        monkeypatch.setattr(notifier, "compose", None)
        cluster.begin("web")
        await elapse(60)
        assert "TypeError" in cluster.store.view.find(Destination, "mail").error
        monkeypatch.undo()
        await elapse(60)
        assert cluster.labels("web") == ["WARNING"]
