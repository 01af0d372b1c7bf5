"""Name the volumes that replace local paths (pure).

These names are the only record that a path was deployed as data, so they must never change. A path can be read back
from its name, unless it is very long or has unusual characters:

    ./data/db -> shop_dir.data--db    ./acme.json -> shop_file.acme.json    ~/media -> shop_dir-home.media
"""

import hashlib
import re

_PLAIN = re.compile(r"[A-Za-z0-9_.-]{0,150}")
_NAME = re.compile(r"(dir|file)(?:-(home|root)|-up([0-9]{1,2}))?(?:\.(.+))?")


def data_volume_name(stack: str, path: str, *, is_file: bool) -> str:
    parts = [] if path == "." else path.split("/")
    anchor = ""
    if parts[:1] in (["~"], [""]):
        anchor, parts = "-home" if parts[0] else "-root", parts[1:]
    elif depth := parts.count(".."):
        anchor, parts = f"-up{depth}", parts[depth:]
    kind, text = "file" if is_file else "dir", "--".join(parts)
    name = f"{stack}_{kind}{anchor}.{text}" if text else f"{stack}_{kind}{anchor}"
    if _PLAIN.fullmatch(text) and path_of_volume(stack, name) == (path, is_file):
        return name
    return f"{stack}_{kind}-{short_hash(path)}.{slug(path)}"


def is_data_volume_name(stack: str, name: str) -> bool:
    return name.startswith(f"{stack}_") and re.split(r"[.-]", name[len(stack) + 1 :])[0] in ("dir", "file")


def path_of_volume(stack: str, name: str) -> tuple[str, bool] | None:
    """Return the path that a volume replaces and whether that is a file, or None if the name does not tell."""
    match = _NAME.fullmatch(name.removeprefix(f"{stack}_")) if name.startswith(f"{stack}_") else None
    if match is None:
        return None
    kind, anchor, depth, text = match.groups()
    start = {"home": ["~"], "root": [""]}.get(anchor, [".."] * int(depth or 0))
    return "/".join([*start, *(text.split("--") if text else ())]) or ".", kind == "file"


def slug(text: str) -> str:
    """Return the last words of a text, in a form that is valid in volume and image names."""
    return "-".join(re.findall(r"[a-z0-9]+", text.lower()))[-40:].strip("-") or "project"


def short_hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:10]
