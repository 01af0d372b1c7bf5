"""A Compose project in a temporary folder, which is the working directory, without COMPOSE_ variables."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import Node, Scalar, Table
from pyswarm.cli.compose.parse import StackFile
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.proto.errors import SwarmError


class Folder:
    def __init__(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.path = tmp_path / "shop"
        self.path.mkdir()
        monkeypatch.chdir(self.path)
        for name in [name for name in os.environ if name.startswith("COMPOSE_")]:
            monkeypatch.delenv(name)

    def write(self, files: Mapping[str, str]) -> "Folder":
        for name, text in files.items():
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            (self.path / name).write_text(text)
        return self

    def load(self, **options: Any) -> Project:
        return load_project(ProjectOptions(**options))

    def services(self, **options: Any) -> Any:
        """Return the loaded services as dictionaries, lists and strings."""
        return plain(self.load(**options).tree)["services"]

    def stack(self, **options: Any) -> StackFile:
        return parse_project(self.load(**options))

    def error(self, **options: Any) -> str:
        with pytest.raises(SwarmError) as raised:
            self.stack(**options)
        return f"{raised.value.message}\n{raised.value.remedy}"


def plain(node: Node) -> Any:
    if isinstance(node, Scalar):
        return None if node.is_null else node.text
    return (
        {key: plain(value) for key, value in node.entries.items()}
        if isinstance(node, Table)
        else [*map(plain, node.items)]
    )
