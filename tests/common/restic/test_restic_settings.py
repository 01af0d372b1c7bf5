"""Target URLs, credentials, retention policies, and the secrecy of errors."""

from dataclasses import replace

import pytest

from pyswarm.common.restic import commands
from pyswarm.common.restic.failures import RepositoryMissing, SnapshotVanished, explain_failure, is_permanent_failure
from pyswarm.common.restic.output import ResticSnapshot, parse_error_line
from pyswarm.common.restic.repository import Repository, check_credentials, check_target_url, parse_credentials
from pyswarm.common.restic.retention import expired_snapshots
from pyswarm.common.values.keep_policy import parse_keep
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument

S3 = Repository("s3:h/bucket", "cluster", "hunter1", {"AWS_ACCESS_KEY_ID": "ID", "AWS_SECRET_ACCESS_KEY": "hunter2"})
AZURE = Repository(
    "azure:box:/", "cluster", "p", {"AZURE_ACCOUNT_NAME": "shop", "AZURE_ACCOUNT_SAS": "sr=c&sig=hunter3"}
)


@pytest.mark.parametrize("url", ["/mnt/a b@c", "s3:s3.amazonaws.com/bkt/p", "s3:http://[::1]:90/bkt", "azure:box:/"])
def test_supported_urls_are_accepted(url: str) -> None:
    check_target_url(url)


@pytest.mark.parametrize(
    "url", ["", "-r", "dir", "rclone:a:b", "s3:https://u:hunter2@h/bkt", "s3://bucket/dir", "s3:h", "/a/../b", "/a\n"]
)
def test_other_urls_are_refused_without_being_quoted(url: str) -> None:
    with pytest.raises(InvalidArgument) as raised:
        check_target_url(url)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("azure:c:/p", "3 to 63"),
        ("azure:Hunter2:/", "lowercase"),
        ("azure:box", 'lacks ":/"'),
        ("azure:box:prod", 'lacks ":/"'),
        ("azure:box:/a b", "prefix"),
        ("s3:host", "lacks the bucket"),
        ("s3:https://host/", "lacks the bucket"),
        ("s3:host/b", "at least 3"),
        ("s3:ho st/bucket", "host"),
        ("s3:host/bucket/100%", "prefix"),
        ("backups", "not an S3 bucket"),
    ],
)
def test_a_refused_url_has_its_reason(url: str, reason: str) -> None:
    with pytest.raises(InvalidArgument) as raised:
        check_target_url(url)
    assert reason in raised.value.message
    assert "Hunter2" not in str(raised.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_credentials_are_read_as_editors_and_shells_write_them(encoding: str) -> None:
    text = "# keys\r\nexport AWS_ACCESS_KEY_ID='a #b' # id\r\n\r\n AWS_SECRET_ACCESS_KEY = c#d== # secret\r\n"
    assert parse_credentials(text.encode(encoding)) == {"AWS_ACCESS_KEY_ID": "a #b", "AWS_SECRET_ACCESS_KEY": "c#d=="}


@pytest.mark.parametrize(
    "content",
    [
        b"RESTIC_PASSWORD_COMMAND=hunter2",
        b"LD_PRELOAD=x",
        b"PATH=x",
        b"hunter2==",
        b'AZURE_ACCOUNT_KEY="hunter2',
        b"\xff",
    ],
)
def test_other_credentials_are_refused_without_being_quoted(content: bytes) -> None:
    with pytest.raises(InvalidArgument) as raised:
        parse_credentials(content)
    assert "hunter2" not in str(raised.value)


def test_a_comment_or_a_typographic_quote_does_not_become_part_of_a_value() -> None:
    assert parse_credentials(b"AWS_SESSION_TOKEN=  # none") == {"AWS_SESSION_TOKEN": ""}
    with pytest.raises(InvalidArgument, match="typographic quotes"):
        parse_credentials("AZURE_ACCOUNT_KEY=\u201cabc\u201d".encode())


def test_restic_gets_no_settings_of_the_daemon_and_no_instance_role() -> None:
    assert "RESTIC_PASSWORD_COMMAND" not in commands.environment(S3, {"RESTIC_PASSWORD_COMMAND": "x"})
    with pytest.raises(InvalidArgument, match="AWS_ACCESS_KEY_ID"):
        commands.environment(Repository(S3.url, "cluster", "p"), {})


@pytest.mark.parametrize("version", [(0, 14), (0, 15)])
def test_another_azure_cloud_needs_a_restic_that_reads_its_suffix(version: tuple[int, int]) -> None:
    def with_suffix(repository: Repository, suffix: str) -> Repository:
        return replace(repository, credentials={**repository.credentials, "AZURE_ENDPOINT_SUFFIX": suffix})

    with pytest.raises(FailedPrecondition, match=f"restic 0.{version[1]} .* ignores AZURE_ENDPOINT_SUFFIX"):
        commands.check_supported(with_suffix(AZURE, "core.chinacloudapi.cn"), version)
    commands.check_supported(with_suffix(AZURE, "core.chinacloudapi.cn"), (0, 16))
    for unaffected in (AZURE, with_suffix(AZURE, "core.windows.net"), with_suffix(S3, "core.chinacloudapi.cn")):
        commands.check_supported(unaffected, version)


def test_a_restic_that_was_built_without_azure_is_named() -> None:
    error = explain_failure(AZURE, "snapshots", 1, ["Fatal: parsing repository location failed: invalid backend"])
    assert "built without Azure" in error.message
    assert "/usr/local/bin/restic" in error.remedy


def test_a_container_token_that_cannot_create_a_repository_is_explained() -> None:
    lines = ["Fatal: create repository at azure:box:/cluster failed: ErrorCode=AuthorizationFailure"]
    assert "restic 0.17.2" in explain_failure(AZURE, "init", 1, lines).remedy
    assert "restic 0.17.2" not in explain_failure(AZURE, "backup", 1, lines).remedy


@pytest.mark.parametrize(
    ("line", "text"),
    [
        (
            rb'{"message_type":"exit_error","code":1,"message":"Load(\u003cdata/1\u003e)\nagain"}',
            "Load(<data/1>) again",
        ),
        (b'{"message_type":"error","error":{"message":"no access"},"item":"/rows"}', "/rows: no access"),
        (b'{"message_type":"error","error":{"Op":"open","Err":5},"item":"/rows"}', None),
        (b"Fatal: {", None),
    ],
)
def test_errors_that_newer_versions_print_as_json_become_text(line: bytes, text: str | None) -> None:
    assert parse_error_line(line + b"\n") == (text or line.decode())


def test_errors_contain_no_secrets() -> None:
    error = explain_failure(S3, "init", 1, ['hunter1 hunter2 "https://h/x?sig=hunter3"'])
    assert "hunter" not in f"{error} {S3!r}"


@pytest.mark.parametrize("cause", ["input/output error", "Access Denied.", "dial tcp: no such host"])
def test_a_read_error_is_not_a_missing_repository(cause: str) -> None:
    lines = [f"Fatal: unable to open config file: {cause}", "Is there a repository at the following location?"]
    assert not isinstance(explain_failure(S3, "snapshots", 1, lines), RepositoryMissing)


@pytest.mark.parametrize(
    ("cause", "has_vanished"), [("The specified key does not exist.", True), ("dial tcp: no such host", False)]
)
def test_a_snapshot_has_vanished_only_if_the_store_says_so(cause: str, has_vanished: bool) -> None:
    line = f"Load(<snapshot/48a87887f7>, 0, 0) returned error, retrying after 1.3s: {cause}"
    assert isinstance(explain_failure(S3, "snapshots", None, [line]), SnapshotVanished) == has_vanished


def test_a_missing_bucket_is_a_missing_repository_although_restic_retries() -> None:
    line = "Stat(<config/>) returned error, retrying after 2.4s: Stat: The specified bucket does not exist"
    assert is_permanent_failure(line)
    assert isinstance(explain_failure(S3, "snapshots", None, [line]), RepositoryMissing)


@pytest.mark.parametrize(("path", "is_volume"), [("volumes/data-1", True), ("cluster", False)])
def test_a_volume_without_a_repository_may_never_have_been_backed_up(path: str, is_volume: bool) -> None:
    lines = ["Fatal: unable to open config file: stat config: no such file or directory"]
    error = explain_failure(replace(S3, path=path), "snapshots", 1, lines)
    assert isinstance(error, RepositoryMissing)
    assert ("never have been backed up" in error.remedy) == is_volume


@pytest.mark.parametrize("text", ["", "daily", "daily=-1", "daily=0", "daily=1,daily=2", "--prune=1"])
def test_invalid_retention_policies_are_refused(text: str) -> None:
    with pytest.raises(InvalidArgument):
        parse_keep(text)


@pytest.mark.parametrize(
    ("policy", "expired"), [("last=2", "abc"), ("daily=3", "ad"), ("monthly=9", "bcd"), ("last=1, weekly=2", "acd")]
)
def test_each_rule_keeps_the_newest_backup_of_its_periods(policy: str, expired: str) -> None:
    times = {"a": "01-31T10", "b": "02-01T10", "c": "02-02T10", "d": "02-05T10", "e": "02-05T11"}
    backups = [ResticSnapshot(name, f"2026-{time}:00:00.123456789Z") for name, time in times.items()]
    a_year_later = backups[-1].created_at + 365 * 86_400
    assert "".join(each.id for each in expired_snapshots(backups, parse_keep(policy), now=a_year_later)) == expired


def test_missing_credentials_name_the_flag() -> None:
    with pytest.raises(InvalidArgument, match="missing or incomplete") as refused:
        check_credentials(S3.url, {})
    assert "--credentials" in refused.value.remedy
