"""Contexts on disk, the choice among them, and the commands that need no cluster."""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from lib.pki.cluster_ca import DAY, ClusterCA
from msgspec.structs import replace

from pyswarm.cli.contexts.addresses import parse_address
from pyswarm.cli.contexts.certificates import Renewal, csr_for, renewal_need
from pyswarm.cli.contexts.connector import expiry_warning, explain_failure
from pyswarm.cli.contexts.credentials import Credentials, format_credentials, parse_credentials
from pyswarm.cli.contexts.dialer import NoManagerAnswered
from pyswarm.cli.contexts.store import ContextConfig, create_context, load_context, remove_context, set_current_context
from pyswarm.cli.settings import SelectedContext, config_directory, select_settings
from pyswarm.common.pki.csr import make_csr
from pyswarm.proto.errors import AlreadyExists, Unreachable


@pytest.fixture
def prod(credentials: Credentials) -> ContextConfig:
    create_context("prod", config := ContextConfig(credentials=credentials))
    return config


def test_precedence(prod: ContextConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    def chosen(root: str = "/", host: str = "", context: str = "") -> str:
        settings = select_settings(root=root, host=host, context=context)
        return settings.context.name if settings.context else settings.host

    assert chosen() == ""
    set_current_context("prod")
    assert (chosen(), chosen(root="/lab/m1"), chosen(context="default")) == ("prod", "", "")
    monkeypatch.setenv("PYSWARM_CONTEXT", "variable")
    assert chosen() == chosen(root="/lab/m1") == "variable"
    monkeypatch.setenv("PYSWARM_CREDENTIALS", "")
    assert chosen() == "PYSWARM_CREDENTIALS"
    monkeypatch.setenv("PYSWARM_HOST", "m2")
    assert (chosen(), chosen(context="flag"), chosen(host="m1", context="flag")) == ("m2", "flag", "m1")


def test_an_empty_xdg_variable_does_not_select_the_working_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"PYSWARM_CONFIG": "", "XDG_CONFIG_HOME": "", "HOME": "/home/ann"}.items():
        monkeypatch.setenv(name, value)
    assert config_directory() == Path("/home/ann/.config/pyswarm")


def test_a_context_is_private(prod: ContextConfig, config: Path, pyswarm: Any) -> None:
    load_context(SelectedContext("prod")).learn(user="ann")
    assert {path.stat().st_mode & 0o777 for path in (config, *config.rglob("*"))} == {0o700, 0o600}
    (config / "contexts/prod/context.json").chmod(0o644)
    assert "chmod 600" in pyswarm.run("context", "inspect", "prod").err


def test_of_concurrent_creations_exactly_one_wins(credentials: Credentials, config: Path) -> None:
    def create(key_pem: str) -> str:
        try:
            return create_context("prod", ContextConfig(credentials=replace(credentials, key_pem=key_pem))).key_pem
        except AlreadyExists:
            return ""

    with ThreadPoolExecutor(8) as pool:
        winners = list(filter(None, pool.map(create, [make_csr()[0] for _ in range(8)])))
    assert winners == [load_context(SelectedContext("prod")).key_pem]
    assert [path.name for path in (config / "contexts").iterdir()] == ["prod"]


def test_concurrent_commands_never_read_a_partial_file(prod: ContextConfig) -> None:
    load_context(SelectedContext("prod")).learn(user="first")

    def command(number: int) -> str:
        context = load_context(SelectedContext("prod"))
        user = context.learned.user
        context.learn(user=str(number) * 5000)
        return user

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(command, range(24)))


def test_a_running_command_cannot_affect_a_newer_context(prod: ContextConfig, credentials: Credentials) -> None:
    running = load_context(SelectedContext("prod"))
    remove_context("prod")
    running.learn(user="stale")
    create_context("prod", ContextConfig(credentials=replace(credentials, key_pem=make_csr()[0])))
    running.learn(roots_pem="stale")
    assert load_context(SelectedContext("prod")).roots_pem == credentials.roots_pem


def test_what_cannot_be_written_is_kept_in_memory(credentials: Credentials, config: Path) -> None:
    config.write_text("not a directory")
    context = load_context(SelectedContext("CI", format_credentials(credentials)))
    context.learn(managers=("m2:2377", "-oBad:1"), preferred="m2:2377")
    assert list(map(str, context.addresses)) == ["m2:2377", "127.0.0.1:1"]


def test_contexts_are_listed_chosen_and_removed(prod: ContextConfig, pyswarm: Any, config: Path) -> None:
    assert pyswarm.ok("context", "use", "prod") == "prod\n"
    listed = pyswarm.ok("--root", "/", "context", "ls").splitlines()
    assert [line.split() for line in listed[1:]] == [["default", "root", "this", "node"], ["prod", "*", "127.0.0.1:1"]]
    assert pyswarm.ok("--root", "/", "context", "show") == "prod\n"
    inspected = pyswarm.ok("context", "inspect", "prod")
    assert json.loads(inspected)[0]["Managers"] == ["127.0.0.1:1"]
    assert "PRIVATE" not in inspected
    assert pyswarm.ok("context", "rm", "prod") == "prod\n"
    assert [path.name for path in config.rglob("*")] == ["contexts"]


def test_a_damaged_context_is_reported_and_can_be_removed(prod: ContextConfig, pyswarm: Any, config: Path) -> None:
    file = config / "contexts/prod/context.json"
    file.write_bytes(file.read_bytes()[:100])
    assert "is damaged" in pyswarm.fails("--context", "prod", "service", "ls")
    assert "is damaged" in pyswarm.ok("context", "ls")
    pyswarm.ok("--context", "prod", "context", "rm", "prod")


def test_an_update_keeps_the_key(prod: ContextConfig, pyswarm: Any) -> None:
    pyswarm.ok("context", "update", "prod", "--address", "m9", "--via", "ssh://me@b")
    moved = replace(prod.credentials, addresses=("m9:2377",))
    assert load_context(SelectedContext("prod")).config == ContextConfig(credentials=moved, via="ssh://me@b")
    line = pyswarm.ok("context", "update", "--address", "m9", PYSWARM_CREDENTIALS=format_credentials(prod.credentials))
    assert parse_credentials(line, source="") == moved


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("context create prod ssh://m1", "context prod already exists"),
        ("context create ../a ssh://m1", "invalid context name"),
        ("context create Default ssh://m1", "reserved"),
        ("context create a m1", "exactly one of"),
        ("context create a --invitation x", "requires the address"),
        ("context create a --invitation x m1", "invalid invitation"),
        ("context create a --invitation x --via b m1", "invalid ssh destination"),
        ("context create a --credentials SWMCRD-1-secret", "takes a file"),
        ("context create a --user=-x ssh://m1", "invalid user name"),
        ("context use a", "no such context: a"),
        ("context rm ..", "invalid context name"),
        ("context update prod", "nothing to update"),
        ("context update prod --root-digest abc", "invalid root digest"),
        ("context export --docker out", "no context is in use"),
        ("--context a node ls", "no such context: a"),
        ("--context prod image push --cluster web", "acts on the local machine, not on context prod"),
        ("--context prod leave --force", "pyswarm --context default"),
        ("--context prod volume prune -f", "acts on the local machine, not on context prod"),
    ],
)
def test_bad_input_changes_nothing(prod: ContextConfig, pyswarm: Any, config: Path, line: str, cause: str) -> None:
    before = sorted(config.rglob("*"))
    assert cause in pyswarm.fails(*shlex.split(line))
    assert sorted(config.rglob("*")) == before


def test_when_no_manager_answers_the_remedy_covers_a_changed_port(prod: ContextConfig) -> None:
    failure = NoManagerAnswered({parse_address("192.0.2.1:3377"): Unreachable("refused", remedy="Is it running?")})
    remedy = explain_failure(load_context(SelectedContext("prod")), failure).remedy
    assert remedy.startswith("Is it running?")
    assert "`pyswarm context update prod --address HOST:PORT`" in remedy
    assert explain_failure(load_context(SelectedContext("prod")), failure, can_update=False).remedy == "Is it running?"


def test_a_missing_ci_secret_does_not_fall_back(pyswarm: Any, control: Any) -> None:
    assert "PYSWARM_CREDENTIALS is empty" in pyswarm.fails("service", "ls", PYSWARM_CREDENTIALS="")


def test_when_a_certificate_is_renewed(ca: ClusterCA, credentials: Credentials) -> None:
    certificate = ca.sign(csr_for(credentials.key_pem), "ann", expiry_seconds=30 * DAY)

    def need(days: float, pem: str = certificate, roots: str = credentials.roots_pem, failed: float = -9) -> Renewal:
        now, failed_at = ca.now + days * DAY, ca.now + failed * DAY
        return renewal_need(pem, key_pem=credentials.key_pem, roots_pem=roots, failed_at=failed_at, now=now)

    assert (need(14), need(16), need(30)) == (Renewal.NOT_DUE, Renewal.DUE, Renewal.REQUIRED)
    assert (need(16, failed=15.99), need(16, failed=15.9)) == (Renewal.NOT_DUE, Renewal.DUE)
    assert need(1, pem="") == need(1, roots=ClusterCA().root.certificate_pem) == need(31, failed=31) == Renewal.REQUIRED


def test_the_warning_begins_14_days_before_the_user_expires() -> None:
    assert expiry_warning("ann", 20 * DAY, now=5.9 * DAY) == expiry_warning("ann", 0, now=DAY) == ""
    assert expiry_warning("ann", 20 * DAY, now=6 * DAY).startswith("user ann expires on 1970-01-21.")
