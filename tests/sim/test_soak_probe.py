"""The soak's probe keeps caches with a fixed size from looking like leaks."""

from lib.soak.probe import shrink_spec_cache
from lib.specs.builders import a_revision, a_service, a_task

from pyswarm.manager.core.dispatcher.assignments import AssignedTask
from pyswarm.manager.core.dispatcher.serving import messages


def test_the_leaders_spec_cache_is_full_within_the_warm_up(monkeypatch):
    monkeypatch.setattr(messages, "SPEC_CACHE_SIZE", messages.SPEC_CACHE_SIZE)  # restores it afterwards
    shrink_spec_cache()
    web, specs = a_service("web"), messages.EncodedSpecs()
    first, *later = (AssignedTask(a_task("t1", service=web), a_revision(web, spec_version=n)) for n in range(1, 21))
    encoded = specs.of(first)
    assert specs.of(first) is encoded
    for assigned in later:
        specs.of(assigned)
    assert specs.of(first) is not encoded
