"""Build pyswarm's Debian package for arm64 on an amd64 host, without emulation.

The steps are those of `make package`. The host's Python runs them: bytecode does not depend on the architecture, pip
takes the arm64 wheels of the locked libraries, and a cross compiler gets the flags of Debian's arm64 Python.
"""

import os
import platform
import shutil
from pathlib import Path
from runpy import run_path
from unittest.mock import patch

from lib.vm import vm_image

from pyswarm.deploy.package import __main__ as make_package
from pyswarm.deploy.package.programs import Interpreter

_TRIPLET = "aarch64-linux-gnu"
_OLDEST_MANYLINUX = 17


def host_suite() -> str:
    """Return the host's Debian release. The package fits that one, because it has the same Python and C library."""
    return platform.freedesktop_os_release()["VERSION_CODENAME"]


def arm64_deb(out: Path) -> Path:
    """Build the package in `out`, and return it."""
    tools = out / "tools"
    _write_cross_tools(tools)
    with (
        patch.object(make_package, "Interpreter", _Arm64Interpreter),
        patch.dict(os.environ, PATH=f"{tools}:{os.environ['PATH']}"),
    ):
        files = make_package.build(["/usr/bin/python3"], out)
    (deb,) = (file for file in files if file.suffix == ".deb")
    return deb


def _write_cross_tools(folder: Path) -> None:
    folder.mkdir()
    scripts = {
        "strip": f'exec {_TRIPLET}-strip "$@"',
        "dpkg": f'[ "$1" = --print-architecture ] && echo arm64 || exec {shutil.which("dpkg")} "$@"',
    }
    for name, script in scripts.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)


class _Arm64Interpreter(Interpreter):
    def pip(self, *words: str | Path) -> None:
        if words[0] == "wheel":
            with patch.dict(os.environ, self._compiler_environment()):
                super().pip(*words, "--config-settings=--build-option=--plat-name=linux_aarch64")
        else:
            glibc_minor = int(platform.libc_ver()[1].split(".")[1])
            manylinux = (f"manylinux_2_{minor}" for minor in range(glibc_minor, _OLDEST_MANYLINUX - 1, -1))
            super().pip(*words, *(f"--platform={tag}_aarch64" for tag in (*manylinux, "manylinux2014", "linux")))

    def _compiler_environment(self) -> dict[str, str]:
        root = vm_image.unpacked(vm_image.Recipe(host_suite(), "arm64", packages=("libpython3-dev",)))
        sysconfig = root / f"usr/lib/python{self.version}/_sysconfigdata__{_TRIPLET}.py"
        variables = run_path(str(sysconfig))["build_time_vars"]
        return {
            **{name: variables[name] for name in ("CC", "CFLAGS", "LDSHARED")},
            # Debian's pyconfig.h includes the one of the architecture.
            "CPPFLAGS": f"-idirafter {root}/usr/include",
            "SETUPTOOLS_EXT_SUFFIX": variables["EXT_SUFFIX"],
        }
