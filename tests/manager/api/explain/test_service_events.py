"""Every change of a service's spec is an event."""

from lib.specs.builders import a_service
from msgspec.structs import replace

from pyswarm.manager.api.explain.events import UserEvent, user_events
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event


def test_a_change_that_no_attribute_describes_is_reported_but_bookkeeping_is_not() -> None:
    old, labelled = a_service("web"), a_service("web", labels={"a": "b"})
    events = [Event("update", "service", new, old) for new in (labelled, replace(old, version=2))]
    assert user_events(events, Snapshot.of()) == [UserEvent("service", "update", "web", {"name": "web"})]


def test_each_identical_update_through_dockers_api_is_reported_but_later_bookkeeping_is_not() -> None:
    old = a_service("web")
    first, second = (replace(old, version=version, is_update_repeated=True) for version in (2, 3))
    steps = ((first, old), (second, first), (replace(second, version=4, pulled_images=("web:1",)), second))
    assert [len(user_events([Event("update", "service", *step)], Snapshot.of())) for step in steps] == [1, 1, 0]
