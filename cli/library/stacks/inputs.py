"""Read the inputs of `-c`: Compose files, or Kubernetes manifests in files, directories and standard input."""

import os
import re
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

from msgspec import Struct

from pyswarm.cli import notices
from pyswarm.cli.compose import StackFile, parse_tree
from pyswarm.cli.compose.document import Node, Scalar, Table
from pyswarm.cli.compose.loader import parse_documents
from pyswarm.cli.compose.loader.documents import is_manifest
from pyswarm.cli.compose.loader.limits import CHARACTERS_MAX
from pyswarm.cli.library.stacks.compose_files import environment_with, parse_texts, read_named_texts
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile, Option, Remedy

_SUFFIXES: Final = (".yaml", ".yml", ".json")
_KUSTOMIZATIONS: Final = ("kustomization.yaml", "kustomization.yml", "kustomization")
_MANIFEST_KEY: Final = re.compile(r"""apiVersion["']?\s*:|^kind\s*:""", re.MULTILINE)
"""Text without this cannot be a manifest, so it need not be parsed."""

_SOURCE_KEY: Final = "x-pyswarm-source"
_KUBERNETES: Final = "kubernetes"
TRANSLATED_HEADER: Final = f"{_SOURCE_KEY}: {_KUBERNETES}\n"
"""The first line of a stack file translated from manifests. It makes that file deploy like the manifests."""

FILES_MAX: Final = 20_000
BYTES_MAX: Final = CHARACTERS_MAX
"""The size limit for one file also applies to the total of a directory's files."""


class Inputs(Struct, frozen=True):
    """The options that select a stack's input."""

    files: Sequence[str]
    env_files: Sequence[str] = ()
    recursive: bool = False
    namespace: str = ""
    networks: Sequence[str] = ()
    skips: Sequence[str] = ()


class Sources(Struct, frozen=True):
    """Either Compose files as (name, text), or the documents of manifests."""

    texts: Sequence[tuple[str, str]] = ()
    manifests: Sequence[Node] = ()


def read_sources(inputs: Inputs) -> Sources:
    """Read the files, and warn about them. Raises InvalidStackFile, InvalidArgument, OSError."""
    warnings: list[str] = []
    compose_texts: list[tuple[str, str]] = []
    manifests: list[Node] = []
    for file in inputs.files:
        if file != "-" and Path(file).is_dir():
            manifests += _read_directory(Path(file), inputs, warnings)
            continue
        ((name, text),) = read_named_texts([file])
        if documents := _manifests_in(name, text, warnings):
            manifests += documents
        else:
            compose_texts.append((name, text))
    if not manifests:
        _refuse_manifest_options(inputs)
        return Sources(texts=compose_texts)
    for name, text in compose_texts:
        if parse_documents(text, name, warnings):  # Helm renders a disabled template as comments only
            raise InvalidStackFile(
                f"cannot mix file formats: {name} is not a Kubernetes manifest, but {manifests[0].location.file} is",
                remedy="Deploy Compose files and manifests as separate stacks; `--network` connects them.",
            )
    if inputs.env_files:
        raise InvalidArgument(
            "--env-file does not apply to Kubernetes manifests: variables in them are not interpolated",
            remedy="Fill them in first, for example with envsubst, Helm or Kustomize.",
        )
    notices.warn_each(warnings)
    return Sources(manifests=manifests)


def parse_sources(sources: Sources, inputs: Inputs, stack: str) -> StackFile:
    """Return the stack, and warn about it. Raises InvalidStackFile, InvalidArgument, OSError."""
    if not sources.manifests:
        environment = environment_with(inputs.env_files)
        return parse_texts(sources.texts, inputs.files, stack, environment, has_env_files=bool(inputs.env_files))
    from pyswarm.cli.kubernetes import Options, translate

    options = Options(stack, inputs.namespace, tuple(inputs.networks), tuple(inputs.skips))
    translation = translate(sources.manifests, options)
    parsed = parse_tree(translation.tree, stack=stack)
    notices.warn_each((*translation.warnings, *parsed.warnings))
    return parsed


def is_translated(parsed: StackFile) -> bool:
    source = None if parsed.document is None else parsed.document.entries.get(_SOURCE_KEY)
    return isinstance(source, Scalar) and source.text == _KUBERNETES


def _manifests_in(name: str, text: str, warnings: list[str]) -> list[Node]:
    """Return all documents of a file if one of them is a manifest, else none."""
    if not _MANIFEST_KEY.search(text):
        return []
    file_warnings: list[str] = []
    documents = parse_documents(text, name, file_warnings)
    if not any(is_manifest(doc) or (isinstance(doc, Table) and "kind" in doc.entries) for doc in documents):
        return []
    warnings += file_warnings
    return documents


def _refuse_manifest_options(inputs: Inputs) -> None:
    options = {"--namespace": inputs.namespace, "--network": inputs.networks, "--skip": inputs.skips}
    if flag := next((flag for flag, value in options.items() if value), ""):
        raise InvalidArgument(
            f"{flag} applies only to Kubernetes manifests, and the input has none",
            remedy=f"Remove {flag}, or check that the input is not empty.",
        )


def _read_directory(directory: Path, inputs: Inputs, warnings: list[str]) -> list[Node]:
    manifests: list[Node] = []
    skipped: list[Path] = []
    paths = list(islice(_files_in(directory, inputs, skipped), FILES_MAX + 1))
    _check_limits(directory, paths)
    for path in paths:
        ((name, text),) = read_named_texts([str(path)])
        documents = _manifests_in(name, text, warnings)
        manifests += documents
        if not documents and not _is_blank(text):
            warnings.append(f"{name} is ignored: it is not a Kubernetes manifest")
    if not manifests:
        remedy = "Name a Compose file itself: -c FILE."
        if skipped and all(map(Path.is_symlink, skipped)):
            remedy = f"Links to directories are not followed: name them, as in -c {skipped[0]}."
        elif skipped:
            remedy = Remedy("Add ", Option("--recursive"), " to read its subdirectories.")
        raise InvalidStackFile(
            f"{directory} is a directory without Kubernetes manifests (*.yaml, *.yml, *.json)", remedy=remedy
        )
    for subdirectory in skipped:
        if subdirectory.is_symlink():
            warnings.append(f"{subdirectory} is ignored: it is a symbolic link; name it with another -c")
        else:
            warnings.append(f"{subdirectory} is ignored: add --recursive to read subdirectories")
    return manifests


def _check_limits(directory: Path, paths: Sequence[Path]) -> None:
    remedy = "Check that it is the right directory."
    if len(paths) > FILES_MAX:
        raise InvalidArgument(f"{directory} has more than {FILES_MAX:,} YAML and JSON files", remedy=remedy)
    if sum(path.stat().st_size for path in paths) > BYTES_MAX:
        raise InvalidArgument(f"{directory} has more than {BYTES_MAX:,} bytes in YAML and JSON files", remedy=remedy)


def _files_in(directory: Path, inputs: Inputs, skipped: list[Path]) -> Iterator[Path]:
    """Yield the YAML and JSON files by name, without hidden ones; add subdirectories that are not read to `skipped`."""
    skips_kustomization = "kustomization" in map(str.lower, inputs.skips)
    for parent, subdirectories, names in os.walk(directory, onerror=_reraise):
        subdirectories[:] = sorted(name for name in subdirectories if not name.startswith("."))
        # os.walk does not follow links, which may form a cycle.
        children = (Path(parent, name) for name in subdirectories)
        skipped += (child for child in children if not inputs.recursive or child.is_symlink())
        if not inputs.recursive:
            subdirectories.clear()
        _refuse_templates(Path(parent), names, skips_kustomization=skips_kustomization)
        for name in sorted(names):
            if name.lower().endswith(_SUFFIXES) and not name.startswith(".") and name.lower() not in _KUSTOMIZATIONS:
                yield Path(parent, name)


def _refuse_templates(directory: Path, names: Sequence[str], *, skips_kustomization: bool) -> None:
    """Refuse a chart or a kustomization: its files must be rendered before they are deployed."""
    if "Chart.yaml" in names:
        raise InvalidStackFile(
            f"{directory} is a Helm chart",
            remedy=f"Render it: `helm template NAME {directory} | pyswarm stack deploy -c - NAME`.",
        )
    if not skips_kustomization and any(name.lower() in _KUSTOMIZATIONS for name in names):
        raise InvalidStackFile(
            f"{directory} has a kustomization, which may change its manifests",
            remedy=Remedy(
                f"Build it: `kustomize build {directory} | pyswarm stack deploy -c - NAME`. `",
                Option("--skip", "Kustomization"),
                "` reads the manifests as they are.",
            ),
        )


def _is_blank(text: str) -> bool:
    return all(line.strip() in ("", "---") or line.lstrip().startswith("#") for line in text.splitlines())


def _reraise(error: OSError) -> None:
    raise error
