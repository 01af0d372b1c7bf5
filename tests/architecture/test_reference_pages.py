"""The reference and design pages match the code, and every link resolves."""

import re
import symtable
from pathlib import Path
from runpy import run_path

import pytest
from lib.source_checks.source import ROOT, product_files

from pyswarm.manager.store.kinds import KINDS_BY_NAME

PAGES = run_path(str(ROOT / "docs/generate.py"))["pages"]()


@pytest.mark.parametrize("name", PAGES)
def test_a_generated_page_is_up_to_date(name: str) -> None:
    assert (ROOT / "docs/reference" / name).read_text() == PAGES[name], "regenerate it: `make docs`"


@pytest.mark.parametrize("page", [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))], ids=lambda p: p.name)
def test_links_point_to_existing_files(page: Path) -> None:
    links = re.findall(r"\]\(([^)#\s]+)[^)]*\)", page.read_text())
    assert [link for link in links if "://" not in link and not (page.parent / link).exists()] == []


def test_messages_help_and_comments_name_only_existing_pages() -> None:
    scripts = [*(ROOT / "deploy").rglob("*.sh"), *(ROOT / "release").glob("*.sh")]
    files = [*(ROOT / file for file in product_files()), *scripts, *(ROOT / "proto/v1").glob("*.proto")]
    page_path = re.compile(r"(?<!/)docs/[\w/-]+\.md")
    mentions = [(file, page) for file in files for page in page_path.findall(file.read_text())]
    assert mentions
    assert [(str(file), page) for file, page in mentions if not (ROOT / page).exists()] == []


def test_every_stored_kind_has_a_row_in_the_table_of_what_accumulates() -> None:
    cells = re.findall(r"store: ([^|]+)\|", (ROOT / "docs/reference/growth.md").read_text())
    assert set(re.findall(r"`(\w+)`", "".join(cells))) == set(KINDS_BY_NAME), "give its bound in growth.md"


@pytest.mark.parametrize("page", sorted((ROOT / "docs/contributing/design").glob("*.md")), ids=lambda p: p.name)
def test_a_design_page_names_only_existing_code(page: Path) -> None:
    """Paths start at the repository's root. A name without a path must occur in a file that the page names."""
    spans = set(re.findall(r"`([\w./:]+)`", page.read_text()))
    references = [span.partition("::")[::2] for span in spans if "/" in span or ".py" in span]
    assert [(path, name) for path, name in references if not is_defined(ROOT / path, name)] == []
    source = " ".join((ROOT / path).read_text() for path, _ in references if path.endswith(".py"))
    names = {span.rpartition(".")[2] for span in spans if re.fullmatch(r"[\w.]*[A-Z_][\w.]*", span)}
    assert names - set(re.findall(r"\w+", source)) == set()


def is_defined(path: Path, name: str) -> bool:
    """Whether the path exists and defines `name`: a function, class, constant or `Class.method`, or "" for any."""
    if not name or not path.exists():
        return path.exists()
    scope = symtable.symtable(path.read_text(), str(path), "exec")
    owner, _, member = name.rpartition(".")
    scopes = [child for child in scope.get_children() if child.get_name() == owner] if owner else [scope]
    return any(symbol.get_name() == member and symbol.is_assigned() for s in scopes for symbol in s.get_symbols())
