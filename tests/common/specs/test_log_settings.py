"""Log drivers and their options: what they stand for, and what is refused by name."""

from functools import partial

import pytest

from pyswarm.common.specs.log_settings import (
    FACILITIES,
    LogSettings,
    complete_log_driver_problems,
    log_driver_problems,
    log_settings,
    tag_of,
    with_defaults,
)
from pyswarm.common.values.log_address import LogAddress
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import LogDriver

MIB = 1024 * 1024

cached = partial(LogSettings, max_file_bytes=20 * MIB, max_files=5, compresses_rotated_files=True)
"""The settings of a driver that forwards logs, with Docker's default cache."""


@pytest.mark.parametrize(
    ("driver", "options", "expected"),
    [
        pytest.param("", {}, LogSettings(), id="the default is json-file, limited"),
        pytest.param(
            "json-file", {"max-size": "10k", "max-file": "2"},
            LogSettings(max_file_bytes=10_000, max_files=2, line_overhead_bytes=70),
            id="rotation by size and count",
        ),
        pytest.param("json-file", {"max-size": "-1"}, LogSettings(max_file_bytes=0), id="no limit"),
        pytest.param("json-file", {"compress": "true"}, LogSettings(compresses_rotated_files=True), id="compressed"),
        pytest.param(
            "local", {},
            LogSettings(driver="local", max_file_bytes=20 * MIB, max_files=5, compresses_rotated_files=True),
            id="local has Docker's limits, and is compressed",
        ),
        pytest.param(
            "syslog",
            {"syslog-address": "udp://[::1]:1514", "syslog-facility": "local3", "syslog-format": "rfc5424", "tag": "x"},
            cached(
                driver="syslog", address=LogAddress("udp", host="::1", port=1514), facility=19,
                format="rfc5424", tag="x",
            ),
            id="a syslog elsewhere",
        ),
        pytest.param(
            "syslog", {"syslog-address": "tcp://logs", "mode": "non-blocking", "max-buffer-size": "4m"},
            cached(
                driver="syslog", address=LogAddress("tcp", host="logs", port=514), is_blocking=False,
                buffer_bytes=4 * MIB,
            ),
            id="its default port; never waiting for it",
        ),
        pytest.param(
            "gelf", {"gelf-address": "udp://logs", "gelf-compression-type": "none", "gelf-tcp-max-reconnect": "9"},
            cached(driver="gelf", address=LogAddress("udp", host="logs", port=12201), compression="none"),
            id="GELF",
        ),
        pytest.param(
            "fluentd", {},
            cached(driver="fluentd", address=LogAddress("tcp", host="localhost", port=24224)), id="fluentd here",
        ),
        pytest.param(
            "fluentd", {"fluentd-address": "logs:1", "fluentd-async": "true", "fluentd-buffer-limit": "2m"},
            cached(
                driver="fluentd", address=LogAddress("tcp", host="logs", port=1), is_blocking=False,
                buffer_bytes=2 * MIB, connects_async=True,
            ),
            id="a fluentd that may come later",
        ),
        pytest.param(
            "journald", {"labels": "a, b", "env": "C"}, cached(driver="journald", labels=("a", "b"), env=("C",)),
            id="fields for the journal",
        ),
    ],
)  # fmt: skip
def test_options_are_parsed_into_settings(driver: str, options: dict[str, str], expected: LogSettings) -> None:
    assert log_settings(LogDriver(driver, options)) == expected


@pytest.mark.parametrize(
    ("driver", "options", "message"),
    [
        ("awslogs", {}, "no log driver named 'awslogs' is registered"),
        ("json-file", {"max-sise": "1m"}, "unknown log opt 'max-sise' for json-file log driver"),
        ("journald", {"max-size": "1m"}, "unknown log opt 'max-size' for journald log driver"),
        ("none", {"max-size": "1m"}, "invalid logging opts for driver none"),
        ("json-file", {"max-size": "much"}, 'log opt max-size: "much" is not a size'),
        ("json-file", {"max-size": "0"}, 'log opt max-size: "0" is not a positive size'),
        ("json-file", {"max-file": "0"}, 'log opt max-file: invalid number of files "0"'),
        ("local", {"compress": "much"}, 'log opt compress: "much" is neither true nor false'),
        ("local", {"mode": "fast"}, 'log opt mode: logging mode "fast" is unknown'),
        ("local", {"max-buffer-size": "1m"}, "log opt max-buffer-size requires mode=non-blocking"),
        (
            "syslog",
            {"syslog-address": "tcp+tls://h"},
            'log opt syslog-address: invalid syslog address "tcp+tls://h"',
        ),
        ("syslog", {"syslog-address": "udp://h:x"}, 'log opt syslog-address: invalid syslog address "udp://h:x"'),
        ("syslog", {"syslog-address": "unix://h/p"}, 'log opt syslog-address: invalid syslog address "unix://h/p"'),
        ("splunk", {"splunk-url": "https://h"}, "log opt splunk-token is missing"),
        (
            "splunk",
            {"splunk-url": "https://h/services/collector?token=secret", "splunk-token": "t"},
            "log opt splunk-url: expected format scheme://dns_name_or_ip:port",
        ),
        (
            "splunk",
            {"splunk-url": "https://h", "splunk-token": "secret\n"},
            "log opt splunk-token: the token is empty, or contains spaces or non-ASCII characters",
        ),
        ("syslog", {"cache-disabled": "yes"}, 'log opt cache-disabled: "yes" is neither true nor false'),
        ("syslog", {"env-regex": "(a+)+"}, "log opt env-regex: the pattern '(a+)+' may take too long to match"),
        ("", {"syslog-format": "rfc3164"}, "unknown log opt 'syslog-format' for json-file log driver"),
        ("gelf", {}, "log opt gelf-address is missing"),
        ("gelf", {"gelf-address": "unix:///a"}, 'log opt gelf-address: invalid GELF address "unix:///a"'),
        ("fluentd", {"fluentd-async": "yes"}, 'log opt fluentd-async: "yes" is neither true nor false'),
        ("syslog", {"syslog-facility": "24"}, 'log opt syslog-facility: syslog facility "24" is unknown'),
        ("syslog", {"syslog-format": "xml"}, 'log opt syslog-format: syslog format "xml" is unknown'),
        ("syslog", {"tag": "{{.Nmae}}"}, "log opt tag: the placeholder {{.Nmae}} is unknown"),
        ("syslog", {"tag": "a\nb"}, "log opt tag: the tag contains unprintable characters"),
    ],
)
def test_unsupported_options_are_rejected_by_name(driver: str, options: dict[str, str], message: str) -> None:
    (problem,) = complete_log_driver_problems(LogDriver(driver, options))
    assert problem.message == message
    with pytest.raises(InvalidArgument, match=r".+") as raised:
        log_settings(LogDriver(driver, options))
    assert raised.value.message == message


def test_every_problem_is_reported() -> None:
    wanted = LogDriver("json-file", {"max-size": "x", "a": "", "b": ""})
    assert len(list(log_driver_problems(wanted))) == 3


def test_a_tag_names_the_container_and_its_image() -> None:
    tag = tag_of(
        "{{.DaemonName}}/{{.ImageName}}/{{ .Name }}/{{.ID}}/{{.FullID}}/{{.ImageID}}",
        container_id="0123456789abcdef", name="web.1.x", image_id="sha256:" + "e" * 64, image="nginx",
    )  # fmt: skip
    assert tag == "pyswarm/nginx/web.1.x/0123456789ab/0123456789abcdef/eeeeeeeeeeee"


def test_facilities_have_the_numbers_of_syslog() -> None:
    assert (FACILITIES.index("daemon"), FACILITIES.index("authpriv"), FACILITIES.index("local7")) == (3, 10, 23)


@pytest.mark.parametrize(
    ("wanted", "expected"),
    [
        (LogDriver(), LogDriver("syslog", {"tag": "node", "cache-max-file": "2"})),
        (LogDriver("", {"tag": "own"}), LogDriver("syslog", {"tag": "own", "cache-max-file": "2"})),
        (LogDriver("syslog", {"cache-max-file": "9"}), LogDriver("syslog", {"tag": "node", "cache-max-file": "9"})),
        (LogDriver("journald"), LogDriver("journald", {"cache-max-file": "2"})),
        (LogDriver("none"), LogDriver("none")),
    ],
)
def test_default_options_apply_to_the_default_driver_and_cache_options_to_any(
    wanted: LogDriver, expected: LogDriver
) -> None:
    assert with_defaults(wanted, LogDriver("syslog", {"tag": "node", "cache-max-file": "2"})) == expected


@pytest.mark.parametrize("wanted", [LogDriver("splunk"), LogDriver("", {"splunk-index": "web"})])
def test_a_request_may_leave_the_driver_and_required_options_to_the_node(wanted: LogDriver) -> None:
    assert list(log_driver_problems(wanted)) == []
    assert list(complete_log_driver_problems(wanted)) != []


def test_the_cache_has_its_own_options() -> None:
    options = {"cache-max-size": "1m", "cache-max-file": "2", "cache-compress": "0"}
    assert log_settings(LogDriver("journald", options)) == LogSettings(
        driver="journald", max_file_bytes=1_000_000, max_files=2, line_overhead_bytes=27
    )
    readable = [log_settings(LogDriver(name, {"cache-disabled": "true"})).is_readable for name in ("journald", "local")]
    assert readable == [False, True]
