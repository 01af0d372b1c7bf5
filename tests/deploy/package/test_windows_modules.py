"""Which modules go into the Windows archive. tests/e2e/windows builds the archive and runs it."""

from pathlib import Path

from pyswarm.deploy.package.windows.archive import import_closure

MAIN = """
import aiohttp.web
from pyswarm.app import helper, NOT_A_MODULE
if TYPE_CHECKING:
    import pyswarm.app.annotations
def run():
    import uvloop
    from pyswarm.other.late import function
"""


def test_the_closure_has_late_imports_and_parent_packages_but_nothing_else(tmp_path: Path):
    needed = {
        "app/__init__.py": "",
        "app/main.py": MAIN,
        "app/helper.py": "import pyswarm.app.main\nfrom json import loads",
        "other/__init__.py": "",
        "other/late.py": "",
    }
    for name, text in {**needed, "app/annotations.py": "import yaml", "other/unused.py": ""}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)

    closure = import_closure(tmp_path, "pyswarm.app.main")

    assert closure.files == set(map(Path, needed))
    assert closure.external == {"aiohttp", "json"}
