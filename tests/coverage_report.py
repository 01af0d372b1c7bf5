"""Print the line and branch coverage that `make coverage` has measured, by package, and write it as HTML.

    python tests/coverage_report.py [FOLDER…]

With folders, such as manager/store, it reports only those. It also lists the files with the most missed branches.
"""

import json
import sys
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

from coverage import Coverage

from pyswarm.proto.packages import PACKAGES

FOLDER = Path("build/coverage")
WORST_FILES = 15

Summaries = Mapping[Path, Mapping[str, int]]
"""The `summary` of each file in coverage.py's JSON report."""


def main(folders: list[Path]) -> None:
    if missing := [str(folder) for folder in folders if not folder.is_dir()]:
        sys.exit(f"no such folder: {', '.join(missing)}; name folders of the source, such as manager/store")
    coverage = Coverage()
    coverage.load()
    coverage.combine()
    coverage.save()
    # Named one by one, so that the files that no test has imported count too.
    roots = folders or [Path(package) for package in PACKAGES]
    sources = [str(file) for root in roots for file in root.rglob("*.py")]
    coverage.json_report(sources, outfile=str(FOLDER / "coverage.json"), omit=coverage.config.run_omit)
    coverage.html_report(sources, directory=str(FOLDER / "html"), omit=coverage.config.run_omit)
    files = json.loads((FOLDER / "coverage.json").read_text())["files"]
    summaries = {Path(name): file["summary"] for name, file in files.items()}
    packages = {Path(*file.parent.parts[:depth]) for file in summaries for depth in (1, 2)}
    print(render(summaries, folders or sorted(packages)))
    worst = sorted(summaries, key=lambda file: -summaries[file]["missing_branches"])[:WORST_FILES]
    print(
        f"\nThe files with the most missed branches:\n{render(summaries, worst)}\n\nEach line: {FOLDER}/html/index.html"
    )


def render(summaries: Summaries, paths: Iterable[Path]) -> str:
    """Return a table with a row for all that is at or below each path."""
    rows = [f"{'':60} {'lines':>7} {'covered':>8} {'branches':>9} {'covered':>8}"]
    for path in paths:
        total: Counter[str] = Counter()
        for file, summary in summaries.items():
            if file.is_relative_to(path):
                total.update({key: count for key, count in summary.items() if key.startswith(("num_", "covered_"))})
        lines, branches = total["num_statements"], total["num_branches"]
        rows.append(
            f"{path!s:60} {lines:7} {_share(total['covered_lines'], lines):>8}"
            f" {branches:9} {_share(total['covered_branches'], branches):>8}"
        )
    return "\n".join(rows)


def _share(part: int, whole: int) -> str:
    return f"{part / whole:.1%}" if whole else "-"


if __name__ == "__main__":
    main([Path(argument) for argument in sys.argv[1:]])
