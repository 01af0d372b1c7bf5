"""The Compose files in the first guide and the pages on deploying and on data are ones that `pyswarm up` takes."""

import re
import textwrap
from pathlib import Path

import pytest
from lib.source_checks.source import ROOT

from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project

GUIDES = [
    ROOT / "docs/guides" / f"{name}.md"
    for name in ("compose", "updates", "secrets", "networks", "https", "placement-and-jobs", "images", "data")
]
FIRST_GUIDE = ROOT / "docs/guides/first-cluster.md"
REFERENCES = [ROOT / "docs/reference" / f"{name}.md" for name in ("services", "secrets-and-configs", "networking")]


def compose_files() -> dict[str, str]:
    """Return the examples that are whole Compose files, by page and number."""
    files = {}
    for page in (FIRST_GUIDE, *GUIDES, *REFERENCES):
        blocks = map(textwrap.dedent, re.findall(r"```yaml\n(.*?) *```", page.read_text(), re.DOTALL))
        for number, text in enumerate(blocks, start=1):
            if text.startswith("services:"):
                files[f"{page.stem}-{number}"] = text
    return files


@pytest.mark.parametrize("name", compose_files())
def test_up_takes_each_compose_file_without_a_warning(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VAULT_DB_PASSWORD", "from the vault")
    (tmp_path / "compose.yaml").write_text(compose_files()[name])

    stack = parse_project(load_project(ProjectOptions(files=(str(tmp_path / "compose.yaml"),), name="shop")))

    assert stack.services
    assert stack.warnings == ()
