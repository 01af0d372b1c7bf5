"""Build the documentation site in build/site/html with Zensical: `make docs-site`.

The pages are written for GitHub. This script adapts copies of them, and takes the navigation from docs/README.md.
It fails on a broken link or anchor, and on a page that docs/README.md does not list. Decisions need no entry there.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from runpy import run_path

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
BUILD = ROOT / "build/site"
PAGES = BUILD / "pages"

RENAMED = {
    ROOT / "README.md": "index.md",
    ROOT / "CHANGELOG.md": "changelog.md",
    ROOT / "CONTRIBUTING.md": "contributing/index.md",
    ROOT / "SECURITY.md": "security.md",
    DOCS / "README.md": "contents.md",
}

SCRIPTS = {
    "mermaid@12.4.1": (
        "dist/mermaid.min.js",
        "sha512-8uCLCSeow+N6CrNzAB54lbNFipC1DOPXZeOTeSlfvJaNUohg0A9eebmJNxs4Ik/OyEDqmF2thvyCzkwkmNnTtg==",
    ),
    "iframe-worker@1.0.4": (
        "shim/index.js",
        "sha512-roeaaI+Lg1LJNfgpCjoRe/+WzEjy9+Z08LoEvu85MCPbBjwm+qXz8Ag5U05lHa6V1CysZyGzE0SOkAtSUA5q7Q==",
    ),
}
"""The npm packages that the theme would otherwise load from a CDN: the file to serve, and `dist.integrity`."""

_LINK = re.compile(r"(?<=\]\()(?![a-z]+:)[^)#\s]+")
_LIST_MARKER = re.compile(r" *(?:[-*]|\d+\.) +")

Navigation = list["str | dict[str, str | Navigation]"]


def main() -> None:
    pages = sorted({*RENAMED, *DOCS.rglob("*.md")})
    navigation = read_navigation((DOCS / "README.md").read_text(), pages)
    shutil.rmtree(PAGES, ignore_errors=True)
    if errors := [error for page in pages for error in copy_page(page)]:
        sys.exit("\n".join(errors))
    write("assets/extra.css", (DOCS / "site/extra.css").read_bytes())
    for package, (file, integrity) in SCRIPTS.items():
        write(f"assets/{package.partition('@')[0]}.js", fetch_script(package, file, integrity))
    config = BUILD / "mkdocs.yml"
    name = f"pyswarm {site_version()}"
    config.write_text(f"{(DOCS / 'site/mkdocs.yml').read_text()}site_name: {name}\nnav: {json.dumps(navigation)}\n")
    command = [sys.executable, "-P", "-m", "zensical", "build", "--clean", "--strict", "--config-file", str(config)]
    if subprocess.run(command, check=False).returncode:
        sys.exit("Error: the site has the problems above. Correct them in docs/, not in the copies in build/site.")
    print(f"The site is at {(BUILD / 'html/index.html').as_uri()}")


def site_version() -> str:
    """Return the version of this tree. One that is not a release ends in `.dev`, without the commit."""
    version: str = run_path(str(ROOT / "deploy/package/build_version.py"))["version_of_tree"](ROOT)
    return re.sub(r"(?<=\.dev).*", "", version)


def read_navigation(contents: str, pages: list[Path]) -> Navigation:
    """Make a tab of each `##` heading, a section of each `###`, and an entry of each link in a table's first column."""
    tabs: Navigation = []
    tab = section = tabs
    decisions = [page for page in pages if page.parent == DOCS / "contributing/decisions"]
    decisions.sort(key=lambda page: page.name != "README.md")
    listed = {DOCS / "README.md"}
    for line in contents.splitlines():
        if line.startswith("## "):
            tab = section = []
            tabs.append({line[3:]: tab})
        elif line.startswith("### "):
            section = []
            tab.append({line[4:]: section})
        elif line.startswith("| ["):
            for title, link in re.findall(r"\[(.+?)\]\((.+?)\)", line.partition(" | ")[0]):
                page, title = (DOCS / link).resolve(), title.replace("`", "")
                if page not in pages:
                    sys.exit(f"Error: docs/README.md lists {link}, which is not a page. Correct or remove the link.")
                listed.update(decisions if page in decisions else [page])
                entry = [site_path(decision) for decision in decisions] if page in decisions else site_path(page)
                section.append({title: entry})
                if page == ROOT / "README.md":
                    section.append({"Contents": RENAMED[DOCS / "README.md"]})
    if unlisted := [str(page.relative_to(ROOT)) for page in pages if page not in listed]:
        sys.exit(f"Error: the navigation lacks {', '.join(unlisted)}. Add a row for each to docs/README.md.")
    return tabs


def copy_page(page: Path) -> list[str]:
    """Copy a page, and the images and source files that it links to. Return an error for each missing file."""
    errors = []
    directory = Path(site_path(page)).parent

    def relink(link: re.Match[str]) -> str:
        target = (page.parent / link[0]).resolve()
        target = target / "README.md" if target.is_dir() else target
        if not target.is_file() or not target.is_relative_to(ROOT):
            errors.append(f"Error: {page.relative_to(ROOT)} links to {link[0]}, which is not in the repository.")
            return link[0]
        if not site_path(target).endswith(".md"):
            write(site_path(target), target.read_bytes())
        return os.path.relpath(site_path(target), directory)

    text = page.read_text()
    lines = [line if is_code else _LINK.sub(relink, line) for line, is_code in to_python_markdown(text)]
    if "```mermaid" in text:
        lines.append(f'\n<script src="{os.path.relpath("assets/mermaid.js", directory)}"></script>')
    write(site_path(page), "\n".join([*lines, ""]).encode())
    return errors


def to_python_markdown(text: str) -> Iterator[tuple[str, bool]]:
    """Yield each line, and whether it is in a code block.

    Unlike GitHub, Python-Markdown needs four spaces for each level of a list and an empty line before a list, and it
    shows the backslash of a pipe that is escaped in a table's code, or in a placeholder that looks like a tag.
    """
    columns: list[int] = []  # Where the content of each open list item begins.
    is_code = False
    for line in text.splitlines():
        if not line.strip():
            yield "", is_code
            continue
        indent = len(line) - len(line.lstrip(" "))
        if not is_code:
            columns = [column for column in columns if column <= indent]
        adapted = "    " * len(columns) + line[min(indent, columns[-1] if columns else 0) :]
        if line.lstrip().startswith("```"):
            is_code = not is_code
        elif not is_code and (marker := _LIST_MARKER.match(line)):
            columns.append(marker.end())
            yield "", False
        elif not is_code and line.lstrip().startswith("|"):
            adapted = re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), adapted)
            adapted = re.sub(r"<(?=\w+\\\|)", "&lt;", adapted).replace("\\|", "&#124;")
        yield adapted, is_code


def site_path(file: Path) -> str:
    """Return where a file is in the site. A source file gets a suffix that makes browsers show it."""
    if file in RENAMED:
        return RENAMED[file]
    if file.is_relative_to(DOCS) and file.suffix in (".md", ".png", ".svg"):
        return str(file.relative_to(DOCS))
    return f"source/{file.relative_to(ROOT)}.txt"


def fetch_script(package: str, file: str, integrity: str) -> bytes:
    """Return a file of an npm package. `npm pack` downloads it without its dependencies, and runs none of its code."""
    archive = BUILD / f"{package.replace('@', '-')}.tgz"
    if not archive.exists():
        if shutil.which("npm") is None:
            print(f"Warning: the site lacks {package}, for diagrams or offline search. Install npm.", file=sys.stderr)
            return b""
        subprocess.run(["npm", "pack", "--loglevel=error", "--ignore-scripts", package], cwd=BUILD, check=True)
    if f"sha512-{base64.b64encode(hashlib.sha512(archive.read_bytes()).digest()).decode()}" != integrity:
        sys.exit(f"Error: {archive} does not have the hash in {__file__}. Delete it to download it again.")
    with tarfile.open(archive) as files:
        script = files.extractfile(f"package/{file}")
        assert script is not None
        return script.read()


def write(path: str, content: bytes) -> None:
    (PAGES / path).parent.mkdir(parents=True, exist_ok=True)
    (PAGES / path).write_bytes(content)


if __name__ == "__main__":
    main()
