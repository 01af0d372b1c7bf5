"""Build hooks: map folders to `pyswarm.*` packages and generate the protocol's code.

`pyproject.toml` holds everything declarative. These need code: the version, the package list (every folder with an
`__init__.py`), protobuf generation, and the parts written in C.
"""

import compileall
import os
import platform
import shutil
from pathlib import Path
from runpy import run_path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.errors import CompileError, LinkError

ROOT = Path(__file__).resolve().parent
TOP_LEVEL_PACKAGES = run_path(str(ROOT / "proto" / "packages.py"))["PACKAGES"]
INPUTS = run_path(str(ROOT / "deploy" / "package" / "build_inputs.py"))
GENERATOR = run_path(str(ROOT / "proto" / "generate.py"))
# Only the daemons use the parts in C, and they run only on Linux.
IS_PURE = platform.system() != "Linux"


def data_files(top: str) -> list[str]:
    """Return every file below a top-level package that is not Python."""
    return [
        file.relative_to(ROOT / top).as_posix()
        for file in sorted((ROOT / top).rglob("*"))
        if file.is_file() and file.suffix not in (".py", ".pyc") and "node_modules" not in file.relative_to(ROOT).parts
    ]


def packages() -> dict[str, str]:
    """Return {import path: folder} for every package."""
    # The top-level ones come first: an editable build searches this list for a parent of each package.
    found = {"pyswarm": "toplevel"} | {f"pyswarm.{top}": top for top in TOP_LEVEL_PACKAGES}
    for top in TOP_LEVEL_PACKAGES:
        for init in sorted((ROOT / top).rglob("__init__.py")):
            folder = init.parent.relative_to(ROOT).as_posix()
            found["pyswarm." + folder.replace("/", ".")] = folder
    return found


PACKAGES = packages()


class BuildWithProtocol(build_py):
    """Generate code beside the sources where those are what runs, else in the build: there by the build's own tools."""

    def run(self) -> None:
        super().run()
        GENERATOR["generate"](ROOT / "proto" if self.editable_mode else Path(self.build_lib, "pyswarm", "proto"))
        if self.editable_mode:  # pip compiles only the files that it copies
            for top in ("toplevel", *TOP_LEVEL_PACKAGES):
                compileall.compile_dir(ROOT / top, quiet=1)
        else:
            self._copy_root_files()

    def _copy_root_files(self) -> None:
        """With these, an installed client can build the nodes' package: deploy/package/installed_sources.py."""
        folder = Path(self.build_lib, "pyswarm", INPUTS["ROOT_FILES_FOLDER"])
        folder.mkdir(exist_ok=True)
        for name in INPUTS["ROOT_FILES"]:
            shutil.copyfile(ROOT / name, folder / name)


def optional_extension(source: str) -> Extension:
    """Return a module in C, for which slower Python code stands in if it cannot be compiled.

    Never add -Werror: a new compiler's warning would select the fallback unnoticed. A test keeps out warnings instead.
    """
    name = "pyswarm." + source.removesuffix(".c").replace("/", ".")
    return Extension(name, sources=[source], extra_compile_args=["-O2", "-Wall", "-Wextra"], optional=True)


# Without it, as on an architecture that it has no stubs for, containers are started by Python alone.
EXECUTOR = optional_extension("agent_runtime/kernel/_executor.c")
# Without it, the runtime's threads take turns at each system call.
UNLOCKED = optional_extension("agent_runtime/kernel/_unlocked.c")
# Without it, the garbage collector walks through the managers' store.
UNTRACK = optional_extension("manager/store/_untrack.c")


class BuildWithInit(build_ext):
    """Compile the init of containers beside the executor. Without a compiler there is none, as with the executor."""

    def run(self) -> None:
        super().run()
        flags = INPUTS["INIT_COMPILE_FLAGS"]
        for target in self._inits():
            target.parent.mkdir(parents=True, exist_ok=True)
            try:
                objects = self.compiler.compile(
                    [INPUTS["INIT_SOURCE"]], output_dir=self.build_temp, extra_postargs=[*flags, "-Wall", "-Wextra"]
                )
                # As nothing else is linked: setuptools' own linker flags are for libraries.
                self.spawn([*self.compiler.compiler, *flags, *INPUTS["INIT_LINK_FLAGS"], *objects, "-o", str(target)])
            except (CompileError, LinkError, OSError) as error:
                self.warn(f"containers cannot be given an init: {error}")

    def _inits(self) -> list[Path]:
        """Return where it goes: beside the modules, and beside the sources where those are what runs."""
        module = EXECUTOR.name.rpartition(".")[0]
        built = Path(self.build_lib, *module.split("."), "pyswarm-init")
        return [ROOT / PACKAGES[module] / "pyswarm-init"] if self.editable_mode or self.inplace else [built]

    def get_outputs(self) -> list[str]:
        return [*super().get_outputs(), *(str(path) for path in self._inits() if path.exists())]


setup(
    version=GENERATOR["version"](),
    ext_modules=[] if IS_PURE else [EXECUTOR, UNLOCKED, UNTRACK],
    packages=list(PACKAGES),
    package_dir=PACKAGES,
    include_package_data=False,
    package_data={
        "": ["*.pyi", "py.typed", "*.json", "*.proto", "*.c"],
        "pyswarm.cli": data_files("cli"),  # the dashboard's static files, alert rules
        "pyswarm.deploy": data_files("deploy"),  # examples, units, templates, scripts
    },
    options={"build_ext": {"parallel": os.cpu_count()}},
    cmdclass={"build_py": BuildWithProtocol, "build_ext": build_ext if IS_PURE else BuildWithInit},
)
