"""Service flags for privileges, devices and cgroup tuning."""

from pathlib import Path
from typing import Any

from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.confinement import Confinement, Device, DeviceLimits, DeviceRequest, Tuning
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec
from pyswarm.proto.v1 import control_pb2 as pb


def task(control: Any, request: Any) -> TaskSpec:
    return from_message(control.last_request(request).spec, ServiceSpec).task_template


def test_privileges_are_granted_shown_and_revoked(pyswarm: Any, control: Any, tmp_path: Path):
    (tmp_path / "profile").write_text("{}\n")
    pyswarm.ok(
        *("service", "create", "-d", "--name", "web", "--privileged", "--device", "/dev/a:/dev/b", "--gpus", "2"),
        *("--device", "a.com/b=0", "--pid", "host", "--security-opt", f"seccomp={tmp_path}/profile"),
        *("--cpu-shares", "9", "--device-read-bps", "/dev/d:1k", "web:1"),
    )
    made = task(control, pb.CreateServiceRequest)
    requests = (DeviceRequest("cdi", ids=("a.com/b=0",)), DeviceRequest(count=2, capabilities=("gpu",)))
    assert made.container_spec.confinement == Confinement(
        True, (Device("/dev/a", "/dev/b"),), (), requests, pid_namespace="host", seccomp="{}"
    )
    assert made.container_spec.tuning == Tuning(9, device_limits=(DeviceLimits("/dev/d", read_bytes=1024),))
    assert made.resources.reservations.generic == (GenericResource("gpu", 2),)
    shown = " ".join(pyswarm.run("service", "inspect", "--pretty", "web").out.split())
    assert "Privileged: true Devices: /dev/a:/dev/b a.com/b=0 GPUs: 2 Namespaces: pid=host" in shown
    pyswarm.ok(
        *("service", "update", "-d", "--no-privileged", "--device-rm", "/dev/b", "--device-rm", "a.com/b=0"),
        *("--gpus", "0", "--pid", "private", "--security-opt", "seccomp=builtin", "--cpu-shares", "0"),
        *("--device-read-bps", "/dev/d:0", "web"),
    )
    changed = task(control, pb.UpdateServiceRequest)
    assert (changed.container_spec.confinement, changed.container_spec.tuning) == (None, None)
    assert changed.resources.reservations.generic == ()


def test_a_user_namespace_and_a_layer_limit_are_set_shown_and_removed(pyswarm: Any, control: Any):
    pyswarm.ok("service", "create", "-d", "--name", "web", "--userns", "auto", "--storage-opt", "size=1.5G", "web:1")
    created = task(control, pb.CreateServiceRequest).container_spec
    assert (created.user_namespace, created.layer_limit_bytes) == ("auto", 3 << 29)
    shown = " ".join(pyswarm.ok("service", "inspect", "--pretty", "web").split())
    assert "User Namespace: auto Layer Limit: 1.5GiB" in shown
    pyswarm.ok("service", "update", "-d", "--userns", "default", "--storage-opt", "size=0", "web")
    updated = task(control, pb.UpdateServiceRequest).container_spec
    assert (updated.user_namespace, updated.layer_limit_bytes) == ("", 0)
    assert control.last_request(pb.UpdateServiceRequest).removes_newer_fields
