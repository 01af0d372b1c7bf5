"""Derive a pure-Python wheel for macOS and Windows from a Linux wheel. Only the daemons need the C extensions.

The format is that of https://packaging.python.org/en/latest/specifications/binary-distribution-format/.
"""

import base64
import csv
import hashlib
import io
import re
from pathlib import Path
from zipfile import ZipFile

_TAG = "py3-none-any"


def write_pure_wheel(wheel: Path, out: Path) -> Path:
    """Write a copy of `wheel` without its compiled files into the directory `out`, and return its path."""
    name, version = wheel.name.split("-")[:2]
    metadata, pure = f"{name}-{version}.dist-info", out / f"{name}-{version}-{_TAG}.whl"
    record = io.StringIO()
    rows = csv.writer(record, lineterminator="\n")
    with ZipFile(wheel) as source, ZipFile(pure, "w") as target:
        for entry in source.infolist():
            if entry.is_dir() or is_compiled(entry.filename) or entry.filename == f"{metadata}/RECORD":
                continue
            data = source.read(entry)
            if entry.filename == f"{metadata}/WHEEL":
                data = _retagged(data.decode()).encode()
            target.writestr(entry, data)
            digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            rows.writerow((entry.filename, f"sha256={digest}", len(data)))
        rows.writerow((f"{metadata}/RECORD", "", ""))
        target.writestr(source.getinfo(f"{metadata}/RECORD"), record.getvalue())
    return pure


def is_compiled(name: str) -> bool:
    return name.endswith((".so", "/pyswarm-init"))


def _retagged(text: str) -> str:
    text = re.sub(r"(?m)^Root-Is-Purelib: .*", "Root-Is-Purelib: true", text)
    return re.sub(r"(?m)^Tag: .*", f"Tag: {_TAG}", text)
