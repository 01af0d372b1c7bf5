"""Generate the files that are not committed: Python from `proto/v1/*.proto`, and `proto/_version.py`.

Run as a script (`python proto/generate.py`) or from the package build. protoc writes imports relative to its own root;
they are rewritten to `pyswarm.proto.v1`. The generated code needs grpcio and protobuf at least as new as the tools that
generated it, so `pyproject.toml` builds wheels with the oldest tools.
"""

import compileall
import os
import re
import shutil
import sys
from importlib.resources import files
from pathlib import Path
from runpy import run_path

HERE = Path(__file__).resolve().parent
_PLAIN_IMPORT = re.compile(r"^import (\w+_pb2)( as \w+)?$", re.MULTILINE)
_PUBLIC_IMPORT = re.compile(r"^from (?=\w+_pb2 import )", re.MULTILINE)


def version() -> str:
    return str(run_path(str(HERE.parent / "deploy/package/build_version.py"))["version_of_tree"](HERE.parent))


def generate(package: Path = HERE) -> None:
    """Write into `package`, this directory or its copy in a build. Raises RuntimeError when protoc reports an error."""
    _write_version(package / "_version.py")
    sources = sorted((HERE / "v1").glob("*.proto"))
    plugins = _plugins_for_types()
    suffixes = ("_pb2.py", "_pb2.pyi") if plugins else ("_pb2.py",)
    outputs = [package / "v1" / (source.stem + ending) for source in sources for ending in suffixes]
    newest_source = max(source.stat().st_mtime for source in [*sources, Path(__file__)])
    # Always regenerate in a build: its files may come from other versions of the tools, whatever their timestamps.
    if package != HERE or not all(file.exists() and file.stat().st_mtime >= newest_source for file in outputs):
        _run_protoc(sources, plugins, package / "v1")
    if package == HERE:
        # With PYTHONDONTWRITEBYTECODE, or for a user who cannot write here, each command would compile these again.
        compileall.compile_dir(package, quiet=1)


def _write_version(file: Path) -> None:
    text = f'"""Written by proto/generate.py."""\n\nBUILT = "{version()}"\n'
    if not file.exists() or file.read_text() != text:
        file.write_text(text)
        # Python validates cached bytecode by the source's size and mtime in seconds, which two versions may share.
        for compiled in file.parent.glob(f"__pycache__/{file.stem}.*"):
            compiled.unlink()


def _plugins_for_types() -> dict[str, str]:
    """Return mypy-protobuf's programs by protoc plugin name. They are not installed on nodes."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ.get("PATH", "")])
    return {
        name: program for name in ("mypy", "mypy_grpc") if (program := shutil.which(f"protoc-gen-{name}", path=path))
    }


def _run_protoc(sources: list[Path], plugins: dict[str, str], out: Path) -> None:
    from grpc_tools import protoc

    status = protoc.main(
        [
            "protoc",
            f"-I{HERE / 'v1'}",
            f"-I{files('grpc_tools') / '_proto'}",
            *(f"--plugin=protoc-gen-{name}={program}" for name, program in plugins.items()),
            *(f"--{name}_out={out}" for name in ("python", "grpc_python")),
            *(f"--{name}_out=quiet:{out}" for name in plugins),
            *map(str, sources),
        ]
    )
    if status != 0:
        raise RuntimeError(f"protoc exited with {status}; see its message above")
    for generated in [*out.glob("*_pb2*.py"), *out.glob("*_pb2*.pyi")]:
        text = generated.read_text()
        text = _PLAIN_IMPORT.sub(lambda m: f"from pyswarm.proto.v1 import {m[1]}{m[2] or ''}", text)
        text = _PUBLIC_IMPORT.sub("from pyswarm.proto.v1.", text)
        generated.write_text(text)


if __name__ == "__main__":
    generate()
