"""The shop as a project: `web` and `migrate` are built, `web` and `db` ship a file, and the data is in `./data`."""

import json
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from lib.applications.awkward_app import PROGRAM
from lib.applications.postgres import DATA
from lib.lifecycle.site import STACK, stack_of

PROJECT = "project"
"""The kind of storage of the plans that deploy the shop with `up`."""

DATA_VOLUME = f"{STACK}_dir.data"
ORIGIN_FILE, FIRST_ORIGIN = "origin.txt", "the first checkout"
"""A file in `./data`, and the text that it must keep in the cluster."""
MERGED_FILE = "tuning.conf"
"""The author's file in `./data`. Its text is that of `db.conf`, which is shipped."""

START_SCRIPT = f'VERSION="$(cat /app/version.txt) $(cat /page.txt)" exec {" ".join(PROGRAM)} web\n'

UP_OPTIONS = {"--prune": "--remove-orphans", "--detach": "--no-wait"}
"""What options of `stack deploy` are called in `up`."""


class Checkout:
    """The project's folder. `page` and `settings` are the versions of the shipped files of `web` and `db`."""

    def __init__(self, folder: Path, image: str, key_file: Path) -> None:
        self.compose_file = folder / "compose.yaml"
        self.page = 1
        self.settings = 1
        self._folder = folder
        self._image = image
        self._key_file = key_file
        self.replace_data({ORIGIN_FILE: FIRST_ORIGIN})

    def write(
        self, *, version: str, changes: Mapping[str, Any], files: Mapping[str, str], admin_options: Mapping[str, Any]
    ) -> None:
        """`changes` replaces keys of services, and `files` replaces files, until the next call."""
        regular_files = {
            "compose.yaml": json.dumps(self._compose(changes, admin_options)),
            "Dockerfile": f"FROM {self._image}\nCOPY app /app\n",
            "app/start.sh": START_SCRIPT,
            "app/version.txt": version,
            "page.txt": f"page-{self.page}",
            "db.conf": f"settings-{self.settings}",
            f"data/{MERGED_FILE}": f"settings-{self.settings}",
        }
        write_files(self._folder, {**regular_files, **files})

    def replace_data(self, files: Mapping[str, str]) -> None:
        """The next `write` adds `MERGED_FILE` again."""
        if (data := self._folder / "data").exists():
            shutil.rmtree(data)
        write_files(data, files)

    def _compose(self, changes: Mapping[str, Any], admin_options: Mapping[str, Any]) -> dict[str, Any]:
        web = {
            "entrypoint": ["sh", "/app/start.sh"],
            "volumes": ["./page.txt:/page.txt:ro"],
            **changes.get("web", {}),
        }
        domain = "${COMPOSE_PROJECT_NAME}.test"
        stack = stack_of(
            self._image,
            "local",
            self._key_file,
            version="",
            changes={**changes, "web": web},
            admin_options=admin_options,
            domain=domain,
        )
        services = stack["services"]
        del stack["volumes"], services["web"]["image"], services["migrate"]["image"]
        services["web"]["build"] = services["migrate"]["build"] = "."
        services["db"]["volumes"] = [f"./data:{DATA}", "./db.conf:/db.conf:ro"]
        return stack


def write_files(folder: Path, files: Mapping[str, str]) -> None:
    for path, text in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
