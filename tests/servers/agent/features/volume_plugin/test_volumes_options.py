"""Tests the parsing of a volume's options from a compose file, and the error messages."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.agent.features.volume_plugin.volumes import OPTIONS, Volume, parse
from strongroom.cluster.protocol.errors import InvalidRequest


def test_service_name_is_the_only_required_volume_option() -> None:
    assert parse("shop_db", {"service": "db"}) == Volume(name="shop_db", service="db")


def test_volume_with_the_name_of_its_service_needs_no_option() -> None:
    assert parse("db", {}).service == "db"


def test_every_volume_option_is_parsed() -> None:
    given_options = {
        "service": "db",
        "uid": "999",
        "gid": "998",
        "mode": "0400",
        "wait": "5s",
        "allow-empty": "true",
        "signal": "SIGHUP",
        "on-change-restart": "true",
        "socket": "true",
        "label": "team=blue",
    }
    assert set(given_options) == set(OPTIONS)
    assert parse("v", given_options) == Volume(
        name="v",
        service="db",
        uid=999,
        gid=998,
        mode=0o400,
        wait_s=5,
        signal="HUP",
        restart=True,
        allow_empty=True,
        is_wait_given=True,
        socket=True,
        labels=("team=blue",),
    )


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"service": "db", "mode": "256"}, "in quotes"),  # what compose makes of 0400
        ({"service": "db", "mode": "4755"}, "in quotes"),
        ({"service": "db", "uid": "postgres"}, "uid takes a number"),
        ({"service": "db", "uid": "4294967295"}, "uid takes a number"),
        ({"service": "db", "wait": "600"}, "at most 60"),
        ({"service": "db", "signal": "HANGUP"}, "not a signal"),
        ({"service": "db", "on-change-restart": "always"}, "true"),
        ({"service": "../etc"}, "not a service's name"),
        ({"services": "db"}, "unknown option 'services'"),
        ({}, "name the service"),
    ],
)
def test_invalid_volume_option_is_refused_with_advice(options: dict[str, str], advice: str) -> None:
    with pytest.raises(InvalidRequest, match=advice):
        parse("shop_db", options)


def test_volume_without_a_name_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="without a name"):
        parse("0af1" * 16, {})


@given(
    st.dictionaries(st.sampled_from([*OPTIONS, "x"]), st.text(max_size=12)), st.text(max_size=70)
)
def test_random_volume_options_never_crash_the_parser(options: dict[str, str], name: str) -> None:
    try:
        volume = parse(name, options)
    except InvalidRequest:
        return
    assert 0 <= volume.mode <= 0o777
    assert 0 <= volume.wait_s <= 60
