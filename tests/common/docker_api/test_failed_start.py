"""The exit status of `docker run` for a container that did not start."""

import pytest

from pyswarm.common.docker_api.failed_start import failed_start_status
from pyswarm.proto.errors import FailedPrecondition, NotFound, Reason


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (FailedPrecondition("any wording", reason=Reason.COMMAND_NOT_FOUND), 127),
        (FailedPrecondition('cannot execute "/etc": Permission denied'), 126),
        (FailedPrecondition("cannot mount /x: No such file or directory"), 127),
        (FailedPrecondition("the port is in use"), 125),
        (NotFound("pull: permission denied"), 125),
    ],
)
def test_the_status_follows_the_reason_and_then_the_system_error(error: Exception, status: int) -> None:
    assert failed_start_status(error) == status
