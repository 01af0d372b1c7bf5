"""Parsing of a client's Solve options and file listings, and the status messages that it gets."""

import stat
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.common.dockerfile.location import SourceLocation
from pyswarm.engine.buildkit.cache import filter_records
from pyswarm.engine.buildkit.file_listing import FileFilter, go_mode, index_of, unix_mode
from pyswarm.engine.buildkit.solve_request import (
    SolveOptions,
    Source,
    definition_of,
    is_remote_context,
    parse_solve_request,
)
from pyswarm.engine.buildkit.status import Vertexes, status_of_error
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

LINK, FOLDER = go_mode(stat.S_IFLNK), go_mode(stat.S_IFDIR)


def parsed(
    options: dict[str, str], inputs: dict[str, buildkit.Definition] | None = None, **solve_fields: object
) -> SolveOptions:
    frontend_request = buildkit.GatewaySolveRequest(
        Frontend="dockerfile.v0", FrontendOpt=options, FrontendInputs=inputs
    )
    return parse_solve_request(buildkit.SolveRequest(Session="own", **solve_fields), frontend_request, "key")


def test_frontend_options_become_build_options() -> None:
    options = {"no-cache": "a,b", "ulimit": "nofile=1:2", "add-hosts": "db=10.0.0.5", "label:k": "v", "shm-size": "9"}
    exporters = [buildkit.Exporter(Type="moby", Attrs={"name": "a,b", "push": "true"}), buildkit.Exporter(Type="tar")]
    solve_options = parsed(
        options | {"attest:provenance": "mode=min,inline-only=true", "vcs:source": "x"}, Exporters=exporters
    )
    request = solve_options.request
    assert (request.no_cache, request.no_cache_stages, request.tags) == (False, ["a", "b"], ["a", "b"])
    assert (request.ulimits[0].hard, request.extra_hosts, request.shm_bytes) == (2, ["db:10.0.0.5"], 9)
    assert (solve_options.exports, solve_options.warnings, request.exports_files, request.no_image) == (
        {1: "tar"},
        (),
        True,
        False,
    )
    assert parsed({"no-cache": ""}).request.no_cache
    dated = parsed({}, ExporterDeprecated="moby", ExporterAttrsDeprecated={"source-date-epoch": "7"})
    assert dated.request.arguments == {"SOURCE_DATE_EPOCH": "7"}


def test_contexts_are_the_clients_directories_addresses_or_other_targets() -> None:
    options = {"context:a": "local:a", "local-sessionid:a": "shared", "context:b": "input:b"}
    solve_options = parsed(options, {"b": definition_of("sha256:1")})
    assert solve_options.directories == {"": Source("own", "context"), "a": Source("shared", "a")}
    assert solve_options.request.named_contexts["b"].address == "docker-image://sha256:1"
    assert parsed({"context": "https://example.org/a.git"}).dockerfile is None
    assert parsed({"context": "https://example.org/a.git", "dockerfilekey": "d"}).dockerfile == Source("own", "d")


@pytest.mark.parametrize(
    ("options", "solve_fields", "words"),
    [
        ({"requestid": "frontend.lint"}, {}, "--check"),
        ({"cgroup-parent": "/x"}, {}, "--cgroup-parent"),
        ({"attest:sbom": ""}, {}, "--sbom=false"),
        ({"context:a": "input:a"}, {}, "is LLB"),
        ({"shm-size": "9" * 30}, {}, "shm-size"),
        ({}, {"Definition": definition_of("x")}, "LLB and frontends"),
        ({}, {"SourcePolicySession": "p"}, "policies"),
        ({}, {"Entitlements": ["security.insecure"]}, "security.insecure"),
        ({}, {"ExporterDeprecated": "oci"}, "type=oci"),
        ({}, {"ExporterDeprecated": "image", "ExporterAttrsDeprecated": {"push": "true"}}, "does not support push"),
        ({}, {"ExporterDeprecated": "moby", "ExporterAttrsDeprecated": {"annotation.a": "b"}}, "annotation.a"),
    ],
)
def test_unsupported_options_are_rejected_by_name(
    options: dict[str, str], solve_fields: dict[str, object], words: str
) -> None:
    with pytest.raises(InvalidArgument, match=words):
        parsed(options, **solve_fields)


def test_only_a_single_git_or_http_source_is_a_remote_context() -> None:
    source = buildkit.Op(source=buildkit.SourceOp(identifier="git://example.org/a.git")).SerializeToString()
    graphs = [buildkit.Definition(def_=each) for each in ([source, b""], [source, b"", b"", b""], [b"\xff", b""])]
    assert [is_remote_context(each) for each in (*graphs, definition_of("x"))] == [True, False, False, False]


def test_an_option_without_effect_causes_a_warning() -> None:
    caches = buildkit.CacheOptions(
        Exports=[buildkit.CacheOptionsEntry(Type="inline")],
        Imports=[buildkit.CacheOptionsEntry(Type="registry"), buildkit.CacheOptionsEntry(Type="s3")],
    )
    warnings = parsed({"novel": "1"}, Cache=caches).warnings
    assert [each[:20] for each in warnings] == ["--cache-to type=inli", "--cache-from type=s3", "unknown option novel"]


_NAMES = ["add-hosts", "ulimit", "shm-size", "context", "context:", "context:a", "attest:sbom", "no-cache", "filename"]
_TEXTS = st.lists(st.sampled_from(["local:", "input:", "=", ":", ",", '"', "-", "~=", "id", "1"]) | st.text(max_size=3))


@settings(max_examples=examples(30))
@given(st.dictionaries(st.sampled_from(_NAMES), _TEXTS.map("".join)))
def test_arbitrary_options_and_filters_raise_only_invalid_argument(options: dict[str, str]) -> None:
    with suppress(InvalidArgument):
        parsed(options)
    with suppress(InvalidArgument):
        filter_records([pb.BuildCacheRecord(id="1")], list(options.values()))


@settings(max_examples=examples(30))
@given(st.sampled_from([stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO, stat.S_IFCHR]), st.integers(0, 0o7777))
def test_go_file_modes_round_trip(kind: int, rights: int) -> None:
    assert unix_mode(go_mode(kind | rights)) == kind | rights


@pytest.mark.parametrize(
    ("only", "followed"),
    [(["/a/*.go", "b/"], ["a/*.go", "b"]), (["a/**/b", "c/grün"], ["a", "c"]), (["a", "."], []), (["a", "!b"], [])],
)
def test_followpaths_widens_patterns_that_clients_may_interpret_differently(
    only: list[str], followed: list[str]
) -> None:
    assert FileFilter(only=only).headers() == [("followpaths", each) for each in followed]


def test_symlinks_resolve_within_the_listing_and_loops_do_not() -> None:
    links = {b"up": b"../../d/f", b"d/abs": b"/up", b"loop": b"loop", b"out": b"/etc/passwd"}
    files = [buildkit.Stat(path=b"d", mode=FOLDER), buildkit.Stat(path=b"d/f")]
    files += [buildkit.Stat(path=path, mode=LINK, linkname=link) for path, link in links.items()]
    assert [index_of(path, files) for path in ("up", "d/abs", "loop", "out", "d")] == [1, 1, None, None, None]


@settings(max_examples=examples(30))
@given(st.lists(st.tuples(st.text("a/.", max_size=4), st.sampled_from([0, LINK, FOLDER]), st.text("a/.", max_size=4))))
def test_link_resolution_terminates_for_any_list(listed: list[tuple[str, int, str]]) -> None:
    files = [buildkit.Stat(path=path.encode(), mode=mode, linkname=link.encode()) for path, mode, link in listed]
    assert index_of("a", files) in (None, *range(len(files)))
    assert set(FileFilter(["ü"]).included_indexes(files)) <= set(range(len(files)))


def test_a_name_longer_than_any_path_is_not_followed() -> None:
    assert index_of("a/" * 3000 + "../" * 3000 + "f", [buildkit.Stat(path=b"f")]) is None


def test_running_vertexes_are_cancelled_and_unnamed_steps_are_hidden() -> None:
    steps = Vertexes("build")
    assert steps.update(pb.BuildProgress(step=1)) is None
    (begun,) = steps.update(pb.BuildProgress(step=2, name="RUN", at=1.5)).vertexes
    (ended,) = steps.cancel_all(2).vertexes
    assert (ended.digest, ended.started.nanos, ended.error) == (begun.digest, 500_000_000, "context canceled")


def test_an_error_keeps_its_own_excerpt_where_the_client_cannot_show_one() -> None:
    error = SourceLocation("Dockerfile", 1, ("FORM x",)).error("unknown instruction", "Write FROM.")
    assert status_of_error(error, "Dockerfile", b"FORM x").message == "unknown instruction\nWrite FROM."
    assert status_of_error(error, "Dockerfile") == buildkit.Status(code=2, message=str(error))
