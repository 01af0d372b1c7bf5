"""`pyswarm notify` against real managers, which deliver to real servers on loopback."""

from pathlib import Path
from typing import Any

import pytest
from lib.managers.user_cluster import user_cluster
from lib.monitoring.notification_receivers import SMTP_PASSWORD, HttpReceiver, SmtpReceiver
from lib.specs.builders import a_cluster

from pyswarm.cli.client.monitoring.notifications import NotificationsClient
from pyswarm.common.audit_record import Operation
from pyswarm.manager.api.audit.requests import describe_request
from pyswarm.manager.features.alerts import destinations
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied
from pyswarm.proto.model.notifications import Destination
from pyswarm.proto.v1 import notifications_pb2

TOKEN = "s3cret-token"


@pytest.mark.long
def test_destinations_are_added_tested_and_removed_without_revealing_their_urls(
    pyswarm: Any, tmp_path: Path, capfd: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
):
    with user_cluster(managers=2) as cluster, HttpReceiver() as http, SmtpReceiver(tmp_path) as smtp:
        pyswarm.paths, hook = cluster.follower.paths, f"{http.url}/{TOKEN}"
        http.status = 401
        assert "there are no destinations" in pyswarm.fails("notify", "test")
        assert pyswarm.ok("notify", "add", "--min-severity=critical", "mail", input=f"{smtp.url}\n") == "mail\n"
        pyswarm.ok("notify", "add", "hook", hook)
        refusals = [
            pyswarm.fails("notify", *words)
            for words in (
                ("add", "hook", f"{hook}2"),
                ("add", "twin", hook),
                ("add", hook),
                ("add", "empty"),
                ("add", "desktop", f"dbus://{TOKEN}"),
                ("add", "--heartbeat", "--min-severity=critical", "ping", f"{hook}2"),
                ("rm", hook),
                ("test", hook),
            )
        ]
        assert [text.splitlines()[0].removeprefix("Error: ") for text in refusals] == [
            "destination hook already exists",
            "destination hook has the same URL",
            "the destination needs a name before its URL",
            "the URL is empty",
            "the URL's scheme is not supported",
            "a heartbeat has no severity",
            "no such destination",
            "no such destination",
        ]

        failed = pyswarm.run("notify", "test")
        assert (failed.status, failed.out) == (1, "mail: delivered\n")
        assert "delivery to hook failed: the server answered with HTTP status 401 Unauthorized\nCheck" in failed.err
        assert "pyswarm: test message" in [mail["Subject"] for mail in smtp.messages]
        _, hook_row, mail_row = (" ".join(line.split()) for line in pyswarm.ok("notify", "ls").splitlines())
        assert hook_row == "hook http all alerts never the server answered with HTTP status 401 Unauthorized"
        assert mail_row.startswith("mail mailtos critical alerts ")
        assert mail_row.endswith(" ago")

        http.status = 204
        cluster.write(*destinations.pause_destinations(cluster.snapshot, now=1.0).changes)
        for text in (pyswarm.fails("notify", "test", "hook"), pyswarm.run("alerts").err):
            assert "destination hook is paused, because" in text
            assert "pyswarm notify resume hook" in text
            assert "tries again" not in text
        pyswarm.ok("notify", "silence", "--for=1h")
        assert pyswarm.ok("notify", "silence", "--end") == "Ended the silence of all alerts.\n"
        assert pyswarm.ok("notify", "resume", "hook") == "hook\n"
        pyswarm.ok("notify", "test", "hook")
        listing = pyswarm.ok("notify", "ls", "--format=json")
        assert "401" not in listing
        assert pyswarm.ok("notify", "rm", "hook", "mail") == "hook\nmail\n"
        assert pyswarm.ok("notify", "ls", "-q") == ""
        audit = pyswarm.ok("audit", "--format=json")
    assert all(f'"destination.{verb}"' in audit for verb in ("add", "test", "resume", "remove"))
    output = repr((refusals, failed, listing, audit, capfd.readouterr(), caplog.text))
    assert TOKEN not in output
    assert SMTP_PASSWORD not in output


def test_a_refused_test_is_reported_once(pyswarm: Any, control: Any, monkeypatch: pytest.MonkeyPatch):
    async def refuse(_client: NotificationsClient, _name: str) -> None:
        raise PermissionDenied("only admins may test")

    monkeypatch.setattr(NotificationsClient, "test", refuse)
    assert pyswarm.fails("notify", "test", "mail", "hook").count("only admins may test") == 1


@pytest.mark.parametrize(("name", "recorded"), [("hook", "hook"), (f"https://a.test/{TOKEN}", "")])
def test_a_refusal_is_audited_without_a_url_in_place_of_the_name(name: str, recorded: str):
    request = notifications_pb2.AddDestinationRequest(name=name, url=TOKEN)
    operation = describe_request(Snapshot.of(), "/pyswarm.v1.Notifications/AddDestination", request)
    assert operation == Operation("destination.add", recorded)


def test_the_number_of_destinations_is_limited():
    stored = [Destination(f"d{n}", version=1, url=f"https://{n}") for n in range(destinations.DESTINATIONS_MAX)]
    snapshot = Snapshot.of(a_cluster(), *stored)
    with pytest.raises(FailedPrecondition, match="at most"):
        destinations.add_destination(snapshot, Destination("a", url="https://a"))


def test_a_result_is_not_recorded_on_a_replacement_with_the_same_name():
    snapshot = Snapshot.of(Destination("a", version=2, created_at=2.0))
    plan = destinations.record_delivery(snapshot, Destination("a", created_at=1.0), now=3.0, error="401", remedy="")
    assert plan.changes == ()
