"""Parse and validate Docker's log drivers and their options (pure).

Service validation and the runtime share this, so that both know the same drivers, options and defaults. The runtime
implements the drivers.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import urlsplit

from pyswarm.common.template.placeholders import expand_placeholders, placeholder_names
from pyswarm.common.values.log_address import LogAddress, parse_address
from pyswarm.common.values.patterns import checked_pattern
from pyswarm.common.values.units import parse_bytes, whole_number
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.spec import LOG_DRIVERS, LogDriver, ServiceSpec

JSON_FILE: Final = "json-file"
LOCAL: Final = "local"
SYSLOG: Final = "syslog"
JOURNALD: Final = "journald"
GELF: Final = "gelf"
FLUENTD: Final = "fluentd"
SPLUNK: Final = "splunk"
NONE: Final = "none"

READABLE: Final = frozenset({JSON_FILE, LOCAL})
"""Drivers that store logs on the node. The others forward them, and keep a local cache unless it is disabled."""
SECRET_OPTIONS: Final = frozenset({"splunk-token"})

_CACHE = frozenset({"cache-disabled", "cache-max-size", "cache-max-file", "cache-compress"})
_SIZE_OPTIONS = ("max-size", "max-file", "max-buffer-size", "fluentd-buffer-limit")
_COMMON = _CACHE | {"mode", "max-buffer-size", "tag", "labels", "labels-regex", "env", "env-regex"}
_SPLUNK_OPTIONS = frozenset(
    f"splunk-{name}"
    for name in (
        "url", "token", "source", "sourcetype", "index", "capath", "caname", "insecureskipverify", "format",
        "verify-connection", "gzip", "gzip-level", "index-acknowledgment",
    )
)  # fmt: skip
_GELF_RETRY_OPTIONS = frozenset({"gelf-tcp-max-reconnect", "gelf-tcp-reconnect-delay"})
_FLUENTD_RETRY_OPTIONS = frozenset({"fluentd-max-retries", "fluentd-retry-wait", "fluentd-write-timeout"})
"""Retry options are accepted but ignored: every driver retries once a second for as long as the container runs."""
_OPTIONS: Final[Mapping[str, frozenset[str]]] = {
    JSON_FILE: _COMMON | {"max-size", "max-file", "compress"},
    LOCAL: _COMMON | {"max-size", "max-file", "compress"},
    SYSLOG: _COMMON | {"syslog-address", "syslog-facility", "syslog-format"},
    JOURNALD: _COMMON,
    GELF: _COMMON | {"gelf-address", "gelf-compression-type", "gelf-compression-level"} | _GELF_RETRY_OPTIONS,
    FLUENTD: _COMMON
    | {"fluentd-address", "fluentd-async", "fluentd-async-connect", "fluentd-buffer-limit"}
    | {"fluentd-sub-second-precision"}
    | _FLUENTD_RETRY_OPTIONS,
    SPLUNK: _COMMON | _SPLUNK_OPTIONS,
    NONE: frozenset(),
}
_REQUIRED: Final[Mapping[str, Mapping[str, str]]] = {
    GELF: {"gelf-address": "udp://HOST:12201"},
    SPLUNK: {"splunk-url": "https://HOST:8088", "splunk-token": "TOKEN"},
}
"""The options that a driver needs, each with an example."""

assert tuple(_OPTIONS) == LOG_DRIVERS, "every driver lists its options"

MIB: Final = 1024 * 1024
_JSON_FILES: Final = (10 * MIB, 3)
"""The default size and number of files of json-file, which Docker does not limit."""
_LOCAL_FILES: Final = (20 * MIB, 5)
"""The default size and number of files for the driver `local` and for the cache, as in Docker."""
_JSON_LINE_BYTES: Final = 70
_LOCAL_LINE_BYTES: Final = 27
"""The bytes that Docker's two file formats add to each line."""

FACILITIES: Final = (
    "kern user mail daemon auth syslog lpr news uucp cron authpriv ftp".split()  # noqa: SIM905
    + [""] * 4
    + [f"local{number}" for number in range(8)]
)
FORMATS: Final = ("", "rfc3164", "rfc5424", "rfc5424micro")

TAG_PLACEHOLDERS: Final = (".ID", ".FullID", ".Name", ".ImageID", ".ImageFullID", ".ImageName", ".DaemonName")
COMPRESSIONS: Final = ("gzip", "zlib", "none")
_SYSLOG_PORT = 514
_GELF_PORT = 12201
_FLUENTD_PORT = 24224
_HOST: Final = re.compile(r"(?=.{1,253}$)(?!.*[\w-]{64})[\w-]+(?:\.[\w-]++)*\.?|[0-9a-f.]*:[0-9a-f:.]+", re.ASCII)


@dataclass(frozen=True, kw_only=True)
class SplunkSettings:
    """The HTTP Event Collector and how to reach it. `gzip_level` None means no compression."""

    uses_tls: bool
    host: str
    port: int
    token: str = field(repr=False)
    source: str = ""
    sourcetype: str = ""
    index: str = ""
    format: str = "inline"
    ca_path: str = ""
    ca_name: str = ""
    skips_tls_verification: bool = False
    verifies_connection: bool = True
    gzip_level: int | None = None
    has_index_acknowledgment: bool = False

    @property
    def authority(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"{'https' if self.uses_tls else 'http'}://{self.authority}"


@dataclass(frozen=True)
class LogSettings:
    """`max_file_bytes` 0 means no limit, `facility` is a syslog number, and `address` None is the local syslog.

    If the driver forwards logs, the file settings apply to the cache. `line_overhead_bytes` count towards the
    size for each line. With `compresses_rotated_files`, rotated files are compressed. With `connects_async`, the
    container starts even if the destination is down, and its output is buffered until the destination is up.
    """

    driver: str = JSON_FILE
    is_readable: bool = True
    max_file_bytes: int = _JSON_FILES[0]
    max_files: int = _JSON_FILES[1]
    line_overhead_bytes: int = 0
    compresses_rotated_files: bool = False
    is_blocking: bool = True
    buffer_bytes: int = MIB
    tag: str = "{{.ID}}"
    address: LogAddress | None = None
    connects_async: bool = False
    compression: str = COMPRESSIONS[0]
    compression_level: int = 1
    has_sub_seconds: bool = False
    facility: int = FACILITIES.index("daemon")
    format: str = ""
    splunk: SplunkSettings | None = None
    labels: tuple[str, ...] = ()
    labels_regex: str = ""
    env: tuple[str, ...] = ()
    env_regex: str = ""


def with_defaults(config: LogDriver, default: LogDriver) -> LogDriver:
    """Complete a container's log driver from its node's default, as Docker does.

    The default options apply to the default driver, and the cache options to any. The container's own options win.
    """
    default_driver = default.name or JSON_FILE
    driver = config.name or default_driver
    inherited = {name: text for name, text in default.options.items() if driver == default_driver or name in _CACHE}
    return LogDriver(driver, {**({} if driver == NONE else inherited), **config.options})


def log_driver_problems(config: LogDriver) -> Iterator[Problem]:
    """Yield what is wrong with a requested log driver on any node.

    A node's defaults may still supply the driver and further options: see `complete_log_driver_problems`.
    """
    candidates = (driver for driver, options in _OPTIONS.items() if config.options.keys() <= options)
    driver = config.name or next(candidates, JSON_FILE)
    if driver not in _OPTIONS:
        yield Problem(f"no log driver named '{driver}' is registered", f"Log drivers are {', '.join(_OPTIONS)}.")
        return
    if driver == NONE and config.options:
        yield Problem("invalid logging opts for driver none", "Remove the options: this driver stores no logs.")
        return
    for name in sorted(config.options.keys() - _OPTIONS[driver]):
        yield Problem(
            f"unknown log opt '{name}' for {driver} log driver",
            f"Valid options: {', '.join(sorted(_OPTIONS[driver]))}.",
        )
    for name, parse in _PARSERS.items():
        if name in config.options and name in _OPTIONS[driver]:
            try:
                parse(config.options[name])
            except InvalidArgument as error:
                yield Problem(f"log opt {name}: {error.message}", error.remedy)


def complete_log_driver_problems(config: LogDriver) -> Iterator[Problem]:
    """Yield the problems of a log driver that already includes the node's defaults."""
    driver = config.name or JSON_FILE
    yield from log_driver_problems(LogDriver(driver, config.options))
    for name, example in _REQUIRED.get(driver, {}).items():
        if name not in config.options:
            yield Problem(f"log opt {name} is missing", f"Write {name}={example}.")
    if "max-buffer-size" in config.options and config.options.get("mode") != "non-blocking":
        yield Problem("log opt max-buffer-size requires mode=non-blocking", "Add mode=non-blocking, or leave it out.")


def log_driver_warnings(spec: ServiceSpec) -> list[str]:
    """Return why a valid service's tasks are rejected on nodes that have no default log settings."""
    return [
        f"service {spec.name} will fail to start, except on nodes whose log-driver and log-opts in config.toml "
        f"complete its log options: {problem.message}. {problem.remedy}"
        for problem in complete_log_driver_problems(spec.task_template.log_driver)
    ]


def log_bytes_beyond_defaults(config: LogDriver) -> tuple[int | None, int]:
    """Return the disk (None if unlimited) and the memory that valid options add to one container's log.

    The driver may come from the node's defaults, so the options of every driver count.
    """
    names = config.options.keys() & _PARSERS.keys()
    values = {name: _PARSERS[name](config.options[name]) for name in names if name.endswith(_SIZE_OPTIONS)}
    memory_bytes = max(0, values.get("max-buffer-size", values.get("fluentd-buffer-limit", 0)) - MIB)
    disk_bytes = 0
    for prefix, (size, files) in (
        ("", _LOCAL_FILES if config.name == LOCAL else _JSON_FILES),
        ("cache-", _LOCAL_FILES),
    ):
        if not (total := values.get(f"{prefix}max-size", size) * values.get(f"{prefix}max-file", files)):
            return None, memory_bytes
        disk_bytes = max(disk_bytes, total - size * files)
    return disk_bytes, memory_bytes


def log_settings(config: LogDriver) -> LogSettings:
    """Return the settings for a log driver's options. Raises InvalidArgument for the first invalid one."""
    for problem in complete_log_driver_problems(config):
        raise InvalidArgument(problem.message, remedy=problem.remedy)
    driver, options = config.name or JSON_FILE, config.options
    values = {name: parse(options[name]) for name, parse in _PARSERS.items() if name in options}
    connects_async = values.get("fluentd-async", values.get("fluentd-async-connect", False))
    default_address = LogAddress("tcp", host="localhost", port=_FLUENTD_PORT) if driver == FLUENTD else None
    prefix = "" if driver in READABLE else "cache-"
    (size, files), overhead = (
        (_JSON_FILES, _JSON_LINE_BYTES) if driver == JSON_FILE else (_LOCAL_FILES, _LOCAL_LINE_BYTES)
    )
    return LogSettings(
        driver=driver,
        is_readable=driver in READABLE or not values.get("cache-disabled", driver == NONE),
        max_file_bytes=values.get(f"{prefix}max-size", size),
        max_files=values.get(f"{prefix}max-file", files),
        # Counting lines costs a copy of the output, so it is done only for a limit that the user chose.
        line_overhead_bytes=overhead if values.get(f"{prefix}max-size") else 0,
        compresses_rotated_files=values.get(f"{prefix}compress", driver != JSON_FILE),
        is_blocking=values.get("mode", True) and not connects_async,
        buffer_bytes=values.get("max-buffer-size", values.get("fluentd-buffer-limit", MIB)),
        tag=values.get("tag", LogSettings.tag),
        address=values.get(f"{driver}-address", default_address),
        connects_async=connects_async,
        compression=values.get("gelf-compression-type", LogSettings.compression),
        compression_level=values.get("gelf-compression-level", LogSettings.compression_level),
        has_sub_seconds=values.get("fluentd-sub-second-precision", False),
        facility=values.get("syslog-facility", LogSettings.facility),
        format=values.get("syslog-format", ""),
        splunk=_splunk_settings({**options, **values}) if driver == SPLUNK else None,
        labels=values.get("labels", ()),
        labels_regex=values.get("labels-regex", ""),
        env=values.get("env", ()),
        env_regex=values.get("env-regex", ""),
    )


def _splunk_settings(values: Mapping[str, Any]) -> SplunkSettings:
    uses_tls, host, port = values["splunk-url"]
    return SplunkSettings(
        uses_tls=uses_tls,
        host=host,
        port=port,
        token=values["splunk-token"],
        source=values.get("splunk-source", ""),
        sourcetype=values.get("splunk-sourcetype", ""),
        index=values.get("splunk-index", ""),
        format=values.get("splunk-format", SplunkSettings.format),
        ca_path=values.get("splunk-capath", ""),
        ca_name=values.get("splunk-caname", ""),
        skips_tls_verification=values.get("splunk-insecureskipverify", False),
        verifies_connection=values.get("splunk-verify-connection", True),
        gzip_level=values.get("splunk-gzip-level", -1) if values.get("splunk-gzip") else None,
        has_index_acknowledgment=values.get("splunk-index-acknowledgment", False),
    )


def tag_of(template: str, *, container_id: str, name: str, image_id: str, image: str) -> str:
    """Expand a tag's template for one container."""
    values = {
        ".ID": container_id[:12], ".FullID": container_id, ".Name": name, ".ImageID": image_id[7:19],
        ".ImageFullID": image_id, ".ImageName": image, ".DaemonName": "pyswarm",
    }  # fmt: skip
    return expand_placeholders(template, values)


def _size(text: str) -> int:
    """Parse a log file size; -1 (no limit) gives 0. Unlike elsewhere, Docker's units here are powers of 1000."""
    if text == "-1":
        return 0
    unit = text.strip().lower().rstrip("ib")[-1:]
    exponent = "kmgtp".find(unit) + 1
    size: int = parse_bytes(text) * 1000**exponent // 1024**exponent
    if size <= 0:
        raise InvalidArgument(f'"{text}" is not a positive size', remedy="Write a size such as 10m.")
    return size


def _count(text: str) -> int:
    count = whole_number(text, maximum=1000)
    if not count:
        raise InvalidArgument(f'invalid number of files "{text}"', remedy="Write a number from 1 to 1000.")
    return count


def _buffer(text: str) -> int:
    size = parse_bytes(text)
    if not 1 <= size <= 256 * MIB:
        raise InvalidArgument(f'invalid buffer size "{text}"', remedy="Write a size up to 256m.")
    return size


def _is_blocking(text: str) -> bool:
    if text not in ("blocking", "non-blocking"):
        raise InvalidArgument(f'logging mode "{text}" is unknown', remedy="Modes are blocking and non-blocking.")
    return text == "blocking"


def _tag(text: str) -> str:
    for name in placeholder_names(text):
        if name not in TAG_PLACEHOLDERS:
            raise InvalidArgument(
                f"the placeholder {{{{{name}}}}} is unknown",
                remedy=f"Valid placeholders: {', '.join(TAG_PLACEHOLDERS)}.",
            )
    if not text.isprintable():
        raise InvalidArgument("the tag contains unprintable characters", remedy="Leave them out.")
    return text


def _syslog_address(text: str) -> LogAddress:
    return parse_address(text, of="syslog", kinds=("unix", "unixgram", "udp", "tcp"), port=_SYSLOG_PORT)


def _gelf_address(text: str) -> LogAddress:
    return parse_address(text, of="GELF", kinds=("udp", "tcp"), port=_GELF_PORT)


def _fluentd_address(text: str) -> LogAddress:
    """Parse a fluentd address. As in Docker, the scheme is optional."""
    url = text if "://" in text else f"tcp://{text}"
    return parse_address(url, of="fluentd", kinds=("tcp", "unix"), port=_FLUENTD_PORT)


def _splunk_url(text: str) -> tuple[bool, str, int]:
    """Return whether the URL uses TLS, its host and its port. The error omits the URL, which may contain a token."""
    error = InvalidArgument("expected format scheme://dns_name_or_ip:port", remedy="Write https://HOST:8088.")
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError:
        raise error from None
    if url.scheme not in ("http", "https") or url.path not in ("", "/") or url.query or url.fragment or "@" in text:
        raise error
    if not _HOST.fullmatch(host := url.hostname or ""):
        raise error
    return url.scheme == "https", host, port or (443 if url.scheme == "https" else 80)


def _splunk_token(text: str) -> str:
    if not re.fullmatch(r"[!-~]+", text):
        raise InvalidArgument(
            "the token is empty, or contains spaces or non-ASCII characters", remedy="Copy the token again."
        )
    return text


def _splunk_format(text: str) -> str:
    if text not in ("inline", "json", "raw"):
        raise InvalidArgument(f'splunk format "{text}" is unknown', remedy="Formats are inline, json, raw.")
    return text


def _server_name(text: str) -> str:
    if text and not _HOST.fullmatch(text):
        raise InvalidArgument(f"invalid host name {text!r}", remedy="Write the name in the collector's certificate.")
    return text


def _absolute_path(text: str) -> str:
    if not text.startswith("/") or not text.isprintable():
        raise InvalidArgument(f"{text!r} is not an absolute path", remedy="Write the file's full path on the node.")
    return text


def _gzip_level(text: str) -> int:
    return -1 if text == "-1" else _level(text)


def _flag(text: str) -> bool:
    """Accept the spellings of Go's strconv.ParseBool, as Docker does."""
    if text in ("true", "True", "TRUE", "t", "T", "1"):
        return True
    if text in ("false", "False", "FALSE", "f", "F", "0"):
        return False
    raise InvalidArgument(f'"{text}" is neither true nor false', remedy="Write true or false.")


def _compression(text: str) -> str:
    if text not in COMPRESSIONS:
        raise InvalidArgument(f'compression "{text}" is unknown', remedy=f"Use {', '.join(COMPRESSIONS)}.")
    return text


def _level(text: str) -> int:
    level = 1 if text == "-1" else whole_number(text, maximum=9)
    if level is None:
        raise InvalidArgument(f'invalid compression level "{text}"', remedy="Write a number from 0 to 9.")
    return level


def _facility(text: str) -> int:
    if text in FACILITIES and text:
        return FACILITIES.index(text)
    if (number := whole_number(text, maximum=len(FACILITIES) - 1)) is not None:
        return number
    names = ", ".join(name for name in FACILITIES if name)
    raise InvalidArgument(f'syslog facility "{text}" is unknown', remedy=f"Facilities are {names}.")


def _format(text: str) -> str:
    if text not in FORMATS:
        raise InvalidArgument(
            f'syslog format "{text}" is unknown', remedy="Formats are rfc3164, rfc5424, rfc5424micro."
        )
    return text


def _names(text: str) -> tuple[str, ...]:
    return tuple(name.strip() for name in text.split(",") if name.strip())


_PARSERS: Final[Mapping[str, Callable[[str], Any]]] = {
    "max-size": _size, "max-file": _count, "compress": _flag, "mode": _is_blocking,
    "max-buffer-size": _buffer, "tag": _tag, "syslog-address": _syslog_address, "syslog-facility": _facility,
    "syslog-format": _format, "labels": _names, "env": _names, "gelf-address": _gelf_address,
    "gelf-compression-type": _compression, "gelf-compression-level": _level, "fluentd-address": _fluentd_address,
    "fluentd-async": _flag, "fluentd-async-connect": _flag, "fluentd-buffer-limit": _buffer,
    "fluentd-sub-second-precision": _flag, "labels-regex": checked_pattern, "env-regex": checked_pattern,
    "cache-disabled": _flag, "cache-max-size": _size, "cache-max-file": _count, "cache-compress": _flag,
    "splunk-url": _splunk_url, "splunk-token": _splunk_token, "splunk-format": _splunk_format,
    "splunk-capath": _absolute_path, "splunk-caname": _server_name, "splunk-insecureskipverify": _flag,
    "splunk-verify-connection": _flag, "splunk-gzip": _flag, "splunk-gzip-level": _gzip_level,
    "splunk-index-acknowledgment": _flag,
}  # fmt: skip
