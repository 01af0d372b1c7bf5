"""Every gRPC service of a manager is registered, and has all its methods."""

from typing import Any
from unittest.mock import MagicMock

from lib.managers.features import FEATURES, PARTS

from pyswarm.manager.api.identity.ca import CAServicer
from pyswarm.manager.servicers import services_by_listener


def test_each_servicer_has_all_methods_of_its_service():
    services = services_by_listener(PARTS, FEATURES, CAServicer(**PARTS.issuer))
    server, handlers = MagicMock(), {}
    server.add_registered_method_handlers = handlers.__setitem__
    for add in (*services.mutual, *services.bootstrap, *services.local):
        add(server)

    def is_inherited(handler: Any) -> bool:
        """A generated base class has every method, and answers UNIMPLEMENTED."""
        method = handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream
        return method.__module__.endswith("_grpc")

    assert {"pyswarm.v1.Control", "pyswarm.v1.Users", "pyswarm.v1.Routes"} <= handlers.keys()
    assert [f"{s}/{name}" for s, methods in handlers.items() for name in methods if is_inherited(methods[name])] == []
