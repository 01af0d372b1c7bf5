"""Compile the shared libraries that every user-mode Linux kernel needs on this machine."""

import shutil
import subprocess
from pathlib import Path

MODULES = Path("/usr/lib/uml/modules")


def library(source: Path, folder: Path, *options: str) -> Path:
    """Compile a C file next to this one to a shared library in `folder`."""
    compiler = shutil.which("cc")
    assert compiler is not None, "a C compiler is needed: apt-get install gcc libc6-dev"
    made = folder / f"{source.stem}.so"
    subprocess.run([compiler, "-O2", "-shared", "-fPIC", *options, "-o", made, source], check=True)
    return made


def registers_library(folder: Path) -> Path:
    """Return the library that has to be preloaded into the kernel (`uml_fpregs.c`)."""
    return library(Path(__file__).with_name("uml_fpregs.c"), folder)
