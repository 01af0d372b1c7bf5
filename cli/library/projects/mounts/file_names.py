"""What the name of a file or directory suggests about its content. `classification.py` weighs these hints."""

import re
from functools import lru_cache
from typing import Final

from pyswarm.common.specs.storage.database_files import is_database_file


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_PROGRAM_EXTENSIONS = _words(
    "py js mjs cjs jsx ts tsx vue svelte php rb erb go rs java kt scala groovy cs fs c h cc cpp hpp swift ex exs erl "
    "clj hs ml pl pm lua r jl dart sh bash zsh ps1 cgi wsgi"
)
_CONFIG_EXTENSIONS = _words(
    "conf config cfg cnf cf ini yml yaml toml xml json jsonc json5 hcl tf properties env rules template tmpl tpl j2 "
    "vcl alloy acl sql cql pem crt cer key pub p12 pfx jks htpasswd htaccess"
)
_WEB_EXTENSIONS = _words("html htm css scss less md rst")
_OTHER_FILE_EXTENSIONS = _words(
    "png jpg jpeg gif svg ico webp avif woff woff2 ttf otf eot map txt csv jar war wasm zip gz tar lock sock mmdb log"
)
_CONFIG_FILES = _words("caddyfile corefile dockerfile makefile procfile gemfile crontab htpasswd authorized_keys")

SQLITE_SUFFIXES: Final = ("-wal", "-shm", "-journal")

MANIFESTS: Final = _words(
    "package.json composer.json requirements.txt pyproject.toml setup.py manage.py Gemfile go.mod Cargo.toml pom.xml "
    "build.gradle build.gradle.kts mix.exs Dockerfile"
)
"""Files that mark the root of a program's source tree."""

DATABASE_MARKERS: Final = _words(
    "PG_VERSION ibdata1 aria_log_control WiredTiger mongod.lock appendonlydir node.lock meta.properties influxd.bolt "
    ".minio.sys chunks_head IDENTITY"
)
"""Entries that a database server keeps at the top of its directory."""

NEVER_SHIPPED: Final = (".git", "__pycache__", ".DS_Store", ".*.sw[op]", ".#*", "kept-" + "[0-9a-f]" * 12)
"""Patterns for names that change without an edit, and would restart services. The last is what `volume kept cp` makes.
Each starts with `.`, `_` or `k`.
"""

DEPENDENCY_DIRECTORIES: Final = _words(
    "node_modules bower_components .venv venv .tox .bundle .gradle .m2 .cache .mypy_cache .pytest_cache .ruff_cache "
    ".pnpm-store .next .nuxt .angular .svelte-kit .turbo .parcel-cache .terraform"
)
BUILD_OUTPUTS: Final = _words("dist build out _site .output vendor")
"""Directories that git usually ignores, but that the program needs."""

_BUILD_DIRECTORIES = _words("target bin obj deps _build env lib packages assets cache tmp coverage .git __pycache__")
_PLACEHOLDERS = _words(".gitkeep .gitignore .keep .keepme .empty .placeholder .dockerignore .hgkeep .ds_store")
_DATA_WORDS = _words(
    "db database databases storage store state upload uploads media backup backups log logs cache shared volume "
    "volumes files export exports downloads sessions letsencrypt acme mysql mariadb postgres postgresql mongo mongodb "
    "redis sqlite"
)
_STORAGE_DIRECTORIES = _words("uploads storage media backups")
_DATABASE_TARGET = re.compile(
    r"(/var/lib/(postgresql|mysql|mongodb|redis|cassandra|clickhouse|influxdb2?|rabbitmq|elasticsearch)"
    r"|/data/(db|configdb)|/var/opt/mssql|/usr/share/(elasticsearch|opensearch)/data"
    r"|/bitnami/(postgresql|mysql|mariadb|mongodb|redis))(/|$)"
)
_CONFIG_TARGET = re.compile(r"/(etc|conf|config|configs|provisioning|dashboards|[^/]+\.d)(/|$)")


def name_of(path: str) -> str:
    return path.rpartition("/")[2]


def extension_of(path: str) -> str:
    _, dot, extension = path.rpartition(".")
    return extension.lower() if dot and "/" not in extension else ""


def is_placeholder(path: str) -> bool:
    """Whether a file exists only so that git keeps its directory."""
    return name_of(path).lower() in _PLACEHOLDERS


def is_readme(path: str) -> bool:
    return name_of(path).lower().partition(".")[0] == "readme"


def is_program(path: str) -> bool:
    return extension_of(path) in _PROGRAM_EXTENSIONS


def is_configuration(path: str) -> bool:
    name = name_of(path).lower()
    return extension_of(name) in _CONFIG_EXTENSIONS or name in _CONFIG_FILES or name.startswith(".env.")


def is_settings(path: str) -> bool:
    """Unlike JSON, XML, SQL and keys, these formats rarely hold a program's data."""
    return extension_of(path) in ("conf", "cfg", "ini", "yml", "yaml", "toml")


def is_journal(path: str) -> bool:
    return path.endswith(SQLITE_SUFFIXES) and is_database_file(path.rpartition("-")[0])


def is_log_or_account(path: str) -> bool:
    return path.lower().endswith(".log") or name_of(path) == "acme.json"


def is_certificate(path: str) -> bool:
    return extension_of(path) in ("pem", "crt", "cer", "key")


def is_project_file(path: str) -> bool:
    is_web_page = extension_of(path) in _WEB_EXTENSIONS
    return (is_program(path) or is_configuration(path) or is_web_page) and not is_state_file(path)


def is_state_file(path: str) -> bool:
    """Whether a program, rather than its author, writes a file of this name: app.db, acme.json, data.json."""
    stem = name_of(path).lower().rpartition(".")[0]
    is_document = extension_of(path) in ("json", "txt", "csv")
    return is_database_file(path) or (is_document and (stem in _DATA_WORDS or stem == "data" or "acme" in stem))


def is_file_name(path: str) -> bool:
    """Whether a name is that of a file. `conf.d`, `data.ms` and `example.com` are not."""
    if name_of(path).lower() in (".config", ".vue", ".go"):
        return False
    return extension_of(path) in _OTHER_FILE_EXTENSIONS or is_project_file(path) or is_state_file(path)


def is_named_data(path: str) -> bool:
    """Whether a directory is called data, pgdata, db_data or the like."""
    words = _words_in(path)
    return bool(words) and words[-1].endswith(("data", "datadir")) and words[-1] not in ("testdata", "metadata")


@lru_cache(maxsize=1024)
def is_storage_directory(path: str) -> bool:
    """Whether a directory inside a source tree is named like one in which the program stores data."""
    return is_named_data(path) or name_of(path) in _STORAGE_DIRECTORIES


def suggests_data(path: str) -> bool:
    return is_named_data(path) or any(word in _DATA_WORDS or word == "data" for word in _words_in(path))


def _words_in(path: str) -> list[str]:
    return re.findall(r"[a-z]+", name_of(path).lower())


def is_database_target(target: str) -> bool:
    return _DATABASE_TARGET.match(target) is not None


def is_config_target(target: str) -> bool:
    return _CONFIG_TARGET.search(target) is not None


def is_input_target(target: str) -> bool:
    """Whether images only read this path, even if the mount lacks `ro`."""
    return target.startswith(("/docker-entrypoint-initdb.d", "/docker-entrypoint.d"))


def is_build_product(target: str, *, is_in_source_tree: bool) -> bool:
    """Whether a path in a container holds what the image's build installed or generated."""
    name = name_of(target)
    is_generic = name in BUILD_OUTPUTS or name in _BUILD_DIRECTORIES or name.endswith(".egg-info")
    return name in DEPENDENCY_DIRECTORIES or name == "vendor" or (is_in_source_tree and is_generic)
