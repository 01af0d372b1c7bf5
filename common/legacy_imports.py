"""Keep the import paths of earlier releases working, with a DeprecationWarning.

Client programs import these modules, and a running pyswarmd of an earlier release starts some with `python -m`. Every
daemon loads this module, so it imports next to nothing.
"""

import sys
import warnings
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

MOVED_MODULES = {
    "pyswarm.cli.client.abroad": "pyswarm.cli.client.admin_certificate",
    "pyswarm.cli.client.draining": "pyswarm.cli.client.drain",
    "pyswarm.cli.client.here": "pyswarm.cli.client.local_only",
    "pyswarm.cli.client.joining": "pyswarm.cli.client.join",
    "pyswarm.cli.client.needs": "pyswarm.cli.client.requirements",
    "pyswarm.cli.client.own": "pyswarm.cli.client.standalone",
    "pyswarm.proto.codec.stack_file": "pyswarm.common.compose",
    "pyswarm.worker.names": "pyswarm.worker.dns",
    # Started by name.
    "pyswarm.worker.names.listen": "pyswarm.worker.dns.listen",
    "pyswarm.worker.names.main": "pyswarm.worker.dns.main",
}


def install() -> None:
    """Register the importer. It comes first, because an upgrade in place can leave the old, empty folders behind."""
    if _IMPORTER not in sys.meta_path:
        sys.meta_path.insert(0, _IMPORTER)


class _MovedModuleImporter:
    """A finder and loader that makes the old name refer to the very module that has the new one."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in MOVED_MODULES else None  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        old, new = module.__name__, MOVED_MODULES[module.__name__]
        warnings.warn(f"{old} has moved to {new}", DeprecationWarning, stacklevel=2)
        sys.modules[old] = import_module(new)

    def get_code(self, name: str) -> CodeType:
        """Return what `python -m` runs for an old name."""
        source = f"import runpy; runpy.run_module({MOVED_MODULES[name]!r}, run_name='__main__', alter_sys=True)"
        return compile(source, name, "exec")


_IMPORTER = _MovedModuleImporter()
