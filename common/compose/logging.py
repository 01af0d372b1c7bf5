"""Parse a service's `logging:` section into a LogDriver. Spec validation checks the driver and its options."""

from pyswarm.common.compose.document import failure
from pyswarm.common.compose.known_keys import LOGGING
from pyswarm.common.compose.reader import Section
from pyswarm.proto.model.spec import LogDriver


def log_driver_of(service: Section, warnings: list[str]) -> LogDriver:
    """Return where the service's output goes. Raises InvalidStackFile."""
    section = service.section("logging")
    section.check_keys(LOGGING, warnings)
    options = {}
    for name, value, place in section.pairs("options"):
        if value is None:
            raise failure(place, f"{section.name('options')}.{name} has no value", "Write NAME: VALUE.")
        options[name] = value
    return LogDriver(name=section.text("driver"), options=options)
