"""Embed the current #cloud-config in the template: `python -m pyswarm.deploy.azure.refresh`. Nothing else changes."""

import json
from pathlib import Path

from pyswarm.deploy.cloud_init import parts

TEMPLATE = Path(__file__).with_name("cluster.json")


def refreshed() -> str:
    template = json.loads(TEMPLATE.read_text())
    before, after = parts()
    # Stored as a list of lines, so that changes to the script are readable in a diff.
    template["variables"]["cloudConfig"] = {"before": _lines(before), "after": _lines(after)}
    return json.dumps(template, indent=2) + "\n"


def _lines(text: str) -> list[str]:
    """Split text into lines. Double the opening bracket of a line in brackets, or Azure would evaluate it."""
    return [f"[{line}" if line.startswith("[") and line.endswith("]") else line for line in text.split("\n")]


if __name__ == "__main__":
    TEMPLATE.write_text(refreshed())
