"""The wire protocol, version 1: `*.proto` and the code generated from them (`make build`)."""

import sys
from importlib.util import LazyLoader, find_spec, module_from_spec

from pyswarm import proto


def _import_lazily(name: str) -> None:
    """Register a module that is executed only when one of its attributes is first read."""
    spec = None if name in sys.modules else find_spec(name)
    if spec is not None and spec.loader is not None:
        spec.loader = LazyLoader(spec.loader)
        module = sys.modules[name] = module_from_spec(spec)
        spec.loader.exec_module(module)
        package, _, attribute = name.rpartition(".")
        setattr(sys.modules[package], attribute, module)


# protobuf always imports its pure-Python implementation, but never uses it when it has its C extension. The import
# takes a tenth of a read-only command's time.
if proto.defers_python_protobuf:
    _import_lazily("google.protobuf.internal.python_message")
