"""Copy a container's settings between its spec and the runtime's `ContainerConfig` (pure).

A field is copied if both have it under the same name, so a new setting needs no code here.
"""

from collections.abc import Mapping
from typing import Any, Final

from google.protobuf.message import Message
from msgspec.structs import replace

from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.v1.runtime_pb2 import ContainerConfig

_CONFIG_NAMES: Final = {
    **{name: name for name in ContainerSpec.__struct_fields__ if name in ContainerConfig.DESCRIPTOR.fields_by_name},
    "command": "entrypoint",
}
_SPEC_NAMES: Final = {config_name: spec_name for spec_name, config_name in _CONFIG_NAMES.items()}


def config_from_spec(spec: ContainerSpec, *, id_range: str, **config_only: Any) -> ContainerConfig:
    """`config_only` are the fields of `ContainerConfig` that a spec lacks, such as `limits`.

    `id_range` names the range of the node's IDs that the container gets if it asks for a user namespace.
    """
    if spec.user_namespace:
        spec = replace(spec, user_namespace=id_range if spec.user_namespace == AUTO else "")
    return ContainerConfig(**_set_fields(to_message(spec, types_pb2.ContainerSpec), _CONFIG_NAMES), **config_only)


def spec_from_config(config: ContainerConfig) -> ContainerSpec:
    """Return the spec without what the runtime is not told, such as health checks and secrets."""
    spec = from_message(types_pb2.ContainerSpec(**_set_fields(config, _SPEC_NAMES)), ContainerSpec)
    return replace(spec, user_namespace=AUTO) if spec.user_namespace else spec


def _set_fields(message: Message, names: Mapping[str, str]) -> dict[str, Any]:
    return {names[field.name]: value for field, value in message.ListFields() if field.name in names}
