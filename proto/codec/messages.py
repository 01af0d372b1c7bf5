"""Convert losslessly between frozen model records and protobuf messages (pure).

    to_message(service, types_pb2.Service)        from_message(message, Service)

Fields are matched by name. The converter for a record is built on first use and cached. Decoding fails if the two
classes do not match (`check_match`).

Defaults: a message that is set is taken verbatim, so a 0 in it stays 0 even if the model's default is another number.
A sub-message that is not set means the model's default (None where the record allows it). `to_message` therefore sets
every sub-message, except an empty `Route.options`.

A release cannot decode a message with an enum value that it does not know, so one such value would break all its
listings. New values are therefore never added to a released protobuf enum: see FLAGGED_VALUES.

`PortConfig.host_ip` and `is_private` have no protobuf fields. They are sent in `PortConfig.bound_protocol`.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import cache
from operator import attrgetter
from types import NoneType, UnionType
from typing import Any, Final, NamedTuple, TypeVar, get_args, get_origin

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from msgspec import NODEFAULT, Struct
from msgspec.structs import FieldInfo

from pyswarm.proto.errors import UPGRADE_REMEDY, InvalidArgument, Reason
from pyswarm.proto.model.fields import plain_fields
from pyswarm.proto.model.routes import NO_OPTIONS, RouteOptions
from pyswarm.proto.model.spec import Mount, PortConfig, UpdateConfig, is_private_protocol, split_bound_protocol
from pyswarm.proto.model.states import FailureAction, MountType

R = TypeVar("R", bound=Struct)
M = TypeVar("M", bound=Message)

NOT_SENT: Final[Mapping[str, frozenset[str]]] = {
    "RootCA": frozenset({"key_pem", "ticket_key_pem"}),
    "RootRotation": frozenset({"key_pem"}),
    "ExternalCA": frozenset({"key_pem"}),
    "Cluster": frozenset(
        {
            "blacklist",
            "unlock_key",
            "older_certificates_until",
            "plain_until",
            "key_generation",
            "format",
            "logins",
            "restored_at",
            "is_floating_address_paused",
            "has_data_locations",
            "is_migrating",
            "takes_inventories",
            "lost_logs",
        }
    ),
    "Service": frozenset({"logins", "identities"}),
    "Node": frozenset({"agent_certificate_since", "manager_certificate_since", "inventory", "has_handed_over_logs"}),
    "User": frozenset({"access_since"}),
    "Revision": frozenset({"removal"}),
    "SecretSpec": frozenset({"data"}),
    "TaskSpec": frozenset({"restarts"}),
    "Task": frozenset({"attempt", "booking", "node_failures"}),
    "Invitation": frozenset({"secret_digest"}),
    "BackupTarget": frozenset({"key"}),
}
"""Fields that stay in the store: `to_message` leaves them out, `from_message` gives them their default.

The records are named, not imported, so that a command loads only the part of the model that it uses.
"""


class FlaggedValue(NamedTuple):
    """`value` in a record's `field` is sent as `sent_as`, with the message's boolean field `flag` set."""

    field: str
    value: IntEnum
    sent_as: IntEnum
    flag: str


FLAGGED_VALUES: Final[Mapping[type[Struct], tuple[FlaggedValue, ...]]] = {
    Mount: (
        FlaggedValue("type", MountType.TASK, MountType.TMPFS, "is_task_volume"),
        FlaggedValue("type", MountType.IMAGE, MountType.TMPFS, "is_image"),
    ),
    UpdateConfig: (FlaggedValue("failure_action", FailureAction.RETRY, FailureAction.PAUSE, "retries_failed_tasks"),),
}
"""Values that the model's enums gained after a release. `sent_as` must be harmless to a reader that misses the flag."""


_Encoder = Callable[[Any], Any]
_Decoder = Callable[[Any], Any]


def to_message(record: Struct, message_class: type[M]) -> M:
    """Return `record` as a message. Raises InvalidArgument for a number beyond 64 bits, or invalid Unicode."""
    fields = _encoder(type(record))(record)
    try:
        return message_class(**fields)
    except ValueError as error:
        raise InvalidArgument(
            f"{type(record).__name__} cannot be sent: {error}",
            remedy="Numbers must fit 64 bits and text must be valid Unicode.",
        ) from error


def from_message(message: Message, record_class: type[R]) -> R:
    """Return `message` as a record. Raises InvalidArgument for an enum value that this version does not know."""
    _check_before_decoding(record_class, message.DESCRIPTOR)
    try:
        record = _decoder(record_class)(message)
    except ValueError as error:
        raise InvalidArgument(
            f"{message.DESCRIPTOR.name} cannot be read: {error}",
            remedy="The sender may run a newer version: upgrade this side first.",
        ) from error
    assert isinstance(record, record_class)
    return record


def check_understood(request: Message) -> None:
    """Raise InvalidArgument if a request has unknown fields, because this version would carry out only part of it.

    A field that a later version adds is not sent while unused, because its default is zero, empty or None. Status
    reports may have unknown fields.
    """
    size = request.ByteSize()
    request.DiscardUnknownFields()
    if request.ByteSize() != size:
        raise InvalidArgument(
            f"{request.DESCRIPTOR.name} asks for something that this version does not know",
            remedy=UPGRADE_REMEDY,
            reason=Reason.UNKNOWN_FIELD,
        )


@cache
def check_match(record_class: type[Struct], descriptor: Descriptor) -> None:
    """Raise `TypeError` unless record and message have the same fields of the same types, all the way down."""
    _check_names(record_class, descriptor)
    for info in _sent_fields(record_class):
        _check_type(f"{record_class.__name__}.{info.name}", info.type, descriptor.fields_by_name[info.name])


def sent_values(enum: type[IntEnum]) -> list[IntEnum]:
    """Return the values of a model's enum that the protobuf enum has too."""
    unsent = [flagged.value for flagged_values in FLAGGED_VALUES.values() for flagged in flagged_values]
    return [value for value in enum if all(value is not other for other in unsent)]


@cache
def _sent_fields(record_class: type[Struct]) -> tuple[FieldInfo, ...]:
    hidden = (
        {"host_ip", "is_private"} if record_class is PortConfig else NOT_SENT.get(record_class.__name__, frozenset())
    )
    return tuple(f for f in plain_fields(record_class) if f.name not in hidden)


# --- checking a pair


_WIRE_TYPES: Final[Mapping[type, str]] = {
    str: "TYPE_STRING",
    bytes: "TYPE_BYTES",
    bool: "TYPE_BOOL",
    float: "TYPE_DOUBLE",
    int: "TYPE_INT64",
}


@cache
def _check_before_decoding(record_class: type[Struct], descriptor: Descriptor) -> None:
    """A test matches every message of types.proto with its record. Repeating that would slow down each command."""
    (_check_names if descriptor.file.name == "types.proto" else check_match)(record_class, descriptor)


def _check_names(record_class: type[Struct], descriptor: Descriptor) -> None:
    names = {info.name for info in _sent_fields(record_class)}
    names |= {flagged.flag for flagged in FLAGGED_VALUES.get(record_class, ())}
    if differing := sorted(names ^ set(descriptor.fields_by_name)):
        raise TypeError(f"{record_class.__name__} and message {descriptor.name} differ in {', '.join(differing)}")


def _check_type(path: str, annotation: Any, field: Any) -> None:
    origin, args = get_origin(annotation), get_args(annotation)
    if origin is Mapping:
        entry = field.message_type
        if entry is None or not entry.GetOptions().map_entry:
            raise TypeError(f"{path}: the protobuf field is not a map")
        for argument, name in zip(args, ("key", "value"), strict=True):
            _check_single(f"{path}[{name}]", argument, entry.fields_by_name[name])
        return
    if (origin is tuple) != field.is_repeated:
        raise TypeError(f"{path}: only one of the two is repeated")
    optional = origin is UnionType
    if optional and not field.has_presence:
        raise TypeError(f"{path}: None cannot be distinguished from a default in the message")
    _check_single(path, args[0] if origin is tuple else _without_none(annotation) if optional else annotation, field)


def _check_single(path: str, annotation: Any, field: Any) -> None:
    if issubclass(annotation, Struct):
        if field.message_type is None:
            raise TypeError(f"{path}: the protobuf field is not a message")
        check_match(annotation, field.message_type)
    elif issubclass(annotation, IntEnum):
        if field.enum_type is None:
            raise TypeError(f"{path}: the protobuf field is not an enum")
        model_numbers, wire_numbers = set(map(int, sent_values(annotation))), {v.number for v in field.enum_type.values}
        if model_numbers != wire_numbers:
            raise TypeError(f"{path}: the numbers {sorted(model_numbers ^ wire_numbers)} are in one enumeration only")
    elif field.type != getattr(field, _WIRE_TYPES[annotation]):
        raise TypeError(f"{path}: {annotation.__name__} does not match the protobuf field's type")


def _without_none(annotation: Any) -> Any:
    (only,) = (a for a in get_args(annotation) if a is not NoneType)
    return only


# --- record -> message


@cache
def _encoder(record_class: type[Struct]) -> Callable[[Struct], dict[str, Any]]:
    """Return a function from a record to the keyword arguments of its message."""
    fields = _sent_fields(record_class)
    names = tuple(f.name for f in fields)
    read = _reader(tuple("bound_protocol" if (record_class, n) == (PortConfig, "protocol") else n for n in names))
    converters = tuple((f.name, e) for f in fields if (e := _field_encoder(f.type)) is not None)

    def encode(record: Struct) -> dict[str, Any]:
        values = dict(zip(names, read(record), strict=True))
        for name, convert in converters:
            value = values[name]
            if value is not None:
                values[name] = convert(value)
        return values

    flagged_values = FLAGGED_VALUES.get(record_class)
    if flagged_values is None:
        return encode

    def encode_with_flag(record: Struct) -> dict[str, Any]:
        values = encode(record)
        for flagged in flagged_values:
            if values[flagged.field] is flagged.value:
                values |= {flagged.field: flagged.sent_as, flagged.flag: True}
        return values

    return encode_with_flag


def _field_encoder(annotation: Any) -> _Encoder | None:
    """Return the converter from a value to the message constructor's argument; None if none is needed."""
    origin = get_origin(annotation)
    if origin is UnionType:
        return _field_encoder(_without_none(annotation))
    if origin is Mapping:
        return lambda values: values or None  # protobuf fills a map, even an empty one, through slow Python code
    if origin is tuple:
        encode_item = _field_encoder(get_args(annotation)[0])
        return None if encode_item is None else lambda values: [encode_item(v) for v in values]
    if annotation is RouteOptions:
        return lambda options: None if options == NO_OPTIONS else _encoder(RouteOptions)(options)
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        return _encoder(annotation)
    return None


def _reader(names: tuple[str, ...]) -> Callable[[Any], tuple[Any, ...]]:
    """Return a function that reads all `names` from an object at once."""
    if len(names) > 1:
        return attrgetter(*names)
    return lambda object: tuple(getattr(object, name) for name in names)


# --- message -> record


@cache
def _decoder(record_class: type[Struct]) -> _Decoder:
    """Return a function from a message to its record. It reads only the fields that are set: most are not."""
    fields = _sent_fields(record_class)
    converters = {f.name: _field_decoder(f.type) for f in fields}
    unset_values = {f.name: value for f in fields if not _is_default(f, value := _value_if_unset(f))}
    flagged_values = FLAGGED_VALUES.get(record_class, ())

    def decode(message: Message) -> Struct:
        values = unset_values.copy()
        for field, value in message.ListFields():
            name = field.name
            convert = converters.get(name)
            values[name] = value if convert is None else convert(value)
        for flagged in flagged_values:
            if values.pop(flagged.flag, False):
                values[flagged.field] = flagged.value
        if record_class is PortConfig:
            values["is_private"] = is_private_protocol(values["protocol"])
            values["protocol"], values["host_ip"] = split_bound_protocol(values["protocol"])
        return record_class(**values)

    return decode


def _field_decoder(annotation: Any) -> _Decoder | None:
    """Return the converter from a message's field to the record's value; None if none is needed."""
    origin = get_origin(annotation)
    if origin is UnionType:
        return _field_decoder(_without_none(annotation))
    if origin is Mapping:
        return dict
    if origin is tuple:
        decode_item = _field_decoder(get_args(annotation)[0])
        return tuple if decode_item is None else lambda values: tuple([decode_item(v) for v in values])
    if issubclass(annotation, Struct):
        # A nested record's decoder is built only when a message has one.
        return lambda message: _decoder(annotation)(message)
    return annotation if issubclass(annotation, IntEnum) else None


def _value_if_unset(info: FieldInfo) -> Any:
    """Return the record's value for a field that a message leaves out. Records are immutable, and can share it."""
    origin = get_origin(info.type)
    if origin is Mapping:
        return {}
    if origin is tuple:
        return ()
    value_class = _without_none(info.type) if origin is UnionType else info.type
    if issubclass(value_class, Struct):
        return None if info.default is NODEFAULT else info.default
    if origin is UnionType:
        return None
    return value_class(0) if issubclass(value_class, IntEnum) else value_class()


def _is_default(info: FieldInfo, value: Any) -> bool:
    default = info.default if info.default_factory is NODEFAULT else info.default_factory()
    return type(default) is type(value) and bool(default == value)
