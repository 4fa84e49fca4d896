"""Which etcd versions a manager accepts, given the version of its data and of its peers."""

import re
from pathlib import Path

import pytest

from strongroom.cluster import config
from strongroom.cluster.engine.etcd_version import (
    Minor,
    accept_version,
    parse_cluster_version,
    require_compatible,
)
from strongroom.cluster.manager.reporting.etcd_findings import version_findings
from strongroom.cluster.protocol.errors import Unavailable


@pytest.mark.parametrize("version", [(3, 4, 22), (3, 5, 6), (3, 5, 16), (3, 6, 0), (3, 7, 0)])
def test_supported_etcd_versions_are_accepted(version: tuple[int, int, int]) -> None:
    assert accept_version(version) == ".".join(map(str, version))


@pytest.mark.parametrize(
    ("version", "why"),
    [
        ((3, 3, 27), "too old"),
        ((3, 4, 21), "lose data .* 3.4.22 or later"),
        ((3, 5, 0), "lose data .* 3.5.6 or later"),
        ((3, 5, 5), "lose data .* 3.5.6 or later"),
        ((3, 8, 1), "not tested .* `--allow-untested-etcd 3.8`"),
        ((4, 0, 0), "not tested .* `--allow-untested-etcd 4.0`"),
    ],
)
def test_old_buggy_or_untested_etcd_versions_are_refused(
    version: tuple[int, int, int], why: str
) -> None:
    with pytest.raises(Unavailable, match=why):
        accept_version(version)


def test_config_line_suggested_by_the_error_message_allows_an_untested_etcd_version(tmp_path: Path):
    """The error suggests editing manager.toml, as operators cannot pass flags under systemd."""
    with pytest.raises(Unavailable) as refusal:
        accept_version((3, 10, 1))
    (line,) = re.findall(r"`([^`]+)` in manager\.toml", refusal.value.message)
    file = tmp_path / "manager.toml"
    file.write_text(line)
    settings = config.load(file, {"name": "m1", "advertise": "127.0.0.1"})
    assert accept_version((3, 10, 1), settings.allow_untested_etcd) == "3.10.1"


def test_allow_untested_etcd_setting_permits_only_the_specified_version() -> None:
    assert accept_version((3, 8, 1), "3.8") == "3.8.1"
    assert accept_version((3, 7, 1), "3.7") == "3.7.1"  # as releases up to 0.7.0 required
    for version, allowed in (((3, 8, 0), "3.7"), ((3, 3, 27), "3.3"), ((3, 5, 2), "3.5")):
        with pytest.raises(Unavailable):
            accept_version(version, allowed)


@pytest.mark.parametrize(
    ("version", "stored", "of_peers", "why"),
    [
        ("3.6.14", (3, 4), None, "first run etcd 3.5"),
        ("3.6.14", None, (3, 4), "first run etcd 3.5"),
        ("3.6.14", (3, 4), (3, 5), "first run etcd 3.5"),
        ("3.7.1", (3, 4), None, "first run etcd 3.5"),
        ("3.5.30", (3, 6), None, "install etcd 3.6"),
        ("3.5.30", (3, 6), (3, 5), "install etcd 3.6"),
        ("3.4.23", (3, 4), (3, 5), "install etcd 3.5"),
        ("3.4.23", None, (3, 5), "install etcd 3.5"),
        ("3.5.30", (3, 4), (3, 6), "replace-a-manager"),
    ],
)
def test_skipping_an_etcd_version_or_downgrading_is_refused_with_advice(
    version: str, stored: Minor | None, of_peers: Minor | None, why: str
) -> None:
    with pytest.raises(Unavailable, match=why):
        require_compatible(version, stored, of_peers)


@pytest.mark.parametrize("stored", [None, (3, 4), (3, 5)])
@pytest.mark.parametrize("of_peers", [None, (3, 4), (3, 5)])
def test_etcd_of_same_or_next_minor_version_is_compatible(
    stored: Minor | None, of_peers: Minor | None
) -> None:
    require_compatible("3.5.16", stored, of_peers)


def test_cluster_version_that_etcd_has_not_yet_decided_is_parsed_as_none() -> None:
    assert [parse_cluster_version(text) for text in ("3.0.0", "not_decided", "3.5.0")] == [
        None, None, (3, 5)
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("last_weak", "first_good"), [("3.4.41", "3.4.42"), ("3.5.27", "3.5.28"), ("3.6.8", "3.6.9")]
)
def test_status_warns_about_etcd_versions_that_can_return_stale_data(
    last_weak: str, first_good: str
):
    (finding,) = version_findings("m1", last_weak, None)
    assert "old data after a pause" in finding["why"]
    assert list(version_findings("m1", first_good, None)) == []


def test_status_warns_about_an_untested_etcd_version_and_an_unfinished_etcd_upgrade() -> None:
    untested, unfinished = version_findings("m1", "3.8.1", (3, 7))
    assert "not tested" in untested["why"]
    assert "the data stay at 3.7" in unfinished["why"]
