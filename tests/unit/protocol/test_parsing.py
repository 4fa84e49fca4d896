"""Tests parsing user input: durations, times, paths and addresses."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.protocol.addresses import api_address, join_address
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.parsing import duration_s, moment, path


@pytest.fixture
def in_tokyo(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "JST-9")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        *(("30", 30), ("30s", 30), ("500ms", 0.5), ("2m", 120), ("1.5h", 5400), ("7d", 604_800)),
        *(("1h30m", 5400), ("1d2h3m4s5ms", 93_784.005), ("0s", 0)),
    ],
)
def test_duration_text_is_parsed_into_seconds(text: str, seconds: float) -> None:
    assert duration_s(text) == seconds


@pytest.mark.parametrize("text", ["", "s", "1m1h", "1h 30m", "PT1H", "-1s", "1s1s", "\u0661s"])
def test_malformed_duration_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match="1h30m"):
        duration_s(text)


@pytest.mark.usefixtures("in_tokyo")
def test_time_without_a_zone_is_local() -> None:
    assert moment("2026-12-18T10:00") == moment("2026-12-18T01:00Z")
    assert moment("2026-12-18") == moment("2026-12-17T15:00Z")
    assert moment("2026-12-18T10:00+01:00") == moment("2026-12-18T09:00Z")


def test_path_is_made_absolute_and_tilde_is_expanded(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("HOME", "/srv/alice")
    monkeypatch.chdir(tmp_path)
    assert path("~/srv") == Path("/srv/alice/srv")
    assert path("srv") == tmp_path / "srv"


@pytest.mark.parametrize("text", ["", " ", "$HOME/srv", "/a\0b"])
def test_blank_path_or_path_with_variable_or_nul_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match="path"):
        path(text)


def test_api_and_join_addresses_get_their_default_ports() -> None:
    assert api_address("10.0.0.1") == "10.0.0.1:7443"
    assert join_address(" m1 ") == "m1:7444"
    assert join_address("[::1]:1") == "[::1]:1"


@pytest.mark.parametrize("text", ["0", "0:7444", "0.0", "[::]", "[::ffff:0.0.0.0]:1"])
def test_wildcard_join_address_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match="one machine"):
        join_address(text)


@pytest.mark.parametrize(("text", "message"), [("https://m1", "https://"), ("m1,m2", "HOST:PORT")])
def test_url_or_list_is_refused_as_api_address(text: str, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message):
        api_address(text)
