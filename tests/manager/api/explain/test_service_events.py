"""Every change of a service's spec is an event."""

from lib.builders import a_service
from msgspec.structs import replace

from pyswarm.manager.api.explain.events import UserEvent, user_events
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event


def test_a_change_that_no_attribute_describes_is_reported_but_bookkeeping_is_not() -> None:
    old, labelled = a_service("web"), a_service("web", labels={"a": "b"})
    events = [Event("update", "service", new, old) for new in (labelled, replace(old, version=2))]
    assert user_events(events, Snapshot.of()) == [UserEvent("service", "update", "web", {"name": "web"})]
