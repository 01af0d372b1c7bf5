"""Update and restart flags beyond Docker's, and pausing and resuming an update."""

from typing import Any

import pytest
from lib.specs.builders import a_service
from msgspec.structs import replace

from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.objects import UpdateStatus
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import UpdateState
from pyswarm.proto.v1 import control_pb2 as pb


def test_canary_deadline_and_backoff_flags_are_applied(pyswarm: Any, control: Any):
    pyswarm.ok(
        *("service", "create", "-d", "--name", "web", "--update-canary", "1,25%", "--update-progress-deadline", "2m"),
        *("--rollback-progress-deadline", "0", "--restart-max-delay", "5m", "web:1"),
    )
    spec = from_message(control.last_request(pb.CreateServiceRequest).spec, ServiceSpec)
    assert (spec.update_config.canary, spec.update_config.progress_deadline_seconds) == (("1", "25%"), 120.0)
    assert spec.rollback_config.progress_deadline_seconds == 0.0
    assert spec.task_template.restart_policy.max_delay_seconds == 300.0
    pyswarm.ok("service", "update", "-d", "--update-canary", "", "web")
    assert from_message(control.last_request(pb.UpdateServiceRequest).spec, ServiceSpec).update_config.canary == ()


@pytest.mark.parametrize(
    ("steps", "message"),
    [
        ("0,5", "invalid update canary step '0'"),
        ("1,101%", "invalid update canary step '101%'"),
        ("5,1", "do not increase"),
        ("a", "invalid update canary step 'a'"),
    ],
)
def test_invalid_canary_steps_are_rejected(pyswarm: Any, control: Any, steps: str, message: str):
    assert message in pyswarm.fails("service", "create", "-d", "--name", "web", "--update-canary", steps, "web:1")


@pytest.mark.parametrize(("flag", "hold"), [("--pause", pb.UPDATE_PAUSE), ("--resume", pb.UPDATE_RESUME)])
def test_an_update_is_paused_and_resumed_by_request(pyswarm: Any, control: Any, flag: str, hold: Any):
    control.add(replace(a_service("web"), update_status=UpdateStatus(UpdateState.UPDATING, 1.0)))
    assert pyswarm.ok("service", "update", "-d", flag, "web").strip() == "web"
    asked = control.last_request(pb.UpdateServiceRequest)
    assert (asked.hold, asked.version) == (hold, 1)


def test_pausing_an_update_cannot_be_combined_with_other_flags(pyswarm: Any, control: Any):
    control.add(a_service("web"))
    error = pyswarm.fails("service", "update", "-d", "--pause", "--image", "web:2", "web")
    assert "--pause cannot be combined with --image" in error
