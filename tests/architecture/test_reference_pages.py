"""The reference pages match the code, and every link resolves."""

import re
from pathlib import Path
from runpy import run_path

import pytest
from lib.source_checks.source import ROOT

from pyswarm.manager.store.kinds import KINDS_BY_NAME

PAGES = run_path(str(ROOT / "docs/generate.py"))["pages"]()


@pytest.mark.parametrize("name", PAGES)
def test_a_generated_page_is_up_to_date(name: str) -> None:
    assert (ROOT / "docs/reference" / name).read_text() == PAGES[name], "regenerate it: `make docs`"


@pytest.mark.parametrize("page", [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))], ids=lambda p: p.name)
def test_links_point_to_existing_files(page: Path) -> None:
    links = re.findall(r"\]\(([^)#\s]+)[^)]*\)", page.read_text())
    assert [link for link in links if "://" not in link and not (page.parent / link).exists()] == []


def test_every_stored_kind_has_a_row_in_the_table_of_what_accumulates() -> None:
    cells = re.findall(r"store: ([^|]+)\|", (ROOT / "docs/reference/growth.md").read_text())
    assert set(re.findall(r"`(\w+)`", "".join(cells))) == set(KINDS_BY_NAME), "give its bound in growth.md"
