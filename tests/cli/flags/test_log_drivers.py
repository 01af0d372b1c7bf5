"""Setting, changing and showing a service's log driver on the command line."""

import json
from typing import Any

import pytest

from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.spec import LogDriver, ServiceSpec
from pyswarm.proto.v1 import control_pb2 as pb

CREATE = ("service", "create", "-d", "--name", "web")


def wanted(control: Any, request: Any) -> LogDriver:
    return from_message(control.last_request(request).spec, ServiceSpec).task_template.log_driver


@pytest.mark.long
def test_a_driver_is_set_updated_and_shown(pyswarm: Any, control: Any):
    pyswarm.ok(*CREATE, "--log-driver", "local", "--log-opt", "max-size=1m", "--log-opt", "max-file=2", "web:1")
    assert wanted(control, pb.CreateServiceRequest) == LogDriver("local", {"max-size": "1m", "max-file": "2"})
    shown = json.loads(pyswarm.ok("service", "inspect", "web"))[0]["Spec"]["TaskTemplate"]["LogDriver"]
    assert shown == {"Name": "local", "Options": {"max-size": "1m", "max-file": "2"}}
    assert "max-file=2 max-size=1m" in pyswarm.ok("service", "inspect", "--pretty", "web")
    pyswarm.ok("service", "update", "-d", "--log-opt", "max-size=2m", "web")
    assert wanted(control, pb.UpdateServiceRequest) == LogDriver("local", {"max-size": "2m"})
    pyswarm.ok("service", "update", "-d", "--log-driver", "none", "web")
    assert wanted(control, pb.UpdateServiceRequest) == LogDriver("none", {})
    pyswarm.ok("service", "update", "-d", "--replicas", "2", "web")
    assert wanted(control, pb.UpdateServiceRequest) == LogDriver("none", {})


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (("--log-driver", "awslogs"), "no log driver named 'awslogs' is registered"),
        (("--log-opt", "max-sise=1m"), "unknown log opt 'max-sise' for json-file log driver"),
    ],
)
def test_unsupported_drivers_and_options_are_rejected_by_name(
    pyswarm: Any, control: Any, flags: tuple[str, ...], message: str
):
    assert message in pyswarm.fails(*CREATE, *flags, "web:1")


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (("--log-driver", "gelf"), "log opt gelf-address is missing. Write gelf-address=udp://HOST:12201."),
        (("--log-opt", "syslog-address=udp://10.0.0.9:514"), "unknown log opt 'syslog-address' for json-file"),
        (("--log-opt", "max-buffer-size=2m"), "log opt max-buffer-size requires mode=non-blocking"),
    ],
)
def test_log_options_that_depend_on_the_nodes_defaults_cause_a_warning(
    pyswarm: Any, control: Any, flags: tuple[str, ...], reason: str
) -> None:
    result = pyswarm.run(*CREATE, *flags, "web:1")
    assert result.status == 0
    assert "will fail to start, except on nodes whose log-driver and log-opts" in result.err
    assert reason in result.err
