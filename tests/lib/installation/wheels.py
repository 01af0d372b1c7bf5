"""Build small Python wheels for tests that run pip."""

import io
import zipfile
from collections.abc import Mapping


def make_wheel(name: str, version: str, *, metadata: str = "", files: Mapping[str, str] | None = None) -> bytes:
    """Return the content of `NAME-VERSION-py3-none-any.whl`. `metadata` holds further lines of its METADATA file."""
    info = f"{name}-{version}.dist-info"
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        for path, text in (files or {}).items():
            archive.writestr(path, text)
        archive.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}\n")
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr(f"{info}/RECORD", "")
    return content.getvalue()
