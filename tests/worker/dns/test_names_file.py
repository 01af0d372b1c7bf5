"""The server's zone matches the worker's views, whatever sequence of updates led to them."""

import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.proto.model.network_views import Endpoint, NetworkService, NetworkSettings, NetworkViewUpdate
from pyswarm.worker.dns import answers, names_file, records, wire
from pyswarm.worker.dns.names_file import Reader, Writer, registered_clients
from pyswarm.worker.dns.zone import Zone
from pyswarm.worker.network.dns import entries
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates

SETTINGS = NetworkSettings("net", "10.0.0.0/24")
WORDS = st.sampled_from(["a", "b", "c"])
ADDRESSES = st.sampled_from(["10.0.0.2", "10.0.0.3", "10.0.0.4"])
ENDPOINTS = st.builds(Endpoint, ADDRESSES, st.just(1), WORDS, WORDS, st.tuples(WORDS), WORDS, st.booleans())
SERVICES = st.builds(NetworkService, WORDS, WORDS, st.just(""), st.tuples(WORDS), st.sampled_from(["", "10.0.0.9"]))
NETWORK_UPDATES = st.builds(
    NetworkViewUpdate,
    st.just("n"),
    st.sampled_from([None, SETTINGS]),
    st.tuples() | st.tuples(ENDPOINTS, ENDPOINTS),
    st.tuples() | st.tuples(SERVICES),
    gone_endpoints=st.tuples() | st.tuples(ADDRESSES),
    gone_services=st.tuples() | st.tuples(WORDS),
)
UPDATES = st.builds(NetworkUpdate, networks=st.tuples(NETWORK_UPDATES)) | st.just(NetworkUpdate(gone_networks=("n",)))

NETWORK = records.Network("n", "net", "10.0.0.0/24")


def all_answers(zone: Zone) -> dict[bytes, list[bytes]]:
    client_socket = zone.client("10.0.0.100")
    names = [prefix + word for prefix in (b"", b"tasks.") for word in (b"a", b"b", b"c")]
    decided = {name: answers.decide(client_socket, name, wire.A) for name in names} if client_socket else {}
    return {name: sorted(answer.values) for name, answer in decided.items() if answer is not None}


def service(name: str, last: int) -> records.Service:
    return records.Service("n", name, name, virtual_address=f"10.0.0.{last}")


@pytest.mark.long
@settings(max_examples=examples(50))
@given(st.lists(st.tuples(UPDATES, st.booleans()), max_size=12))
def test_tasks_addresses_and_aliases_that_are_gone_never_answer(steps: list[tuple[NetworkUpdate, bool]]) -> None:
    views = Views()
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        patch.setattr(names_file, "SLACK_BYTES", 0)
        path = Path(folder, "names.log")
        writer, reader = Writer(path, lambda: entries.records_of_views(views)), Reader(path)
        for update, is_asked in [*steps, (NetworkUpdate(), True)]:
            views, changes = apply_updates(views, [update])
            writer.append(entries.records_of_changes(changes))
            if is_asked:
                fresh = Zone()
                for record in entries.records_of_views(views):
                    fresh.apply(record)
                assert all_answers(reader.zone()) == all_answers(fresh)
        writer.close()
        reader.close()


@pytest.mark.long
def test_a_change_appends_one_line_and_a_compacted_file_is_not_read_again(tmp_path: Path) -> None:
    path, last = tmp_path / "names.log", 2
    writer, reader = Writer(path, lambda: [NETWORK, service("a", last)]), Reader(path)
    writer.append([])
    zone, sizes = reader.zone(), []

    for step in range(2_000):
        last = step % 200
        writer.append([service("a", last)])
        sizes.append(path.stat().st_size)
        assert reader.zone() is zone

    assert sizes[1] - sizes[0] == len(records.to_lines([service("a", 1)]))
    assert sizes[-1] < max(sizes) < names_file.SLACK_BYTES + 500
    assert all_answers(zone)[b"a"] == [bytes([10, 0, 0, 199])]
    writer.remove()
    assert all_answers(reader.zone()) == {}


def test_only_complete_lines_count_and_a_damaged_one_affects_no_other(tmp_path: Path) -> None:
    path = tmp_path / "names.log"
    writer, reader = Writer(path, lambda: [NETWORK, records.ClientRegistration("c", "10.0.0.5")]), Reader(path)
    writer.append([])
    writer.close()
    line = records.to_lines([service("a", 7)]).replace(b"]\n", b',"of a later version"]\n')

    with path.open("ab", buffering=0) as file:
        file.write(b'{]\n["service","gone","x","x"]\n' + line[:20])
        assert all_answers(reader.zone()) == {}
        file.write(line[20:])
        assert all_answers(reader.zone())[b"a"] == [bytes([10, 0, 0, 7])]
    assert list(registered_clients(path)) == ["c"]
    reader.close()
