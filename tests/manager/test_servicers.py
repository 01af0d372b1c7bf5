"""A manager creates its servicers at their first call, so starting one does not show that they can be created."""

from dataclasses import fields
from types import ModuleType
from typing import Any
from unittest.mock import MagicMock

import pytest

from pyswarm.manager import servicers
from pyswarm.manager.servicers import Servicers


async def test_each_factory_creates_a_servicer_with_all_methods_of_its_service(monkeypatch: pytest.MonkeyPatch):
    missing_methods: dict[str, list[str]] = {}

    def check_service(pb2_module: ModuleType, name: str, create_servicer: Any) -> None:
        servicer = create_servicer()
        methods = pb2_module.DESCRIPTOR.services_by_name[name].methods_by_name
        # A generated base class has every method, and answers UNIMPLEMENTED.
        missing_methods[name] = [method for method in methods if getattr(servicer, method).__module__.endswith("_grpc")]

    monkeypatch.setattr(servicers, "lazy_service", check_service)
    Servicers(**{field.name: MagicMock() for field in fields(Servicers)}).by_listener()

    assert {"Control", "Users", "Routes"} <= missing_methods.keys()
    assert {name: methods for name, methods in missing_methods.items() if methods} == {}
