"""The library and the Python client print nothing. The import contracts keep Click and the displays out of them."""

import re

from lib.source_checks.source import ROOT

_OUTPUT = re.compile(r"\bprint\(|\bsys\.std(out|err)\b|\bimport click\b|\bfrom click\b")


def test_no_module_writes_to_a_standard_stream() -> None:
    files = [file for folder in ("cli/library", "cli/api") for file in (ROOT / folder).rglob("*.py")]
    assert len(files) > 50
    assert [file for file in files if _OUTPUT.search(file.read_text())] == []
