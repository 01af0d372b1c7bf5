"""Load one entry of a table of modules: the command's subcommands, and the routes of the Docker API."""

from importlib import import_module
from typing import Any


def load_entry(entry: str, package: str) -> Any:
    """Return the object that `module:attribute` names. A module that starts with a dot is relative to `package`."""
    module, _, attribute = entry.partition(":")
    return getattr(import_module(module, package), attribute)
