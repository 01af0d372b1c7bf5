"""Every RPC declares who may call it: a method without an `access` option rejects all callers."""

import re

import pytest
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.descriptor_pb2 import MethodOptions
from lib.managers.access_table import declared_lines, documented_lines, every_method

from pyswarm.common.rpc.access import rules
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import options_pb2

VERBS_THAT_LOOK = {
    "Get",
    "List",
    "Listen",
    "Watch",
    "Subscribe",
    "Explain",
    "Plan",
    "Backup",
    "Locate",
    "Ping",
    "Read",
    "Report",
    "Who",
    "Check",
    "Inspect",
    "Wait",
    "Diff",
}
WRITE_DESPITE_THEIR_VERB = {"BackupStack", "BackupVolume", "ReportPool", "ReportVolumeJob"}
RULES = rules()


@pytest.mark.long
@pytest.mark.parametrize("method", every_method(), ids=lambda m: m.full_name.removeprefix("pyswarm.v1."))
def test_a_method_declares_who_may_call_it(method: MethodDescriptor) -> None:
    options = method.GetOptions()
    assert options.HasExtension(options_pb2.access)
    access = options.Extensions[options_pb2.access]
    assert access.roles or access.anonymous or access.local
    assert set(access.roles) <= {"manager", "worker"}


@pytest.mark.long
@pytest.mark.parametrize("method", every_method(), ids=lambda m: m.full_name.removeprefix("pyswarm.v1."))
def test_a_read_only_method_is_declared_read_only(method: MethodDescriptor) -> None:
    """A caller that loses its connection during a call must know whether the call may have changed something."""
    verb = re.match("[A-Z][a-z]*", method.name)
    assert verb is not None
    if method.containing_service.name not in (
        "Runtime",
        "Builder",
        "LayerExchange",
        "Local",
        "LocalNetworks",
    ):  # their calls are never forwarded
        only_looks = method.GetOptions().idempotency_level == MethodOptions.NO_SIDE_EFFECTS
        is_verb_that_looks = verb[0] in VERBS_THAT_LOOK and method.name not in WRITE_DESPITE_THEIR_VERB
        assert only_looks == is_verb_that_looks, "`option idempotency_level = NO_SIDE_EFFECTS;` is for these"


@pytest.mark.long
@pytest.mark.parametrize("method", every_method(), ids=lambda m: m.full_name.removeprefix("pyswarm.v1."))
def test_a_method_declares_which_users_may_call_it(method: MethodDescriptor) -> None:
    access = method.GetOptions().Extensions[options_pb2.access]
    if method.containing_service.GetOptions().Extensions[options_pb2.closed_to_users]:
        assert (access.user, access.scoped) == ("", False)
    else:
        assert access.user in ("viewer", "operator", "admin", "nobody"), "add `user:` to its `option (access)`"
        assert not access.scoped or access.user in ("viewer", "operator"), "only these roles can be limited to stacks"
    assert f"/{method.containing_service.full_name}/{method.name}" in RULES, "add its file to common/rpc/access.py"


def test_a_viewer_may_call_only_read_only_methods() -> None:
    others = {name for name, rule in RULES.items() if rule.user is UserRole.VIEWER and not rule.only_looks}
    # The first writes only the audit log. The second reads, but has never been marked so. The third lets a viewer
    # only list processes (manager/api/access/relay.py).
    assert others <= {
        "/pyswarm.v1.Audit/RecordEngineRequest",
        "/pyswarm.v1.Control/Events",
        "/pyswarm.v1.Relay/Authorize",
    }


def test_no_user_may_call_what_root_may_not() -> None:
    assert [name for name, rule in RULES.items() if rule.user is not None and not rule.local] == []


def test_only_the_bootstrap_services_may_be_called_without_a_certificate() -> None:
    anonymous = {
        m.containing_service.name for m in every_method() if m.GetOptions().Extensions[options_pb2.access].anonymous
    }
    assert anonymous == {"Bootstrap", "UserBootstrap"}


def test_workers_may_call_only_methods_for_their_own_node_or_service_discovery() -> None:
    for_workers = {
        m.containing_service.name
        for m in every_method()
        if "worker" in m.GetOptions().Extensions[options_pb2.access].roles
    }
    assert for_workers == {
        "CA",
        "ClusterImages",
        "Discovery",
        "Dispatcher",
        "Layers",
        "LogBroker",
        "Networks",
        "PathChecks",
        "RelayAgent",
        "VolumePeer",
        "VolumeReports",
    }


def test_the_runtime_can_be_reached_on_its_own_socket_only() -> None:
    runtime = [m for m in every_method() if m.containing_service.name == "Runtime"]
    assert runtime
    for method in runtime:
        access = method.GetOptions().Extensions[options_pb2.access]
        assert access.local
        assert not access.roles


def test_the_reference_lists_every_method_with_its_access() -> None:
    assert documented_lines() == declared_lines(), "update the table in docs/contributing/internal-interfaces.md"
