"""Records and messages hold the same, and nothing is lost or invented between them."""

import inspect
from collections.abc import Iterator, Mapping
from typing import Any, get_args, get_origin

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from lib.specs.builders import a_cluster, a_service, a_service_spec, a_task
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.codec.messages import NOT_SENT, check_match, check_understood, from_message, sent_values, to_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model import attempts, confinement, keeps, networks, objects, resources, spec, states, strict
from pyswarm.proto.model.attempts import Booking, NodeFailure
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.fields import plain_fields
from pyswarm.proto.model.logins import StoredLogin
from pyswarm.proto.model.notifications import Destination, Incident, Silence
from pyswarm.proto.model.objects import (
    Cluster,
    ExternalCA,
    Node,
    Revision,
    RootCA,
    RootRotation,
    Service,
    Task,
)
from pyswarm.proto.model.reboots import Reboots
from pyswarm.proto.model.releases import PointVolume, RestorePoint
from pyswarm.proto.model.routes import HostCertificate, Proxy, ResponseHeader, RouteOptions
from pyswarm.proto.model.spec import (
    ContainerSpec,
    ReplicatedMode,
    RestartPolicy,
    SecretSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.users import Invitation, RemovedUser, User
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume, VolumeOperation, VolumeOwner
from pyswarm.proto.v1 import backup_targets_pb2, dispatcher_pb2, types_pb2, volumes_pb2

IN_OTHER_FILES = {
    networks.FloatingAssignment: dispatcher_pb2.FloatingAssignment,
    BackupTarget: backup_targets_pb2.BackupTarget,
    ManagedVolume: volumes_pb2.ManagedVolume,
    VolumeOperation: volumes_pb2.VolumeOperation,
}
ONLY_STORED = (
    DataLocation,
    Booking,
    Destination,
    HostCertificate,
    Incident,
    NodeFailure,
    Proxy,
    Reboots,
    objects.Removal,
    RemovedUser,
    Silence,
    StoredLogin,
    VolumeOwner,
)
RECORDS: dict[str, type[Struct]] = {
    name: cls
    for module in (resources, confinement, networks, spec, attempts, keeps, objects)
    for name, cls in vars(module).items()
    if inspect.isclass(cls)
    and issubclass(cls, Struct)
    and cls not in (strict.Struct, User, *ONLY_STORED, *IN_OTHER_FILES)
} | {
    "RouteOptions": RouteOptions,
    "ResponseHeader": ResponseHeader,
    "RestorePoint": RestorePoint,
    "PointVolume": PointVolume,
}
"""A record that never leaves the store has no message. A `User`'s is in users.proto."""
ENUMS = {name: cls for name, cls in vars(states).items() if inspect.isclass(cls) and cls.__module__ == states.__name__}


def values_of(annotation: Any) -> st.SearchStrategy[Any]:
    """Return every value a field may hold on the wire."""
    origin, args = get_origin(annotation), get_args(annotation)
    if origin is tuple:
        return st.lists(values_of(args[0]), max_size=2).map(tuple)
    if origin is Mapping:
        return st.dictionaries(st.text(max_size=3), values_of(args[1]), max_size=2)
    if args:  # X | None
        return st.none() | values_of(next(a for a in args if a is not type(None)))
    if issubclass(annotation, Struct):
        return records_of(annotation)
    if annotation.__name__ in ENUMS:
        return st.sampled_from(list(annotation))
    return {
        bytes: st.binary(max_size=8),
        str: st.text(max_size=4),
        bool: st.booleans(),
        int: st.integers(-(2**63), 2**63 - 1),
        float: st.floats(allow_nan=False),
    }[annotation]


def records_of(cls: type[Struct]) -> st.SearchStrategy[Any]:
    hidden = NOT_SENT.get(cls.__name__, frozenset())
    fields = {f.name: values_of(f.type) for f in plain_fields(cls) if f.name not in hidden}
    if cls is spec.PortConfig:  # on the wire, an @ separates the two
        fields["protocol"] = st.text(st.characters(codec="utf-8", exclude_characters="@"), max_size=4)
        # A port has at most one restriction.
        return st.builds(cls, **fields).map(lambda port: replace(port, host_ip="") if port.is_private else port)
    return st.builds(cls, **fields)


@pytest.mark.parametrize("name", sorted(RECORDS))
def test_record_and_message_have_the_same_fields_and_types(name: str) -> None:
    check_match(RECORDS[name], getattr(types_pb2, name).DESCRIPTOR)


@pytest.mark.parametrize("record", IN_OTHER_FILES)
def test_records_in_other_files_have_the_fields_of_their_messages(record: type[Struct]) -> None:
    check_match(record, IN_OTHER_FILES[record].DESCRIPTOR)


def test_every_message_of_the_model_has_a_record() -> None:
    never_stored = {"LogLines", "LayerUsage"}
    assert set(types_pb2.DESCRIPTOR.message_types_by_name) - never_stored == set(RECORDS)


@pytest.mark.parametrize("name", sorted(ENUMS))
def test_enumerations_mean_the_same_by_every_number(name: str) -> None:
    wire = {v.number: v.name for v in types_pb2.DESCRIPTOR.enum_types_by_name[name].values}
    assert set(wire) == {int(v) for v in sent_values(ENUMS[name])}
    # A protobuf file has one namespace for the values of all its enumerations: some carry a prefix there.
    for value in sent_values(ENUMS[name]):
        assert wire[int(value)].endswith(value.name)


def test_only_what_is_listed_stays_in_the_store() -> None:
    of_cluster = {"blacklist", "unlock_key", "older_certificates_until", "format", "logins", "restored_at"}
    of_cluster |= {"plain_until", "key_generation", "lost_logs"}
    of_cluster |= {"is_floating_address_paused", "has_data_locations", "is_migrating", "takes_inventories"}
    of_node = {"agent_certificate_since", "manager_certificate_since", "inventory", "has_handed_over_logs"}
    of_nodes = {Node: of_node, User: {"access_since"}}
    of_services = {Service: {"logins", "identities"}, Task: {"attempt", "booking", "node_failures"}}
    of_services |= {objects.Revision: {"removal"}, TaskSpec: {"restarts"}}
    of_ca = {RootCA: {"key_pem", "ticket_key_pem"}, RootRotation: {"key_pem"}, ExternalCA: {"key_pem"}}
    of_secrets = {SecretSpec: {"data"}, Invitation: {"secret_digest"}, BackupTarget: {"key"}}
    hidden = {Cluster: of_cluster} | of_secrets | of_ca | of_services | of_nodes
    assert {record.__name__: names for record, names in hidden.items()} == NOT_SENT
    external_cas = (ExternalCA(key_pem="SECRET"),)
    rotation = RootRotation(key_pem="SECRET", external_cas=external_cas)
    sent = to_message(
        replace(
            a_cluster(),
            root_ca=RootCA("C", "SECRET", external_cas=external_cas, ticket_key_pem="SECRET", rotation=rotation),
            blacklist={"n9": 1.0},
            unlock_key=b"SECRET",
        ),
        types_pb2.Cluster,
    )
    assert b"SECRET" not in sent.SerializeToString()
    assert from_message(sent, Cluster).blacklist == {}


@pytest.mark.long
@pytest.mark.hypothesis
@pytest.mark.parametrize("cls", [Service, Task, Node, Revision, Cluster])
def test_a_round_trip_over_the_wire_is_exact(cls: type[Struct]) -> None:
    message_class = getattr(types_pb2, cls.__name__)

    @settings(max_examples=examples(40), deadline=None)
    @given(records_of(cls))
    def check(record: Struct) -> None:
        wire = to_message(record, message_class).SerializeToString()
        assert from_message(message_class.FromString(wire), cls) == record

    check()


@pytest.mark.parametrize("name", sorted(RECORDS))
def test_defaults_survive_a_round_trip(name: str) -> None:
    cls = RECORDS[name]
    required = {f.name: "x" for f in msgspec.structs.fields(cls) if f.required}
    record = cls(**required)
    assert from_message(to_message(record, getattr(types_pb2, name)), cls) == record


def test_an_explicit_zero_stays_zero() -> None:
    sent = a_service_spec(
        container=ContainerSpec("i", stop_grace_period_seconds=0), restart=RestartPolicy(delay_seconds=0)
    )
    arrived = from_message(to_message(sent, types_pb2.ServiceSpec), ServiceSpec)
    assert arrived.task_template.container_spec.stop_grace_period_seconds == 0
    assert arrived.task_template.restart_policy.delay_seconds == 0


def test_a_section_that_is_not_set_has_the_models_defaults() -> None:
    arrived = from_message(types_pb2.ServiceSpec(name="web"), ServiceSpec)
    assert arrived == ServiceSpec(name="web")
    assert arrived.update_config.parallelism == 1


def test_presence_of_an_optional_section_is_kept() -> None:
    empty = ServiceMode(replicated=ReplicatedMode(0))
    assert from_message(to_message(empty, types_pb2.ServiceMode), ServiceMode) == empty
    assert from_message(to_message(ServiceMode(), types_pb2.ServiceMode), ServiceMode) == ServiceMode()


def test_an_unknown_enum_value_is_rejected_with_a_remedy() -> None:
    message = to_message(a_task(), types_pb2.Task)
    message.desired_state = 9999
    with pytest.raises(InvalidArgument, match="9999"):
        from_message(message, Task)


def test_a_request_with_unknown_fields_is_rejected_at_any_depth() -> None:
    request = to_message(a_service_spec(), types_pb2.ServiceSpec)
    check_understood(request)
    request.task_template.container_spec.MergeFromString(b"\xba\x3e\x01x")
    with pytest.raises(InvalidArgument, match="ServiceSpec asks for something that this version does not know"):
        check_understood(request)


@pytest.mark.parametrize("bad", [TaskSpec(force_update=2**63), TaskSpec(ContainerSpec(image="\ud800"))])
def test_a_value_that_does_not_fit_the_wire_is_refused(bad: TaskSpec) -> None:
    with pytest.raises(InvalidArgument, match="cannot be sent"):
        to_message(bad, types_pb2.TaskSpec)


def test_a_record_that_does_not_match_its_message_is_rejected() -> None:
    class Platform(Struct, frozen=True):
        architecture: str = ""

    with pytest.raises(TypeError, match="differ in os"):
        from_message(types_pb2.Platform(), Platform)


def test_a_decoded_record_has_only_plain_immutable_values() -> None:
    def parts(value: Any) -> Iterator[Any]:
        yield value
        if isinstance(value, Struct):
            for name in value.__struct_fields__:
                yield from parts(getattr(value, name))
        elif isinstance(value, tuple):
            for item in value:
                yield from parts(item)

    arrived = from_message(to_message(a_service("web", constraints=("node.role==worker",)), types_pb2.Service), Service)
    allowed = (Struct, tuple, str, int, float, bool, dict, type(None))
    assert all(isinstance(part, allowed) for part in parts(arrived))
    assert type(from_message(to_message(a_task(), types_pb2.Task), Task).desired_state) is TaskState
