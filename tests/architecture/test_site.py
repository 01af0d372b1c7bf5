"""The site's navigation is complete, and GitHub's Markdown keeps its meaning there. `make docs-site` checks anchors."""

from runpy import run_path

import pytest
from lib.source_checks.source import ROOT

SITE = run_path(str(ROOT / "docs/build_site.py"))
DOCS = ROOT / "docs"
CONTENTS = "## Internals\n| [Decisions](contributing/decisions/README.md) | see [testing](contributing/testing.md) |\n"


def test_a_new_decision_needs_no_entry_in_the_navigation() -> None:
    pages = [DOCS / "contributing/decisions/new.md", DOCS / "contributing/decisions/README.md"]
    assert SITE["read_navigation"](CONTENTS, pages) == [
        {"Internals": [{"Decisions": ["contributing/decisions/README.md", "contributing/decisions/new.md"]}]}
    ]


def test_a_page_that_no_first_column_lists_fails_the_build() -> None:
    with pytest.raises(SystemExit, match=r"the navigation lacks docs/contributing/testing\.md"):
        SITE["read_navigation"](CONTENTS, [DOCS / "contributing/decisions/README.md", DOCS / "contributing/testing.md"])


def test_code_stays_inside_its_numbered_step() -> None:
    lines = [line for line, _ in SITE["to_python_markdown"]("Steps:\n1. Run:\n   ```\n   - a\n     b\n   ```\nDone.")]
    assert lines == ["Steps:", "", "1. Run:", "    ```", "    - a", "      b", "    ```", "Done."]


def test_escaped_pipes_in_a_table_are_shown_without_their_backslash() -> None:
    [(line, _)] = SITE["to_python_markdown"](r"| `a\|b` | <name\|uid> |")
    assert line == "| `a|b` | &lt;name&#124;uid> |"
